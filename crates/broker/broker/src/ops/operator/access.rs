//! The facts that the admin API needs to judge a change of users or rules before it is made.

use std::net::Ipv4Addr;
use std::sync::Arc;

use access::Principal;
use access::password::PasswordFile;
use access::rules::{Permissions, Rules};
use cluster::proto::{Author, SessionFacts};
use mqtt_topic::{StreamFilter, SubscriptionFilter, TopicFilter, TopicSpace};

use super::Operator;
use crate::node::author;

impl Operator {
    /// The password file and the rules file of a listener, as they were loaded. An empty name
    /// stands for `[auth]` and `[access]`.
    pub fn access_files(&self, listener: &str) -> (Option<Arc<PasswordFile>>, Option<Arc<Rules>>) {
        self.node.authenticator.files(listener)
    }

    /// Returns a client's permissions under these stored rules, or `None` if everything is allowed.
    pub fn permissions_with(&self, stored: Option<&Rules>, principal: &Principal) -> Option<Permissions> {
        self.node.authenticator.permissions_with(stored, principal)
    }

    /// Returns the identity of a session's client. `author` has the details of its login, from the
    /// node that it is connected to. Without that, only the user, tenant and client id are known.
    pub fn principal_of(&self, session: &SessionFacts, author: Option<&Author>) -> Principal {
        let known = author.and_then(author::principal);
        let is_of_a_tenant = self.node.tenants().is_of_a_tenant(&session.client);
        let (tenant, client_id) = match session.client.split_once('/') {
            Some((tenant, client_id)) if is_of_a_tenant => (Some(tenant.to_owned()), client_id),
            _ => (None, session.client.as_str()),
        };
        Principal {
            user: Some(session.user.clone()).filter(|user| !user.is_empty()),
            tenant,
            client_id: client_id.to_owned(),
            ..known.unwrap_or_else(|| Principal::anonymous("", Ipv4Addr::UNSPECIFIED.into()))
        }
    }

    /// Returns the filter that access rules check for a subscription: without the tenant prefix and
    /// `$share/name/`. For the reader of a stream, it is the reader's own filter, or else the
    /// stream's only filter, or else `#`.
    pub fn judged_filter(&self, tenant: Option<&str>, subscription: &str) -> Option<TopicFilter> {
        let space = tenant.map(TopicSpace::new).transpose().ok()?;
        let local = |filter: TopicFilter| match &space {
            Some(space) => space.to_local_filter(&filter),
            None => Some(filter),
        };
        let filter = local(
            SubscriptionFilter::parse(subscription.into())
                .ok()?
                .filter()
                .clone(),
        )?;
        let Some(StreamFilter {
            name, filter: own, ..
        }) = StreamFilter::parse(filter.as_str())
        else {
            return Some(filter);
        };
        let name = space
            .as_ref()
            .map_or_else(|| name.to_owned(), |space| space.to_global_text(name));
        let Some(stream) = self.node.cluster.streams().find(&name) else {
            return Some(filter);
        };
        match (own, stream.filters.as_slice()) {
            (None, [only]) => local(TopicFilter::parse(only.as_str().into()).ok()?),
            (own, _) => TopicFilter::parse(own.unwrap_or("#").into()).ok(),
        }
    }
}
