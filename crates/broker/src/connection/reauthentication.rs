//! Re-authentication of a connected client by AUTH packets. [MQTT-4.12.1-1]

use std::sync::Arc;

use mqtt_codec::{Auth, Packet, ReasonCode, encode};
use mqtt_session::ProtocolError;

use crate::auth::{Admission, Login, Step};
use crate::limits::tenants::Tenant;

use super::{Connection, End, Stream};

impl<S: Stream> Connection<S> {
    /// Answers an AUTH packet, whose method has to be that of the CONNECT.
    pub(super) fn authenticate(&mut self, packet: Auth) -> Result<(), End> {
        let violation = |detail| End::Protocol(ProtocolError::violation(detail));
        let refusal = |reason_code, detail| End::Protocol(ProtocolError::new(reason_code, detail));
        let Some(method) = self.method.as_deref().cloned() else {
            return Err(violation("AUTH without an authentication method in CONNECT"));
        };
        if packet.method.as_ref().is_some_and(|named| *named != method) {
            return Err(violation("AUTH with another method than CONNECT"));
        }
        let exchange = self.exchange.take().or_else(|| {
            let login = Login::new(&self.origin, &self.access.admission.principal.client_id);
            self.node.authenticator.exchange(&method, &login)
        });
        let Some(mut exchange) = exchange else {
            return Err(refusal(ReasonCode::BadAuthenticationMethod, "unknown method"));
        };
        let (reason_code, data) = match exchange.step(packet.data) {
            Step::Continue(data) => {
                self.exchange = Some(exchange);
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
            method: Some(method),
            data,
            ..Auth::default()
        });
        encode(&answer, self.session.version(), &mut self.out)
            .map_err(|_| refusal(ReasonCode::UnspecifiedError, "authentication data is too long"))
    }

    /// Takes on the new credentials. The session stays with the user and tenant that opened it.
    fn readmit(&mut self, admission: Admission) -> Result<(), End> {
        let name = |tenant: &Option<Arc<Tenant>>| tenant.as_ref().map(|tenant| tenant.name().to_owned());
        let tenants = self.node.tenants();
        let tenant = tenants.of(&admission.principal, self.node.steady_ms());
        let is_same = admission.principal.user == self.access.admission.principal.user
            && tenant.is_ok_and(|tenant| name(&tenant) == name(&self.access.tenant));
        if !is_same {
            return Err(End::Protocol(ProtocolError::new(
                ReasonCode::NotAuthorized,
                "re-authentication must not change the user or tenant",
            )));
        }
        if !self.node.authenticator.still_admits(&admission) {
            return Err(End::Revoked);
        }
        self.access.admission = admission;
        self.renew_permissions()
    }
}
