//! Re-authentication of a connected client by AUTH packets. [MQTT-4.12.1-1]

use std::sync::Arc;

use bytestring::ByteString;
use mqtt_codec::{Auth, Packet, ReasonCode, encode};
use mqtt_session::ProtocolError;

use crate::auth::{AcceptedLogin, Exchange, Login, Step};
use crate::limits::tenants::Tenant;

use super::{AccessHandler, Changed, End};

/// The authentication method of the CONNECT.
pub(super) struct Method {
    pub(super) name: ByteString,
    /// The re-authentication in progress.
    pub(super) exchange: Option<Box<dyn Exchange>>,
}

impl AccessHandler<'_> {
    /// Answers an AUTH packet, whose method has to be that of the CONNECT.
    pub(crate) fn authenticate(&mut self, packet: Auth) -> Result<(), End> {
        let violation = |detail| End::Protocol(ProtocolError::violation(detail));
        let refusal = |reason_code, detail| End::Protocol(ProtocolError::new(reason_code, detail));
        let Some(method) = &mut self.state.method else {
            return Err(violation("AUTH without an authentication method in CONNECT"));
        };
        let name = method.name.clone();
        if packet.method.as_ref().is_some_and(|named| *named != name) {
            return Err(violation("AUTH with another method than CONNECT"));
        }
        let exchange = method.exchange.take().or_else(|| {
            let login = Login::new(
                &self.client.origin,
                &self.client.access.admission.principal.client_id,
            );
            self.client.node.authenticator.exchange(&name, &login)
        });
        let Some(mut exchange) = exchange else {
            return Err(refusal(ReasonCode::BadAuthenticationMethod, "unknown method"));
        };
        let (reason_code, data) = match exchange.step(packet.data) {
            Step::Continue(data) => {
                method.exchange = Some(exchange);
                (ReasonCode::ContinueAuthentication, Some(data))
            }
            Step::Success(data, admission) => {
                self.readmit(*admission)?;
                (ReasonCode::Success, data)
            }
            Step::Refuse(reason) => return Err(refusal(reason, "re-authentication failed")),
        };
        let answer = Packet::Auth(Auth {
            reason_code,
            method: Some(name),
            data,
            ..Auth::default()
        });
        encode(&answer, self.client.session.version(), &mut self.client.out)
            .map_err(|_| refusal(ReasonCode::UnspecifiedError, "authentication data is too long"))
    }

    /// Takes on the new credentials. The session stays with the user and tenant that opened it.
    fn readmit(&mut self, admission: AcceptedLogin) -> Result<(), End> {
        let name = |tenant: &Option<Arc<Tenant>>| tenant.as_ref().map(|tenant| tenant.name().to_owned());
        let tenants = self.client.node.tenants();
        let tenant = tenants.of(&admission.principal, self.client.node.steady_ms());
        let is_same = admission.principal.user == self.client.access.admission.principal.user
            && tenant.is_ok_and(|tenant| name(&tenant) == name(&self.client.access.tenant));
        if !is_same {
            return Err(End::Protocol(ProtocolError::new(
                ReasonCode::NotAuthorized,
                "re-authentication must not change the user or tenant",
            )));
        }
        if !self.client.node.authenticator.still_admits(&admission) {
            return Err(End::Revoked);
        }
        self.client.access.admission = admission;
        self.renew_permissions(Changed::Login)
    }
}
