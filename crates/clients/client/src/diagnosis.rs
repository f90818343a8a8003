//! Explains why a connection failed before CONNACK: network, TLS, or the wrong kind of port.

use std::io::{self, ErrorKind};

use rustls::{AlertDescription, CertificateError};
use tokio_tungstenite::tungstenite;

use crate::failure::Failure;
use crate::net::Target;

pub(crate) fn of_error(target: &Target, error: &anyhow::Error) -> Failure {
    let io_error = error.chain().find_map(|cause| cause.downcast_ref::<io::Error>());
    let tls_error = io_error.and_then(|error| error.get_ref()?.downcast_ref::<rustls::Error>());
    let cause = error.root_cause();
    let text = match (tls_error, error.downcast_ref(), io_error.map(io::Error::kind)) {
        (Some(error), _, _) => of_tls(error),
        (_, Some(tungstenite::Error::Http(response)), _) => format!(
            "the server answered HTTP {}. Check the port and the path, usually /mqtt",
            response.status()
        ),
        (_, Some(_), _) => format!(
            "the WebSocket handshake failed: {cause}. {}",
            other_transports(target)
        ),
        (_, _, Some(ErrorKind::ConnectionRefused)) => {
            "connection refused. Check that the broker runs, and listens on this address (-h, -p)".to_owned()
        }
        (_, _, Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)) => {
            format!(
                "closed without an answer. {}. Or the broker takes no clients now: see `flotilla ctl refusals`",
                other_transports(target)
            )
        }
        _ => format!("{cause}. Check the address (-h, -p)"),
    };
    failed(target, &text)
}

pub(crate) fn of_silence(target: &Target) -> Failure {
    let text = format!(
        "no answer within --timeout. Check the address and firewalls. {}",
        other_transports(target)
    );
    failed(target, &text)
}

/// Recognizes answers to CONNECT that the decoder would only call malformed.
pub(crate) fn check_first_bytes(target: &Target, bytes: &[u8]) -> Result<(), Failure> {
    let text = match bytes {
        // The CONNACK of MQTT 3 for an unknown version.
        [0x20, _, 0, 1, ..] => {
            return Err(Failure::Version(format!(
                "{target} does not support this MQTT version. Choose another with -V"
            )));
        }
        [0x20, ..] => return Ok(()),
        [0xF0, ..] => "the broker asks for authentication in several steps. Use a password or a certificate",
        [0x15 | 0x16, 3, ..] => "this port expects TLS. Add --cafile FILE, or --tls for a public authority",
        [b'H', b'T', b'T', b'P', ..] => "this port speaks HTTP. Add --ws for WebSocket, or use the MQTT port",
        _ => "the answer is not MQTT. Check the port (-p)",
    };
    Err(failed(target, text))
}

fn failed(target: &Target, text: &str) -> Failure {
    Failure::Connection(format!("cannot connect to {target}: {text}"))
}

fn other_transports(target: &Target) -> &'static str {
    match (target.tls.is_some(), target.websocket_path.is_some()) {
        (false, false) => "The port may expect TLS (--cafile) or WebSocket (--ws)",
        (true, false) => "The port may not use TLS, or expect WebSocket (--ws) or a certificate (--cert)",
        (false, true) => "The port may expect TLS (wss://) or MQTT without WebSocket (mqtt://)",
        (true, true) => "The port may not use TLS (ws://), or expect MQTT without WebSocket (mqtts://)",
    }
}

fn of_tls(error: &rustls::Error) -> String {
    use AlertDescription::*;
    match error {
        rustls::Error::InvalidCertificate(error) => of_certificate(error),
        rustls::Error::InvalidMessage(_) => {
            "this port does not use TLS. Use the TLS port, usually 8883, or leave out the TLS options"
                .to_owned()
        }
        rustls::Error::AlertReceived(CertificateRequired) => {
            "the broker requires a client certificate. Add --cert and --key".to_owned()
        }
        rustls::Error::AlertReceived(
            alert @ (UnknownCA
            | BadCertificate
            | CertificateExpired
            | CertificateRevoked
            | CertificateUnknown
            | UnsupportedCertificate
            | DecryptError),
        ) => format!(
            "the broker rejected the client certificate ({alert:?}). \
             Pass a valid one from an authority that the broker trusts with --cert"
        ),
        _ => format!("the TLS handshake failed: {error}. Check --cert, --tls-version and --tls-alpn"),
    }
}

fn of_certificate(error: &CertificateError) -> String {
    use CertificateError::*;
    let reason = pem_file::refusal_reason(error);
    match error {
        UnknownIssuer | BadSignature => "the broker's certificate is not signed by a trusted authority. \
            Pass the certificate of its authority with --cafile"
            .to_owned(),
        NotValidForNameContext { presented, .. } if presented.is_empty() => {
            format!("the broker's certificate {reason}. Pass only that CA with --cafile, or add --insecure")
        }
        NotValidForNameContext { .. } => format!(
            "the broker's certificate {reason}. Pass that with -h or --tls-server-name, or add --insecure"
        ),
        ExpiredContext { .. } => "the broker's certificate has expired. Renew it".to_owned(),
        _ => format!("the broker's certificate {reason}"),
    }
}
