//! Re-authentication of a connected client by AUTH packets: an exchange such as SCRAM, or a new
//! token. [MQTT-4.12.1-1]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use mqtt_codec::{Auth, Connect, Packet, ReasonCode, encode};
use mqtt_session::ProtocolError;
use tokio::time::{Instant, sleep};

use crate::auth::{AcceptedLogin, Exchange, Judgement, Login, Secret, Step, TOKEN_METHODS};
use crate::connection::operation::{Answer, Operation};
use crate::limits::decision::Fault;
use crate::limits::tenants::Tenant;
use crate::node::Node;

use super::{AccessHandler, Changed, End};

/// Time for which the check of a new token is repeated, while it fails for a reason that will pass.
const RENEWAL_WAIT: Duration = Duration::from_secs(10);
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);

const FAILED: &str = "re-authentication failed";

/// The authentication method of the CONNECT.
pub(crate) struct Method {
    pub(crate) name: ByteString,
    /// The user name of the CONNECT, which the login service gets with each token.
    username: Option<String>,
    /// The re-authentication in progress.
    exchange: Option<Box<dyn Exchange>>,
}

impl Method {
    pub(crate) fn of(connect: &Connect) -> Option<Box<Self>> {
        Some(Box::new(Self {
            // A slice would keep the whole packet in memory, with its token.
            name: connect.properties.authentication_method.as_deref()?.into(),
            username: connect.username.as_ref().map(ToString::to_string),
            exchange: None,
        }))
    }
}

impl AccessHandler<'_> {
    /// Handles an AUTH packet, whose method has to be that of the CONNECT. For a token, it returns
    /// the login that `check_token` has to check.
    pub(crate) fn authenticate(&mut self, packet: Auth) -> Result<Option<Login>, End> {
        let violation = |detail| End::Protocol(ProtocolError::violation(detail));
        let Some(method) = &mut self.state.method else {
            return Err(violation("AUTH without an authentication method in CONNECT"));
        };
        if packet.method.as_ref().is_some_and(|named| *named != method.name) {
            return Err(violation("AUTH with another method than CONNECT"));
        }
        let client = &*self.client;
        let mut login = Login::new(&client.origin, &client.access.login.principal.client_id);
        if TOKEN_METHODS.contains(&&*method.name) {
            if packet.reason_code != ReasonCode::ReAuthenticate {
                return Err(violation("AUTH with a token must have the reason code 0x19"));
            }
            login.username.clone_from(&method.username);
            login.password = Some(Secret(packet.data.unwrap_or_default()));
            return Ok(Some(login));
        }
        let begun = method.exchange.take();
        let exchange = begun.or_else(|| client.node.authenticator.exchange(&method.name, &login));
        let Some(mut exchange) = exchange else {
            return Err(refusal(ReasonCode::BadAuthenticationMethod, "unknown method"));
        };
        match exchange.step(packet.data) {
            Step::Continue(data) => {
                method.exchange = Some(exchange);
                self.answer(ReasonCode::ContinueAuthentication, Some(data))?;
            }
            Step::Success(data, accepted) => {
                self.replace_login(*accepted)?;
                self.answer(ReasonCode::Success, data)?;
            }
            Step::Refuse(reason) => return Err(refusal(reason, FAILED)),
        }
        Ok(None)
    }

    /// Finishes a renewal with the result of `check_token`.
    pub(crate) fn token_checked(&mut self, judgement: Option<Judgement>) -> Result<(), End> {
        match judgement {
            Some(Ok(accepted)) => self.replace_login(accepted)?,
            // DISCONNECT has no reason code for wrong credentials.
            Some(Err(_)) => return Err(refusal(ReasonCode::NotAuthorized, FAILED)),
            None => return Err(End::Fault(Fault::Undecided)),
        }
        self.client.audit("token renewed");
        self.answer(ReasonCode::Success, None)
    }

    fn answer(&mut self, reason_code: ReasonCode, data: Option<Bytes>) -> Result<(), End> {
        let answer = Packet::Auth(Auth {
            reason_code,
            method: self.state.method.as_ref().map(|method| method.name.clone()),
            data,
            ..Auth::default()
        });
        encode(&answer, self.client.session.version(), &mut self.client.out)
            .map_err(|_| refusal(ReasonCode::UnspecifiedError, "authentication data is too long"))
    }

    /// Takes on the new credentials. The session stays with the user and tenant that opened it.
    fn replace_login(&mut self, mut accepted: AcceptedLogin) -> Result<(), End> {
        let name = |tenant: &Option<Arc<Tenant>>| tenant.as_ref().map(|tenant| tenant.name().to_owned());
        let tenants = self.client.node.tenants();
        let tenant = tenants.of(&accepted.principal, self.client.node.steady_ms());
        let is_same = accepted.principal.user == self.client.access.login.principal.user
            && tenant.is_ok_and(|tenant| name(&tenant) == name(&self.client.access.tenant));
        if !is_same {
            return Err(End::Protocol(ProtocolError::new(
                ReasonCode::NotAuthorized,
                "re-authentication must not change the user or tenant",
            )));
        }
        if !self.client.node.authenticator.still_accepts(&accepted) {
            return Err(End::Revoked);
        }
        if self.client.access.tenant.is_none() && tenants.is_on() {
            // A superuser without a tenant would reach the topics of all tenants.
            accepted.demote();
        }
        self.client.access.login = accepted;
        self.renew_permissions(Changed::Login)
    }
}

impl Operation {
    /// Checks a new token. The client's later packets wait, since its rights may change.
    pub(crate) fn check_token(&mut self, node: &Arc<Node>, login: Login) {
        let node = Arc::clone(node);
        self.ask_service(async move { Answer::TokenChecked(Box::new(judge(&node, login).await)) });
    }
}

/// Returns `None` if the token could not be checked in time.
async fn judge(node: &Node, login: Login) -> Option<Judgement> {
    let until = Instant::now() + RENEWAL_WAIT;
    while Instant::now() < until {
        match node.authenticator.login_by_token(login.clone())?.await {
            Err(denial) if denial.is_temporary() => sleep(RENEWAL_PAUSE).await,
            judgement => return Some(judgement),
        }
    }
    None
}

fn refusal(reason_code: ReasonCode, detail: &'static str) -> End {
    End::Protocol(ProtocolError::new(reason_code, detail))
}
