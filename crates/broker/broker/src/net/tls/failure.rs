//! Descriptions of failed TLS handshakes for operators.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// Characters of an invalid server name that are shown.
const NAME_CHARS_MAX: usize = 100;

/// A server name that is neither a host name nor an IP address.
#[derive(Debug, thiserror::Error)]
#[error(
    "the client sent {0:?} as the TLS server name (SNI), which is not a host name: give the client only \
     the host, without scheme, port or path"
)]
pub(super) struct InvalidServerName(String);

impl InvalidServerName {
    /// Leaves out the parts of a URL that may hold credentials.
    pub(super) fn new(name: &str) -> Self {
        let host = name.rsplit_once('@').map_or(name, |(_, host)| host);
        let host = host.split('?').next().unwrap_or_default();
        Self(host.chars().take(NAME_CHARS_MAX).collect())
    }
}

/// Describes the error and, if it is known, the remedy.
pub(crate) fn describe(error: &io::Error) -> String {
    if error
        .get_ref()
        .is_some_and(|inner| inner.is::<InvalidServerName>())
    {
        return error.to_string();
    }
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    match inner {
        Some(error) => describe_tls(error),
        None => "the client closed the connection during the TLS handshake: perhaps it does not trust the \
                 listener's certificate"
            .to_owned(),
    }
}

/// Whether the client sent something other than TLS.
pub(crate) fn is_plain_text(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    matches!(
        inner,
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType))
    )
}

fn describe_tls(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::Revoked) => {
            "the client's certificate, or that of its CA, is revoked in `client_crl`".to_owned()
        }
        Error::InvalidCertificate(CertificateError::UnknownRevocationStatus) => {
            "`client_crl` has no revocation list from a CA of the client's certificate: each intermediate CA \
             and each key of a CA needs its own"
                .to_owned()
        }
        Error::InvalidCertificate(CertificateError::ExpiredRevocationListContext { .. }) => {
            "the revocation lists from a CA of the client's certificate have expired: add a current one to \
             `client_crl`"
                .to_owned()
        }
        Error::InvalidCertificate(error) => {
            format!("the client's certificate {}", pem_file::refusal_reason(error))
        }
        Error::NoCertificatesPresented => {
            "the client presented no certificate, but the listener requires one (`client_ca`)".to_owned()
        }
        Error::AlertReceived(alert) if is_about_certificates(*alert) => format!(
            "the client refused the listener's certificate ({alert:?}): the client has to trust the CA that \
             issued it, and the certificate has to contain the host name that the client connects to"
        ),
        Error::AlertReceived(alert) => format!("the client aborted the TLS handshake: {alert:?}"),
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the client did not use TLS: clients of plain MQTT or HTTP need another listener".to_owned()
        }
        Error::PeerIncompatible(what) => format!(
            "client and listener support no common TLS version or cipher suite ({what:?}): the client needs \
             TLS 1.2 or 1.3 with an AEAD cipher suite"
        ),
        Error::NoApplicationProtocol => {
            "the client requested a protocol by ALPN that the listener does not support".to_owned()
        }
        other => format!("TLS handshake failed: {other}"),
    }
}

fn is_about_certificates(alert: AlertDescription) -> bool {
    matches!(
        alert,
        AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptions_name_the_cause() {
        let of_tls = |error: Error| describe(&io::Error::new(io::ErrorKind::InvalidData, error));
        for (description, cause) in [
            (
                of_tls(Error::AlertReceived(AlertDescription::UnknownCA)),
                "trust the CA that issued it",
            ),
            (
                of_tls(Error::AlertReceived(AlertDescription::InternalError)),
                "InternalError",
            ),
            (
                of_tls(InvalidMessage::InvalidContentType.into()),
                "did not use TLS",
            ),
            (of_tls(Error::NoCertificatesPresented), "presented no certificate"),
            (of_tls(CertificateError::Revoked.into()), "is revoked"),
            (of_tls(Error::DecryptError), "failed"),
            (
                describe(&io::ErrorKind::UnexpectedEof.into()),
                "closed the connection",
            ),
        ] {
            assert!(description.contains(cause), "{description}");
        }
    }
}
