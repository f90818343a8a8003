//! Confines a role that is bound to a tenant.
//!
//! All routes are closed to such a role, except those that `api::routes` opens to tenants. Their
//! handlers take a `Scope`, and check each name with it. A name outside of the tenant is refused
//! before anything is looked up, so the answer does not tell whether it exists.

use std::convert::Infallible;
use std::sync::atomic::Ordering;

use axum::Extension;
use axum::extract::{ConnectInfo, FromRequestParts, MatchedPath, Request, State};
use axum::http::Method;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::Response;
use broker::operator::Operator;
use cluster::proto::{BanKind, Stream};
use cluster::{SessionDetails, TenantKey};
use mqtt_topic::{TopicSpace, expand_queue};

use crate::access::Granted;
use crate::connection::Caller;
use crate::error::AdminError;
use crate::http::BODY_BYTES_MAX;
use crate::node::NodeCell;

/// Middleware behind `access::guard`.
pub(crate) async fn guard(
    State(node): State<NodeCell>,
    Extension(granted): Extension<Granted>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    request: Request,
    next: Next,
) -> Result<Response, AdminError> {
    let operator = node.get().and_then(|node| node.operator().ok());
    if operator.is_some_and(|operator| operator.cluster().has_tenants()) {
        // Operators count as one more tenant, apart from the connections without a request so far.
        let key = TenantKey::of(Some(granted.tenant_name().unwrap_or_default()));
        caller.opening.tenant.store(key.0, Ordering::Relaxed);
    }
    let Some(tenant) = granted.tenant_name() else {
        return Ok(next.run(request).await);
    };
    let (head, body) = request.into_parts();
    let route = head.extensions.get().map_or("", MatchedPath::as_str);
    permit(&node, &granted, tenant, &head.method, route)?;
    // Some routes have a higher limit, which is only for restores.
    let body = axum::body::to_bytes(body, BODY_BYTES_MAX).await.map_err(|_| {
        let limit = BODY_BYTES_MAX >> 20;
        AdminError::TooLarge(format!(
            "the body is larger than {limit} MiB: split it into several requests"
        ))
    })?;
    // The tenant may have been suspended or deleted while the body arrived.
    permit(&node, &granted, tenant, &head.method, route)?;
    Ok(next.run(Request::from_parts(head, body.into())).await)
}

fn permit(
    node: &NodeCell,
    granted: &Granted,
    tenant: &str,
    method: &Method,
    route: &str,
) -> Result<(), AdminError> {
    let method = if method == Method::HEAD {
        "GET"
    } else {
        method.as_str()
    };
    if !api::routes::is_open_to_tenants(method, route) {
        return Err(AdminError::Forbidden(format!(
            "this is only for operators of the cluster, and your role is bound to the tenant {tenant:?}"
        )));
    }
    let node = node
        .get()
        .ok_or_else(|| AdminError::unavailable("the node is still starting"))?;
    let operator = node.operator()?;
    let cluster = operator.cluster();
    if !cluster.has_tenants() {
        node.ready()?;
        let reason = "a role that is bound to a tenant needs `tenants.from`";
        return Err(AdminError::forbidden(reason));
    }
    granted.check_not_revoked(&operator)?;
    // Otherwise its back end would bring back what a deletion removes.
    let now_ms = operator.now_ms();
    if method != "GET"
        && cluster.read_access(|state| state.bans().get(BanKind::Tenant, tenant, now_ms).is_some())
    {
        return Err(AdminError::Forbidden(format!(
            "the tenant {tenant:?} is suspended, and can only read"
        )));
    }
    Ok(())
}

/// Extractor for the part of the cluster that the caller may see.
#[derive(Clone, Debug)]
pub(crate) struct Scope(Option<TopicSpace>);

impl<S: Sync> FromRequestParts<S> for Scope {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let granted = parts.extensions.get::<Granted>();
        Ok(Self(granted.expect("`access::guard` has run").tenant.clone()))
    }
}

impl Scope {
    /// The caller's tenant. `None`: it sees the whole cluster.
    pub(crate) fn tenant(&self) -> Option<&TopicSpace> {
        self.0.as_ref()
    }

    /// The name of the caller's tenant, or an empty one.
    pub(crate) fn tenant_name(&self) -> String {
        self.tenant().map_or("", TopicSpace::name).to_owned()
    }

    /// The beginning of all client ids in the scope.
    pub(crate) fn prefix(&self) -> String {
        self.tenant()
            .map(|space| space.to_global_text(""))
            .unwrap_or_default()
    }

    pub(crate) fn has_client(&self, client: &str) -> bool {
        client.starts_with(&self.prefix())
    }

    /// Whether a topic, or all that a filter matches below the tenant's name, is in the scope.
    pub(crate) fn has_topic(&self, topic: &str) -> bool {
        self.tenant()
            .is_none_or(|space| space.prefixes().iter().any(|prefix| topic.starts_with(prefix)))
    }

    pub(crate) fn has_stream(&self, stream: &Stream) -> bool {
        self.tenant()
            .is_none_or(|space| space.owns_stream(&stream.name, &stream.filters))
    }

    pub(crate) fn check_client(&self, client: &str) -> Result<(), AdminError> {
        self.check(self.has_client(client), client, "client ids begin with `TENANT/`")
    }

    /// Whether a session is in the scope, given that its client id is.
    pub(crate) fn has_session(&self, session: &SessionDetails) -> bool {
        let filters = session.subscriptions.iter().map(|one| one.filter.as_str());
        let will_topic = session.will.as_ref().map(|will| will.topic.as_str());
        self.tenant()
            .is_none_or(|space| space.owns_session(filters, will_topic))
    }

    /// Like `check_client`, but also refuses a session that is the operator's.
    pub(crate) async fn check_session(&self, operator: &Operator, client: &str) -> Result<(), AdminError> {
        self.check_client(client)?;
        if self.tenant().is_none() {
            return Ok(());
        }
        let session = operator.cluster().ops().session(client, 0).await;
        let session = session.map_err(|_| AdminError::unavailable("the session's shard did not respond"))?;
        let is_own = session.is_none_or(|session| self.has_session(&session));
        self.check(is_own, client, "sessions use only its own topics")
    }

    pub(crate) fn check_topic(&self, topic: &str) -> Result<(), AdminError> {
        let rule = "topics begin with `TENANT/`, and its `$` topics with `$tenant/TENANT/`";
        self.check(self.has_topic(topic), topic, rule)
    }

    /// Checks the name of a stream or group, and the filters that it has now.
    pub(crate) fn check_stream(&self, operator: &Operator, name: &str) -> Result<(), AdminError> {
        let name = expand_queue(name);
        let present = operator.cluster().streams().find(&name);
        self.check_declaration(&name, present.as_ref().map_or(&[], |stream| &stream.filters))
    }

    pub(crate) fn check_declaration(&self, name: &str, filters: &[String]) -> Result<(), AdminError> {
        let is_own = self.tenant().is_none_or(|space| space.owns_stream(name, filters));
        let rule =
            "streams and their filters begin with `TENANT/`, and its groups are `$share/NAME/TENANT/FILTER`";
        self.check(is_own, name, rule)
    }

    /// The beginning of the names of the users in the scope.
    pub(crate) fn user_prefix(&self, operator: &Operator) -> Result<String, AdminError> {
        let Some(space) = self.tenant() else {
            return Ok(String::new());
        };
        let prefix = operator.tenant_settings().user_prefix(space.name());
        prefix.ok_or_else(|| {
            AdminError::forbidden("user names do not select this tenant, so it has no users to manage")
        })
    }

    pub(crate) fn check_user(&self, operator: &Operator, user: &str) -> Result<(), AdminError> {
        let prefix = self.user_prefix(operator)?;
        self.check(
            user.starts_with(&prefix),
            user,
            &format!("user names begin with `{prefix}`"),
        )
    }

    /// A user's groups apply to every client with its name. That may be another tenant's, if a
    /// token or certificate can give it both the name and the tenant.
    pub(crate) fn check_groups(&self, operator: &Operator, are_changed: bool) -> Result<(), AdminError> {
        self.forbid(
            are_changed && !operator.tenant_settings().user_name_decides(),
            "change a user's groups or claims, since `tenants.from` does not begin with `user`",
        )
    }

    /// Checks a user that is to be removed, with its groups and claims.
    pub(crate) fn check_removal(&self, operator: &Operator, user: &str) -> Result<(), AdminError> {
        self.check_user(operator, user)?;
        let has_groups = operator.cluster().read_access(|state| {
            let stored = state.users().get(user);
            stored.is_some_and(|user| user.groups().next().is_some()) || !state.claims().of(user).is_empty()
        });
        self.check_groups(operator, has_groups)
    }

    /// Refuses what only an operator of the cluster may do.
    pub(crate) fn forbid(&self, is_wanted: bool, what: &str) -> Result<(), AdminError> {
        if is_wanted && self.tenant().is_some() {
            return Err(AdminError::Forbidden(format!(
                "only an operator of the cluster may {what}"
            )));
        }
        Ok(())
    }

    /// Narrows a topic filter to the scope. A wildcard in its first level stands for the tenant.
    pub(crate) fn narrow(&self, filter: &str) -> Result<String, AdminError> {
        if self.tenant().is_none() {
            return Ok(filter.to_owned());
        }
        let prefix = self.prefix();
        let filter = match filter.strip_prefix("+/") {
            Some(rest) => format!("{prefix}{rest}"),
            None if filter == "#" => format!("{prefix}#"),
            None => filter.to_owned(),
        };
        self.check_topic(&filter)?;
        // `acme/#` also matches the topic `acme`, which is not the tenant's.
        let is_whole = filter.strip_suffix('#').is_some_and(|branch| branch == prefix);
        Ok(if is_whole { format!("{prefix}+/#") } else { filter })
    }

    fn check(&self, is_own: bool, name: &str, rule: &str) -> Result<(), AdminError> {
        match self.tenant() {
            Some(space) if !is_own => Err(AdminError::Forbidden(format!(
                "{name:?} is outside of your tenant: its {}",
                rule.replace("TENANT", space.name())
            ))),
            _ => Ok(()),
        }
    }
}
