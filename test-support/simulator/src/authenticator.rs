//! The authenticator of simulated nodes. It applies the cluster's access rules like a real one, but
//! believes every user name, since hashing passwords needs threads.

use access::Principal;
use access::rules::Permissions;
use broker::auth::gate::Gates;
use broker::auth::{Anonymous, Authenticator, Exchange, Judgement, Login};
use cluster::Cluster;
use futures_util::future::BoxFuture;
use mqtt_topic::TopicName;

use crate::load::{Hashing, PUMP_USERS, SEPARATOR};

pub(crate) struct RulesOnly(pub(crate) Gates, pub(crate) Hashing);

impl Authenticator for RulesOnly {
    fn login(&self, login: Login) -> BoxFuture<'_, Judgement> {
        // Such a user name stands for a token with the tenant's claim.
        let tenant = login
            .username
            .as_ref()
            .and_then(|name| name.strip_prefix("tenant:"));
        let claim = tenant.map(|tenant| ("tenant".to_owned(), vec![tenant.to_owned()]));
        Box::pin(async move {
            let hashed = login.username.clone().filter(|name| name.contains(SEPARATOR));
            if let Some(user) = &hashed {
                self.1.hash(user, login.tenant).await;
            }
            let owner = login.username.clone().filter(|name| name.starts_with(PUMP_USERS));
            let mut accepted = Anonymous.login(login).await?;
            accepted.principal.user = hashed.or(owner).or(accepted.principal.user);
            accepted.principal.claims.extend(claim);
            Ok(accepted)
        })
    }

    fn exchange(&self, _method: &str, _login: &Login) -> Option<Box<dyn Exchange>> {
        None
    }

    fn attach(&self, cluster: &Cluster) {
        self.0.attach(cluster);
    }

    fn permissions(&self, principal: &Principal) -> Option<Permissions> {
        self.0.permissions(principal)
    }

    fn has_rules(&self) -> bool {
        self.0.has_rules()
    }

    fn might_publish(&self, principal: &Principal, topic: &TopicName) -> bool {
        self.0.might_publish(principal, topic)
    }
}
