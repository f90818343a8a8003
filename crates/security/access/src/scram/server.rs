//! One SCRAM exchange: the client's first message, the server's salt and nonce, the client's proof,
//! and the server's signature.

use super::Verifier;
use crate::base64::{decode, encode};

/// Maximum length of a message in bytes. Names and nonces are short.
const MESSAGE_BYTES_MAX: usize = 2048;

/// The result of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExchangeStep {
    /// Send this message to the client, and wait for its next one.
    Continue(Vec<u8>),
    /// The client is authenticated.
    Success {
        /// The user name.
        user: String,
        /// The server's signature, `v=...`, for the client.
        message: Vec<u8>,
    },
    /// Authentication has failed. The exchange is over.
    Failed(ScramError),
}

/// The reason for a failed exchange. Clients only get a reason code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    /// The message violates the standard, or requests channel binding, another identity or an
    /// extension.
    #[error("invalid SCRAM-SHA-256 message")]
    Malformed,
    /// The user is unknown, or the password is wrong.
    #[error("wrong proof")]
    WrongProof,
}

/// The server's state of an exchange.
#[derive(Debug)]
pub struct Server {
    nonce: String,
    state: State,
}

#[derive(Debug)]
enum State {
    AwaitsFirst,
    AwaitsProof(Box<Pending>),
    Over,
}

#[derive(Debug)]
struct Pending {
    user: String,
    verifier: Verifier,
    is_known: bool,
    /// The expected `c=` of the last message.
    channel_binding: String,
    /// The client's nonce followed by the server's.
    nonce: String,
    /// The first messages of both sides, which the signatures cover.
    signed: String,
}

impl Server {
    /// Starts an exchange. The nonce has to be random.
    pub fn new(nonce: [u8; 18]) -> Self {
        Self {
            nonce: encode(&nonce),
            state: State::AwaitsFirst,
        }
    }

    /// Handles the client's next message. `verifier_of` returns the verifier of a user, and whether
    /// it is genuine.
    pub fn step(
        &mut self,
        message: &[u8],
        verifier_of: impl FnOnce(&str) -> (Verifier, bool),
    ) -> ExchangeStep {
        let text = match std::str::from_utf8(message) {
            Ok(text) if text.len() <= MESSAGE_BYTES_MAX => text,
            _ => "",
        };
        let outcome = match std::mem::replace(&mut self.state, State::Over) {
            State::AwaitsFirst => self.first(text, verifier_of),
            State::AwaitsProof(pending) => pending.check(text),
            State::Over => None,
        };
        outcome.unwrap_or(ExchangeStep::Failed(ScramError::Malformed))
    }

    /// Handles `n,,n=user,r=nonce`. Returns `None` if it is malformed.
    fn first(
        &mut self,
        text: &str,
        verifier_of: impl FnOnce(&str) -> (Verifier, bool),
    ) -> Option<ExchangeStep> {
        let (flag, rest) = text.split_once(',')?;
        // `y`: the client supports channel binding, and believes that the server does not.
        if flag != "n" && flag != "y" {
            return None;
        }
        let (acting_for, bare) = rest.split_once(',')?;
        let header = &text[..text.len() - bare.len()];
        // An `m=` is refused here, because unknown extensions must end the exchange.
        let (user, nonce) = bare.strip_prefix("n=")?.split_once(",r=")?;
        let user = read_name(user)?;
        let nonce = nonce.split(',').next()?;
        let is_printable = |byte: u8| (0x21..=0x7E).contains(&byte) && byte != b',';
        if nonce.is_empty() || !nonce.bytes().all(is_printable) {
            return None;
        }
        let is_itself = acting_for
            .strip_prefix("a=")
            .map_or(acting_for.is_empty(), |name| {
                read_name(name).as_deref() == Some(&user)
            });
        if !is_itself {
            return None;
        }
        let (verifier, is_known) = verifier_of(&user);
        let nonce = format!("{nonce}{}", self.nonce);
        let answer = format!(
            "r={nonce},s={},i={}",
            encode(verifier.salt()),
            verifier.iterations()
        );
        self.state = State::AwaitsProof(Box::new(Pending {
            user,
            verifier,
            is_known,
            channel_binding: encode(header.as_bytes()),
            nonce,
            signed: format!("{bare},{answer}"),
        }));
        Some(ExchangeStep::Continue(answer.into_bytes()))
    }
}

impl Pending {
    /// Handles `c=header,r=nonces,p=proof`. Returns `None` if it is malformed.
    fn check(self, text: &str) -> Option<ExchangeStep> {
        let (without_proof, proof) = text.rsplit_once(",p=")?;
        let (binding, rest) = without_proof.strip_prefix("c=")?.split_once(",r=")?;
        let nonce = rest.split(',').next()?;
        if binding != self.channel_binding || nonce != self.nonce {
            return None;
        }
        let proof: [u8; 32] = decode(proof)?.try_into().ok()?;
        let signed = format!("{},{without_proof}", self.signed);
        if !(self.verifier.accepts(&proof, signed.as_bytes()) & self.is_known) {
            return Some(ExchangeStep::Failed(ScramError::WrongProof));
        }
        let signature = self.verifier.server_signature(signed.as_bytes());
        Some(ExchangeStep::Success {
            user: self.user,
            message: format!("v={}", encode(&signature)).into_bytes(),
        })
    }
}

/// Unescapes a name, in which `=2C` stands for `,` and `=3D` for `=`. Returns `None` for any other
/// escape.
fn read_name(text: &str) -> Option<String> {
    let mut name = String::new();
    let mut rest = text;
    while let Some((plain, after)) = rest.split_once('=') {
        name.push_str(plain);
        name.push(match after.get(..2)? {
            "2C" => ',',
            "3D" => '=',
            _ => return None,
        });
        rest = &after[2..];
    }
    name.push_str(rest);
    let is_fit = !name.is_empty() && !rest.contains(',') && !name.contains('\0');
    is_fit.then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base64;
    use crate::scram::verifier::{sha256, sign};

    /// The exchange in RFC 7677 section 3.
    const CLIENT_FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const SERVER_FIRST: &str =
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
    const CLIENT_FINAL: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                                p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    const SERVER_FINAL: &str = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

    fn pencil() -> Verifier {
        let salt = base64::decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        Verifier::derive(b"pencil", salt, 4096)
    }

    fn server() -> Server {
        Server {
            nonce: SERVER_NONCE.to_owned(),
            state: State::AwaitsFirst,
        }
    }

    fn step(server: &mut Server, text: &str) -> ExchangeStep {
        server.step(text.as_bytes(), |_| (pencil(), true))
    }

    #[test]
    fn rfc_7677_the_example_exchange() {
        let mut server = server();
        let answer = server.step(CLIENT_FIRST.as_bytes(), |user| {
            assert_eq!(user, "user");
            (pencil(), true)
        });
        assert_eq!(answer, ExchangeStep::Continue(SERVER_FIRST.into()));
        assert_eq!(
            step(&mut server, CLIENT_FINAL),
            ExchangeStep::Success {
                user: "user".to_owned(),
                message: SERVER_FINAL.into(),
            }
        );
        assert_eq!(
            step(&mut server, CLIENT_FINAL),
            ExchangeStep::Failed(ScramError::Malformed)
        );
    }

    #[test]
    fn a_verifier_survives_a_round_trip_and_verifies_passwords() {
        let verifier = pencil();
        assert_eq!(Verifier::parse(&verifier.to_string()), Some(verifier.clone()));
        assert!(verifier.verify(b"pencil"));
        assert!(!verifier.verify(b"pen"));
        assert!(!format!("{verifier:?}").contains("W22Z"));
    }

    #[test]
    fn a_wrong_proof_and_an_unknown_user_are_the_same_failure() {
        let mut wrong = server();
        step(&mut wrong, CLIENT_FIRST);
        let text = CLIENT_FINAL.replace("p=dHz", "p=dHy");
        assert_eq!(
            step(&mut wrong, &text),
            ExchangeStep::Failed(ScramError::WrongProof)
        );
        let mut unknown = server();
        unknown.step(CLIENT_FIRST.as_bytes(), |_| (pencil(), false));
        assert_eq!(
            step(&mut unknown, CLIENT_FINAL),
            ExchangeStep::Failed(ScramError::WrongProof)
        );
    }

    #[test]
    fn a_decoy_accepts_no_proof() {
        // The best guess of an attacker is a stored key of zeros. This proof would only be accepted
        // if the hash of its key were zero, too.
        let decoy = Verifier::decoy(&[1; 16], 4096);
        let signature = sign(&[0; 32], b"message");
        assert!(!decoy.accepts(&signature, b"message"));
        assert_ne!(sha256(&[0; 32]), [0; 32]);
    }

    #[test]
    fn unexpected_messages_end_the_exchange() {
        for text in [
            "",
            "n,,n=user",
            "n,,n=,r=abc",
            "p=tls-unique,,n=user,r=abc",
            "x,,n=user,r=abc",
            "n,a=admin,n=user,r=abc",
            "n,,m=ext,n=user,r=abc",
            "n,,n=us=2er,r=abc",
            "n,,n=us=,r=abc",
            "n,,n=user,r=",
            "n,,n=user,r=a b",
            "n,,n=user,r=\u{e4}",
        ] {
            assert_eq!(
                step(&mut server(), text),
                ExchangeStep::Failed(ScramError::Malformed),
                "{text}"
            );
        }
        let mut long = server();
        let text = format!("n,,n=user,r={}", "a".repeat(MESSAGE_BYTES_MAX));
        assert_eq!(
            step(&mut long, &text),
            ExchangeStep::Failed(ScramError::Malformed)
        );
        assert_eq!(
            server().step(&[0xFF], |_| (pencil(), true)),
            ExchangeStep::Failed(ScramError::Malformed)
        );
    }

    #[test]
    fn the_last_message_has_to_repeat_header_and_nonce() {
        for text in [
            CLIENT_FINAL.replace("c=biws", "c=eSws"),
            CLIENT_FINAL.replace("hNlF$k0", "hNlF$k1"),
            CLIENT_FINAL.replace("rOprNGf", ""),
            CLIENT_FINAL.replace(",p=", ",q="),
            "c=biws,p=AAAA".to_owned(),
        ] {
            let mut server = server();
            step(&mut server, CLIENT_FIRST);
            assert_eq!(
                step(&mut server, &text),
                ExchangeStep::Failed(ScramError::Malformed),
                "{text}"
            );
        }
    }

    #[test]
    fn names_are_unescaped_and_acting_for_oneself_is_allowed() {
        let mut server = server();
        let answer = server.step(b"y,a=a=2Cb=3D,n=a=2Cb=3D,r=abc", |user| {
            assert_eq!(user, "a,b=");
            (pencil(), true)
        });
        assert!(matches!(answer, ExchangeStep::Continue(_)));
    }
}
