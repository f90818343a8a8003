//! Access control of the API: by token or JWT, or, if none are configured, only from this machine
//! and not through a proxy or from web pages of other hosts. `local_token` restricts that further.

use std::collections::HashMap;
use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use api::Role;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use broker::auth::revoked_tokens::{revoked_ms, static_token_ban};
use broker::operator::Operator;
use broker::{host_name, is_this_machine};
use cluster::proto::BoundToken;
use cluster::{Clock, SystemClock};
use futures_util::{Stream, StreamExt};
use mqtt_topic::{TopicFilter, TopicName, TopicSpace};
use tokio::sync::watch;
use tracing::{Instrument, Span, info_span};

use crate::error::AdminError;
use crate::node::{BeforeStart, Node, NodeCell};
use crate::sign_in::SignIn;

/// Minimum length of a token.
pub const TOKEN_BYTES_MIN: usize = 32;
/// Headers in which a proxy names its client.
const PROXY_HEADERS: [&str; 3] = ["forwarded", "x-forwarded-for", "x-real-ip"];
/// Interval at which a long-running request is checked again, since its JWT expires.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which the body of a refused local request is read and discarded.
const DISCARD_LIMIT: Duration = Duration::from_secs(10);
/// The header that gives the local token to the caller who has added the first user or rule.
const TOKEN_HEADER: &str = "flotilla-token";

/// The configured tokens. If there are none, only callers on this machine can have access.
#[derive(Clone, Default)]
pub struct Access {
    /// Tokens for reading.
    pub read: Vec<String>,
    /// Tokens for reading and changing.
    pub write: Vec<String>,
    /// Tokens for publishing, each with its topic filters.
    pub publish: Vec<(String, Vec<TopicFilter>)>,
    /// The tokens that have a name, each with it.
    pub names: Vec<(String, String)>,
    /// The tokens that are bound to a tenant.
    pub tenants: HashMap<String, TopicSpace>,
    /// The identity provider whose JWTs are accepted.
    pub sign_in: Option<Arc<SignIn>>,
}

/// The role granted to a request.
#[derive(Debug, Clone)]
pub(crate) struct Granted {
    pub(crate) role: Role,
    /// `token`, `jwt` or `loopback`.
    pub(crate) by: &'static str,
    /// The name of the token, if it has one.
    pub(crate) name: Option<String>,
    /// The person that a JWT names.
    pub(crate) person: Option<String>,
    /// The tenant that the role is bound to. `scope` enforces it.
    pub(crate) tenant: Option<TopicSpace>,
    /// The ban that would revoke a bound role, and the date at which its token was issued.
    pub(crate) revocable: Option<(String, u64)>,
    /// The topics of the role `Publish`.
    filters: Vec<TopicFilter>,
}

impl Granted {
    /// A role for the whole cluster, without a name.
    pub(crate) fn new(role: Role, by: &'static str) -> Self {
        Self {
            role,
            by,
            name: None,
            person: None,
            tenant: None,
            revocable: None,
            filters: Vec::new(),
        }
    }

    /// An idempotency key of this caller. Tokens without a name share their keys.
    pub(crate) fn key(&self, text: String) -> broker::operator::IdempotencyKey {
        let sender = match (&self.name, &self.person) {
            (Some(name), _) => format!("token:{name}"),
            (None, Some(person)) => format!("person:{person}"),
            (None, None) => "api".to_owned(),
        };
        let tenant = self.tenant_name().unwrap_or_default().to_owned();
        broker::operator::IdempotencyKey { tenant, sender, text }
    }

    pub(crate) fn tenant_name(&self) -> Option<&str> {
        self.tenant.as_ref().map(TopicSpace::name)
    }

    /// Checks that the token is not from before a deletion of its tenant.
    pub(crate) fn check_not_revoked(&self, operator: &Operator) -> Result<(), AdminError> {
        match &self.revocable {
            Some((ban, issued_ms)) if revoked_ms(operator.cluster(), ban) >= Some(*issued_ms) => {
                Err(AdminError::Unauthorized(
                    "the deletion of its tenant has revoked this token: ask the operator for a new one. A \
                     JWT needs a later `iat`"
                        .to_owned(),
                ))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the role permits a request.
    fn permit(&self, method: &Method, path: &str) -> Result<(), AdminError> {
        let reason = match (self.role, method, path) {
            (Role::Write, ..)
            | (Role::Read, &Method::GET | &Method::HEAD, _)
            | (Role::Publish, &Method::POST, "/api/v1/publish")
            | (Role::Publish, &Method::GET, "/api/v1/access") => return Ok(()),
            (Role::Read, ..) => "this token only permits reading",
            (Role::Publish, ..) => "this token only permits POST /api/v1/publish",
        };
        Err(AdminError::Forbidden(reason.to_owned()))
    }

    /// Checks that the caller may back up a user name. A JWT in it is a credential, and a backup with
    /// its digest would not restore the owner.
    pub(crate) fn permit_user_name(&self, user: &str) -> Result<(), AdminError> {
        if self.role == Role::Write || cluster::split_at_token(user).is_none() {
            return Ok(());
        }
        Err(AdminError::Forbidden(
            "this backup needs a write token, because user names in it contain JWTs".to_owned(),
        ))
    }

    /// Checks that the caller may publish to a topic.
    pub(crate) fn permit_topic(&self, topic: &str) -> Result<(), AdminError> {
        let is_covered = |name: TopicName| self.filters.iter().any(|filter| filter.matches(&name));
        if self.role == Role::Write || TopicName::parse(topic.into()).is_ok_and(is_covered) {
            return Ok(());
        }
        let filters: Vec<&str> = self.filters.iter().map(TopicFilter::as_str).collect();
        Err(AdminError::Forbidden(format!(
            "this token may not publish to {topic:?}, only to {}: nothing was published",
            filters.join(", ")
        )))
    }
}

/// The current tokens, shared by all requests. They can be replaced at run time.
#[derive(Clone)]
pub struct Tokens(Arc<watch::Sender<Arc<Access>>>);

/// Repeats the access check of a long-running request when the tokens change, or its JWT expires.
#[derive(Clone)]
pub(crate) struct AccessWatch {
    access: watch::Receiver<Arc<Access>>,
    granted: Granted,
    node: NodeCell,
    peer: Peer,
    headers: HeaderMap,
}

impl Tokens {
    pub(crate) fn new(access: Access) -> Self {
        let current = Self(Arc::default());
        current.set(access);
        current
    }

    /// Whether any token or an identity provider is configured.
    pub fn are_required(&self) -> bool {
        self.0.borrow().has_tokens()
    }

    /// Lets other nodes ask for the tokens of a tenant. A restarted broker needs this again.
    pub(crate) fn report_to(&self, operator: &Operator) {
        let current = self.clone();
        operator.report_bound_tokens(move |tenant| current.0.borrow().bound_to(tenant));
    }

    /// Replaces all tokens. Ends the event streams of callers that lose their access.
    pub fn set(&self, access: Access) {
        if let Some(sign_in) = &access.sign_in {
            sign_in.start(self.0.borrow().sign_in.as_deref());
        }
        self.0.send_replace(Arc::new(access));
    }
}

impl AccessWatch {
    /// Whether a deletion has revoked the token. The next customer may begin at any moment.
    fn is_of_deleted_tenant(&self) -> bool {
        let node = self.granted.revocable.as_ref().and(self.node.get());
        let operator = node.and_then(|node| node.operator().ok());
        operator.is_some_and(|operator| self.granted.check_not_revoked(&operator).is_err())
    }

    /// Passes events on until the request would be refused.
    pub(crate) fn guard<T>(self, events: impl Stream<Item = T>) -> impl Stream<Item = T> {
        let watch = self.clone();
        let events = events.take_while(move |_| std::future::ready(!watch.is_of_deleted_tenant()));
        events.take_until(self.revoked())
    }

    async fn revoked(mut self) {
        loop {
            if let Ok(Err(_)) = tokio::time::timeout(RECHECK_INTERVAL, self.access.changed()).await {
                // The listener has stopped.
                return;
            }
            let access = Arc::clone(&self.access.borrow_and_update());
            let checked = access.check(self.peer, &self.headers, self.node.get()).await;
            let is_same =
                |granted: Granted| granted.role >= Role::Read && granted.tenant == self.granted.tenant;
            if !checked.is_ok_and(is_same) || self.is_of_deleted_tenant() {
                return;
            }
        }
    }
}

/// The remote end of a request's connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Peer {
    pub(crate) address: SocketAddr,
    /// The connection began with a PROXY protocol header.
    pub(crate) is_proxied: bool,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} read tokens, {} write tokens, {} publish tokens",
            self.read.len(),
            self.write.len(),
            self.publish.len()
        )
    }
}

impl Access {
    /// Whether any token or an identity provider is configured.
    pub fn has_tokens(&self) -> bool {
        !(self.read.is_empty() && self.write.is_empty() && self.publish.is_empty() && self.sign_in.is_none())
    }

    fn bound_to(&self, tenant: &str) -> Vec<BoundToken> {
        let bound = self.tenants.iter().filter(|(_, space)| space.name() == tenant);
        let describe = |(token, _): (&String, _)| {
            let named = self.names.iter().find(|(known, _)| known == token);
            BoundToken {
                ban: static_token_ban(tenant, token),
                name: named.map(|(_, name)| name.clone()).unwrap_or_default(),
            }
        };
        bound.map(describe).collect()
    }

    /// Determines the role of a request, or the reason for refusing it. `node` is `None` while the
    /// node starts.
    async fn check(
        &self,
        peer: Peer,
        headers: &HeaderMap,
        node: Option<&Arc<Node>>,
    ) -> Result<Granted, AdminError> {
        if self.has_tokens() {
            return self.check_token(headers).await;
        }
        check_local(peer, headers).map_err(|reason| {
            AdminError::Forbidden(format!(
                "no API token is configured, so {reason}. Run `flotilla ctl` on the node, or create a \
                 token with `openssl rand -hex 32` and put it in admin.write_tokens \
                 (Helm: admin.tokens.existingSecret)"
            ))
        })?;
        if let Some(node) = node
            && let Some(token) = &node.local_token
        {
            token.check(node, bearer(headers))?;
        }
        Ok(Granted::new(Role::Write, "loopback"))
    }

    async fn check_token(&self, headers: &HeaderMap) -> Result<Granted, AdminError> {
        let jwt = self
            .sign_in
            .as_ref()
            .and_then(|sign_in| sign_in.token_in(headers));
        let Some(token) = jwt.or_else(|| bearer(headers)) else {
            let reason = "a token is required: Authorization: Bearer TOKEN";
            return Err(AdminError::Unauthorized(reason.to_owned()));
        };
        let is_jwt = token.split('.').count() == 3;
        match (bearer(headers).and_then(|token| self.grant(token)), &self.sign_in) {
            (Some(granted), _) => Ok(granted),
            // A proxy adds the JWT to each request that has its cookie, whichever page sent it.
            (None, Some(_)) if is_jwt && is_cross_site(headers) => {
                Err(AdminError::forbidden("requests from other web pages are refused"))
            }
            (None, Some(sign_in)) if is_jwt => sign_in.grant(token).await,
            (None, _) => Err(AdminError::Unauthorized(
                "this node does not know the token".to_owned(),
            )),
        }
    }

    /// Finds the role of a token. Compares all tokens completely, so that the response time reveals
    /// nothing about them.
    fn grant(&self, token: &str) -> Option<Granted> {
        let is_it =
            |known: &String| known.len() >= TOKEN_BYTES_MIN && equal(known.as_bytes(), token.as_bytes());
        let contains = |tokens: &[String]| tokens.iter().fold(false, |any, known| any | is_it(known));
        let publishers = self.publish.iter().filter(|(known, _)| is_it(known));
        let filters: Vec<_> = publishers.flat_map(|(_, filters)| filters.clone()).collect();
        let role = match (contains(&self.write), contains(&self.read)) {
            (true, _) => Role::Write,
            (false, true) => Role::Read,
            (false, false) if filters.is_empty() => return None,
            (false, false) => Role::Publish,
        };
        let named = self.names.iter().find(|(known, _)| is_it(known));
        let tenant = self.tenants.get(token);
        Some(Granted {
            name: named.map(|(_, name)| name.clone()),
            tenant: tenant.cloned(),
            revocable: tenant.map(|space| (static_token_ban(space.name(), token), 0)),
            filters,
            ..Granted::new(role, "token")
        })
    }
}

/// Middleware that checks the access of each request.
pub(crate) async fn guard(
    State((current, node)): State<(Tokens, NodeCell)>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    let access = Arc::clone(&current.0.borrow());
    let started = node.get().cloned();
    if started.is_none() {
        request.extensions_mut().insert(BeforeStart);
    }
    let checked = access.check(peer, request.headers(), started.as_ref()).await;
    let mut granted = match checked {
        Ok(granted) => granted,
        Err(refused @ AdminError::Unauthorized(_)) if !access.has_tokens() => {
            // Otherwise `ctl` would fail while it sends a large body, and never read the file's name.
            let body = request.into_body().into_data_stream();
            let _ =
                tokio::time::timeout(DISCARD_LIMIT, body.all(|part| std::future::ready(part.is_ok()))).await;
            return refused.into_response();
        }
        Err(refused) => return refused.into_response(),
    };
    let changes = !matches!(*request.method(), Method::GET | Method::HEAD);
    if let Err(refused) = granted.permit(request.method(), request.uri().path()) {
        return refused.into_response();
    }
    // Each line that the handler logs then names the caller.
    let span = match (&granted.name, &granted.person, granted.tenant_name()) {
        (None, None, None) => Span::none(),
        (token_name, person, of_tenant) => {
            info_span!(target: "audit", "request", token_name, person, of_tenant)
        }
    };
    request.extensions_mut().insert(granted.clone());
    if !changes {
        // A later deletion ends the request, also if the clock of the token's issuer is ahead.
        if let Some((_, issued_ms)) = &mut granted.revocable {
            *issued_ms = SystemClock::default().wall_ms().min(*issued_ms);
        }
        let watch = AccessWatch {
            access: current.0.subscribe(),
            granted,
            node,
            peer,
            headers: request.headers().clone(),
        };
        request.extensions_mut().insert(watch);
    } else if !access.has_tokens()
        && let Some(node) = started
    {
        return run_local_change(&node, request, next).await;
    }
    next.run(request).instrument(span).await
}

/// Runs a local change. If that makes the local token necessary, the caller gets it, so that a
/// dashboard goes on working. No earlier response has it, since every local user could read that.
async fn run_local_change(node: &Node, request: Request, next: Next) -> Response {
    let sent = bearer(request.headers()).map(str::to_owned);
    let response = next.run(request).await;
    if let Some(token) = &node.local_token
        && let Err(AdminError::Unauthorized(_)) = token.check(node, sent.as_deref())
    {
        return ([(TOKEN_HEADER, token.secret.as_str())], response).into_response();
    }
    response
}

/// Middleware for `/metrics`, which names the streams of all tenants. Scrapers need no token. But
/// once customers can have a role, they may reach the node through a proxy.
pub(crate) async fn guard_metrics(
    State(current): State<Tokens>,
    request: Request,
    next: Next,
) -> Result<Response, AdminError> {
    let access = Arc::clone(&current.0.borrow());
    let headers = request.headers();
    let has_customers = access.sign_in.is_some() || !access.tenants.is_empty();
    if has_customers && has_proxy_header(headers) {
        let granted = access.check_token(headers).await?;
        if granted.tenant.is_some() || granted.role < Role::Read {
            return Err(AdminError::forbidden(
                "metrics are only for operators of the cluster",
            ));
        }
    }
    Ok(next.run(request).await)
}

fn has_proxy_header(headers: &HeaderMap) -> bool {
    PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
}

/// Checks that a request comes directly from a program on this machine.
fn check_local(peer: Peer, headers: &HeaderMap) -> Result<(), &'static str> {
    // Sidecars relay remote callers from other loopback addresses, such as Istio's 127.0.0.6. Local
    // programs connect from 127.0.0.1, even to a node that is bound to one of those.
    let address = peer.address.ip().to_canonical();
    if address != Ipv4Addr::LOCALHOST && address != Ipv6Addr::LOCALHOST {
        return Err("only requests from the node's own machine (127.0.0.1 or ::1) are accepted");
    }
    if peer.is_proxied || has_proxy_header(headers) {
        return Err("requests through a proxy are refused");
    }
    // Protects from DNS rebinding: a web page whose host name resolves to this machine still sends
    // its own name.
    if !is_this_machine(host_name(host(headers))) {
        return Err("the host has to be localhost, 127.0.0.1 or [::1]");
    }
    if is_foreign_page(headers) {
        return Err("requests from other web pages are refused");
    }
    Ok(())
}

pub(crate) fn bearer(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

fn host(headers: &HeaderMap) -> &str {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    host.unwrap_or("")
}

/// Whether a browser sent the request for a web page from another host. The dashboard comes from
/// this node itself.
fn is_foreign_page(headers: &HeaderMap) -> bool {
    let site = headers.get("sec-fetch-site").map(|site| site.as_bytes());
    if site.is_some_and(|site| site != b"same-origin" && site != b"none") {
        return true;
    }
    let Some(origin) = headers.get(header::ORIGIN) else {
        return false;
    };
    let own = |origin: &str| {
        origin
            .strip_prefix("http://")
            .or_else(|| origin.strip_prefix("https://"))
            .is_some_and(|name| name == host(headers))
    };
    !origin.to_str().is_ok_and(own)
}

/// Like `is_foreign_page`, behind a proxy that may have changed the header `Host`.
fn is_cross_site(headers: &HeaderMap) -> bool {
    let is_own_page = headers
        .get("sec-fetch-site")
        .is_some_and(|site| site == "same-origin");
    !is_own_page && is_foreign_page(headers)
}

/// Compares in constant time, regardless of the position of the first difference.
pub(crate) fn equal(a: &[u8], b: &[u8]) -> bool {
    let differing = a.iter().zip(b).fold(0u8, |all, (a, b)| all | (a ^ b));
    std::hint::black_box(differing) == 0 && a.len() == b.len()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn headers(lines: &[(&'static str, &'static str)]) -> HeaderMap {
        let line = |(name, value): &(&'static str, &'static str)| {
            (header::HeaderName::from_static(name), value.parse().unwrap())
        };
        lines.iter().map(line).collect()
    }

    fn role_or_status(
        access: &Access,
        peer: &str,
        lines: &[(&'static str, &'static str)],
    ) -> Result<Role, u16> {
        let peer = Peer {
            address: SocketAddr::new(peer.parse().unwrap(), 4711),
            is_proxied: false,
        };
        let granted = access.check(peer, &headers(lines), None).now_or_never().unwrap();
        granted
            .map(|granted| granted.role)
            .map_err(|error| error.into_response().status().as_u16())
    }

    #[test]
    fn without_tokens_only_this_machine_has_access() {
        let none = Access::default();
        let local = [("host", "127.0.0.1:9100")];
        assert_eq!(role_or_status(&none, "127.0.0.1", &local), Ok(Role::Write));
        assert_eq!(
            role_or_status(&none, "::1", &[("host", "[::1]:9100")]),
            Ok(Role::Write)
        );
        assert_eq!(
            role_or_status(&none, "::ffff:127.0.0.1", &[("host", "localhost")]),
            Ok(Role::Write)
        );
        assert_eq!(role_or_status(&none, "10.0.0.7", &local), Err(403));
    }

    #[test]
    fn without_tokens_proxies_are_refused() {
        let none = Access::default();
        let host = ("host", "127.0.0.6:9100");
        assert_eq!(role_or_status(&none, "127.0.0.1", &[host]), Ok(Role::Write));
        for sidecar in ["127.0.0.6", "::ffff:127.0.0.6", "::6"] {
            assert_eq!(role_or_status(&none, sidecar, &[host]), Err(403));
        }
        for name in ["forwarded", "x-forwarded-for", "x-real-ip"] {
            for value in ["192.0.2.1", "127.0.0.1", ""] {
                assert_eq!(role_or_status(&none, "::1", &[host, (name, value)]), Err(403));
            }
        }
    }

    #[test]
    fn without_tokens_pages_from_other_hosts_are_refused() {
        let none = Access::default();
        let page = |host, origin| role_or_status(&none, "127.0.0.1", &[("host", host), ("origin", origin)]);
        assert_eq!(page("localhost:9100", "http://localhost:9100"), Ok(Role::Write));
        assert_eq!(page("localhost:9100", "http://evil.example"), Err(403));
        assert_eq!(page("localhost:9100", "null"), Err(403));
        // DNS rebinding: a name that resolves to this machine.
        assert_eq!(page("evil.example:9100", "http://evil.example:9100"), Err(403));
        assert_eq!(
            role_or_status(&none, "127.0.0.1", &[("host", "evil.example")]),
            Err(403)
        );
        let fetched = [("host", "localhost"), ("sec-fetch-site", "cross-site")];
        assert_eq!(role_or_status(&none, "127.0.0.1", &fetched), Err(403));
    }

    #[test]
    fn tokens_grant_their_role_from_anywhere() {
        let access = Access {
            read: vec!["r".repeat(32)],
            write: vec!["w".repeat(32), "short".to_owned()],
            ..Access::default()
        };
        let with = |value| role_or_status(&access, "10.0.0.7", &[("host", "node"), ("authorization", value)]);
        assert_eq!(with("Bearer rrrrrrrrrrrrrrrrrrrrrrrrrrrrrrrr"), Ok(Role::Read));
        assert_eq!(with("bearer wwwwwwwwwwwwwwwwwwwwwwwwwwwwwwww"), Ok(Role::Write));
        assert_eq!(with("Bearer wwwwwwwwwwwwwwwwwwwwwwwwwwwwwwwx"), Err(401));
        assert_eq!(with("Bearer short"), Err(401));
        assert_eq!(with("Basic rrrrrrrrrrrrrrrrrrrrrrrrrrrrrrrr"), Err(401));
        // Tokens are also required on this machine.
        assert_eq!(
            role_or_status(&access, "127.0.0.1", &[("host", "localhost")]),
            Err(401)
        );
    }

    #[test]
    fn tokens_are_masked_in_debug_output() {
        let access = Access {
            read: vec!["secret".repeat(6)],
            ..Access::default()
        };
        assert_eq!(
            format!("{access:?}"),
            "1 read tokens, 0 write tokens, 0 publish tokens"
        );
    }

    #[test]
    fn comparison_covers_all_bytes() {
        assert!(equal(b"abc", b"abc"));
        assert!(!equal(b"abc", b"abd") && !equal(b"abc", b"ab") && !equal(b"ab", b"abc"));
    }
}
