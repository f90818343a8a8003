//! Re-authentication of a connected client by AUTH packets: an exchange such as SCRAM, or a new
//! token. [MQTT-4.12.1-1]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use mqtt_codec::{Auth, Connect, Packet, ReasonCode, encode};
use mqtt_session::ProtocolError;
use tokio::time::{Instant, sleep};

use crate::auth::client_access::ClientAccess;
use crate::auth::{AcceptedLogin, Exchange, Judgement, Login, LoginMethod, Secret, Step, TOKEN_METHODS};
use crate::connection::login::access_of;
use crate::connection::operation::Answer;
use crate::limits::decision::Fault;
use crate::node::Node;

use super::{AccessHandler, Decisions, End};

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

/// New credentials, which wait for the check of the will and the subscriptions.
pub(crate) struct Renewal {
    access: ClientAccess,
    /// The Authentication Data of the final AUTH packet.
    data: Option<Bytes>,
}

impl AccessHandler<'_> {
    /// Handles an AUTH packet, whose method has to be that of the CONNECT. The client's later
    /// packets wait for the checks, since its rights may change.
    pub(crate) fn authenticate(&mut self, packet: Auth) -> Result<(), End> {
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
            let node = Arc::clone(&client.node);
            self.operation
                .ask_service(async move { Answer::TokenChecked(Box::new(judge(&node, login).await)) });
            return Ok(());
        }
        let begun = method.exchange.take();
        let exchange = begun.or_else(|| client.node.authenticator.exchange(&method.name, &login));
        let Some(mut exchange) = exchange else {
            return Err(refusal(ReasonCode::BadAuthenticationMethod, "unknown method"));
        };
        match exchange.step(packet.data) {
            Step::Continue(data) => {
                method.exchange = Some(exchange);
                self.answer(ReasonCode::ContinueAuthentication, Some(data))
            }
            Step::Success(data, accepted) => self.check_renewal(*accepted, data),
            Step::Refuse(reason) => Err(refusal(reason, FAILED)),
        }
    }

    /// Continues a renewal with the judgement on its token.
    pub(crate) fn token_checked(&mut self, judgement: Option<Judgement>) -> Result<(), End> {
        match judgement {
            Some(Ok(accepted)) => self.check_renewal(accepted, None),
            // DISCONNECT has no reason code for wrong credentials.
            Some(Err(_)) => Err(refusal(ReasonCode::NotAuthorized, FAILED)),
            None => Err(End::Fault(Fault::Undecided)),
        }
    }

    /// Checks new credentials like those of a CONNECT. The session stays with the user and tenant
    /// that opened it.
    fn check_renewal(&mut self, accepted: AcceptedLogin, data: Option<Bytes>) -> Result<(), End> {
        let access = access_of(&self.client.node, accepted)
            .map_err(|(_, detail)| refusal(ReasonCode::NotAuthorized, detail))?;
        let old = &self.client.access.login.principal;
        let new = &access.login.principal;
        if new.user != old.user || new.tenant != old.tenant {
            let detail = "re-authentication must not change the user or tenant";
            return Err(refusal(ReasonCode::NotAuthorized, detail));
        }
        let asked = self.ask_again(&access);
        let renewal = Box::new(Renewal { access, data });
        self.operation
            .ask_service(async move { Answer::Renewed(renewal, asked.await) });
        Ok(())
    }

    /// Takes on the new credentials, once their rights are known.
    pub(crate) fn renewed(&mut self, renewal: Renewal, decisions: Option<Box<Decisions>>) -> Result<(), End> {
        let decisions = decisions.ok_or(End::Fault(Fault::Undecided))?;
        self.client.access.login = renewal.access.login;
        self.apply(*decisions)?;
        if self.client.access.login.by != LoginMethod::Scram {
            self.client.audit("token renewed");
        }
        self.answer(ReasonCode::Success, renewal.data)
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
