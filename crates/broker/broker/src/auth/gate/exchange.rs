//! SCRAM-SHA-256 in AUTH packets. The server only computes two HMACs, so this needs no hashing
//! thread, and does not wait in the login queue.

use std::sync::Arc;

use access::scram::{ExchangeStep, Server};
use bytes::Bytes;
use mqtt_codec::ReasonCode;

use super::Gate;
use super::login_queue::{Attempt, LoginKeys, Progress};
use crate::auth::{AcceptedLogin, Denial, Exchange, Login, LoginMethod, Step};

pub(super) struct ScramExchange {
    gate: Arc<Gate>,
    login: Login,
    server: Server,
    /// User name that the client claims, known from its first message.
    user: Option<String>,
    /// Revision of the password that the client has to prove.
    password_revision: Option<u64>,
}

impl ScramExchange {
    pub(super) fn new(gate: Arc<Gate>, login: Login) -> Self {
        let mut nonce = [0; 18];
        rand::fill(&mut nonce);
        Self {
            gate,
            login,
            server: Server::new(nonce),
            user: None,
            password_revision: None,
        }
    }

    fn process(&mut self, message: &[u8]) -> Result<Step, Denial> {
        // This reason code is valid in both CONNACK and DISCONNECT, unlike 0x86.
        let refusal = || Denial::new(ReasonCode::NotAuthorized);
        let address = self.login.address.ip();
        let login_queue = &self.gate.login_queue;
        let mut attempt = Attempt::new(login_queue, LoginKeys::new(address, self.user.as_deref()));
        if self.user.is_some() {
            attempt.take_slots()?;
        }
        let find_user = |name: &str| {
            let passwords = self.gate.passwords(name).file;
            self.user = Some(name.to_owned());
            self.password_revision = passwords.revision(name);
            passwords.scram(name)
        };
        let scram_step = panics::contained(|| self.server.step(message, find_user));
        match scram_step {
            ExchangeStep::Continue(challenge) => {
                login_queue.check(&LoginKeys::new(address, self.user.as_deref()))?;
                Ok(Step::Continue(challenge.into()))
            }
            ExchangeStep::Success { user, message } => {
                attempt.succeed();
                let accepted = AcceptedLogin {
                    password_revision: self.password_revision,
                    ..AcceptedLogin::new(self.login.principal(Some(user)), LoginMethod::Scram)
                };
                self.gate.check_client_id(&accepted)?;
                Ok(Step::Success(Some(message.into()), Box::new(accepted)))
            }
            ExchangeStep::Failed(_) => {
                attempt.set(Progress::Failed);
                Err(refusal())
            }
        }
    }
}

impl Exchange for ScramExchange {
    fn step(&mut self, data: Option<Bytes>) -> Step {
        let processed = self.process(&data.unwrap_or_default());
        let user = self.user.as_deref();
        match processed {
            Ok(Step::Success(message, accepted)) => {
                self.gate
                    .note(&self.login, user, &Ok(AcceptedLogin::clone(&accepted)));
                Step::Success(message, accepted)
            }
            Ok(step) => step,
            Err(refusal) => {
                let reason_code = refusal.reason_code;
                self.gate.note(&self.login, user, &Err(refusal));
                Step::Refuse(reason_code)
            }
        }
    }
}
