//! The callbacks of rustls for one handshake: they verify the client's certificate, and issue and
//! accept session tickets.
//!
//! A resumed session presents no certificate, and rustls does not verify the one in the ticket. So
//! it is verified here when the ticket is decrypted. If it fails, the ticket is ignored. The client
//! then gets a full handshake, in which it can present a renewed certificate.

use std::io;
use std::iter;
use std::sync::Arc;

use access::Certificate;
use bytes::{Buf, BufMut};
use cluster::TicketKeys;
use parking_lot::Mutex;
use pem_file::certificate_error;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::server::ProducesTickets;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::trust::{Chain, Trust};

/// Largest ticket. Tickets contain the client's certificates, and return in its ClientHello.
const TICKET_BYTES_MAX: usize = 8 * 1024;
/// Room for the other fields of a NewSessionTicket message, and for the encryption of its record.
const TICKET_MESSAGE_BYTES: usize = 96;

/// The settings of one handshake, and what it has established so far.
#[derive(Debug)]
pub(super) struct Handshake {
    /// The CAs for client certificates. Without them, clients are not asked for a certificate.
    pub(super) trust: Option<Arc<Trust>>,
    pub(super) needs_certificate: bool,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
    pub(super) keys: Arc<TicketKeys>,
    /// Ties tickets to a listener and its way to treat certificates.
    pub(super) ticket_context: Arc<str>,
    pub(super) record_bytes_max: usize,
    /// The cluster's time.
    pub(super) now_ms: u64,
    pub(super) session: Mutex<TlsSession>,
    /// The names in a certificate that has failed the checks.
    pub(super) refused: Mutex<Option<Arc<Certificate>>>,
}

/// The session as of the last ticket or certificate that was accepted.
#[derive(Debug, Default)]
pub(super) struct TlsSession {
    /// Time of the full handshake, if it is resumed. Each resumption yields a new ticket, which
    /// keeps this time. Otherwise one stolen ticket could be renewed for ever.
    began_ms: Option<u64>,
    /// Id of the key that opened its ticket, if it is resumed.
    resumed_key: Option<u64>,
    chain: Option<Chain>,
}

impl Handshake {
    /// Returns the verified chain, if it equals `proven`: the certificates that rustls reports for
    /// the completed handshake. They can differ, since rustls may discard a decrypted ticket.
    pub(super) fn finish(&self, proven: Option<&[CertificateDer<'static>]>) -> io::Result<Option<Chain>> {
        let chain = self.session.lock().chain.take();
        match chain.filter(|chain| Some(chain.presented.as_slice()) == proven) {
            None if proven.is_some() || self.needs_certificate => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                Error::NoCertificatesPresented,
            )),
            chain => Ok(chain),
        }
    }
}

/// A ticket holds the time of the full handshake, the positions of the client's certificates, and
/// the session as rustls encodes it. That encoding is private, but contains the certificates.
impl ProducesTickets for Handshake {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        TicketKeys::TICKET_LIFETIME.as_secs() as u32
    }

    fn encrypt(&self, encoded: &[u8]) -> Option<Vec<u8>> {
        // Small devices cannot join a message from several records.
        let bytes_max = TICKET_BYTES_MAX.min(self.record_bytes_max.saturating_sub(TICKET_MESSAGE_BYTES));
        if encoded.len() > bytes_max {
            return None;
        }
        let session = self.session.lock();
        let presented = session.chain.as_ref().map_or(&[][..], |chain| &chain.presented);
        let mut content = Vec::new();
        content.put_u64(session.began_ms.unwrap_or(self.now_ms));
        content.put_u8(presented.len().try_into().ok()?);
        for certificate in presented {
            let mut windows = encoded.windows(certificate.len().max(1));
            let start = windows.position(|window| window == certificate.as_ref())?;
            content.put_u16(start as u16);
            content.put_u16(certificate.len() as u16);
        }
        content.put_slice(encoded);
        let ticket = self.keys.seal(
            self.ticket_context.as_bytes(),
            content,
            session.resumed_key,
            self.now_ms,
        )?;
        (ticket.len() <= bytes_max).then_some(ticket)
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let (key, content) = self
            .keys
            .open(self.ticket_context.as_bytes(), ticket, self.now_ms)?;
        let mut rest = content.as_slice();
        let began_ms = rest.try_get_u64().ok()?;
        if u128::from(began_ms.abs_diff(self.now_ms)) >= TicketKeys::TICKET_LIFETIME.as_millis() {
            return None;
        }
        let count = usize::from(rest.try_get_u8().ok()?);
        let (positions, encoded) = rest.split_at_checked(count * 4)?;
        let (numbers, _) = positions.as_chunks::<2>();
        let presented = numbers.as_chunks::<2>().0.iter().map(|position| {
            let [start, length] = position.map(|number| usize::from(u16::from_be_bytes(number)));
            Some(CertificateDer::from(encoded.get(start..start + length)?.to_vec()))
        });
        let presented = presented.collect::<Option<Vec<_>>>()?;
        let chain = if presented.is_empty() {
            None
        } else {
            Some(self.trust.as_ref()?.verify(presented, UnixTime::now()).ok()?)
        };
        *self.session.lock() = TlsSession {
            began_ms: Some(began_ms),
            resumed_key: Some(key),
            chain,
        };
        Some(encoded.to_vec())
    }
}

impl ClientCertVerifier for Handshake {
    fn offer_client_auth(&self) -> bool {
        self.trust.is_some()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.needs_certificate
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.as_ref().map_or(&[], |trust| &trust.subjects)
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let trust = self.trust.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        let presented = iter::once(own).chain(others).map(|der| der.to_vec().into());
        let chain = trust
            .verify(presented.collect(), now)
            .inspect_err(|_| *self.refused.lock() = Certificate::parse(own).map(Arc::new))
            .map_err(certificate_error)?;
        *self.session.lock() = TlsSession {
            chain: Some(chain),
            ..TlsSession::default()
        };
        Ok(ClientCertVerified::assertion())
    }

    pem_file::verify_handshake_signatures!();
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn at(keys: &Arc<TicketKeys>, now_ms: u64) -> Handshake {
        Handshake {
            trust: None,
            needs_certificate: false,
            algorithms: rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms,
            keys: Arc::clone(keys),
            ticket_context: "mqtts".into(),
            record_bytes_max: 512,
            now_ms,
            session: Mutex::default(),
            refused: Mutex::default(),
        }
    }

    #[test]
    fn resuming_does_not_extend_a_session() {
        let keys = Arc::default();
        let mut ticket = at(&keys, 0).encrypt(b"session").unwrap();
        for hour in 1..24 {
            let handshake = at(&keys, hour * HOUR_MS);
            assert_eq!(handshake.decrypt(&ticket).unwrap(), b"session");
            ticket = handshake.encrypt(b"session").unwrap();
        }
        assert_eq!(at(&keys, 24 * HOUR_MS).decrypt(&ticket), None);
    }

    #[test]
    fn a_ticket_fits_into_one_record() {
        let handshake = at(&Arc::default(), 0);
        assert!(handshake.encrypt(&[0; 350]).is_some());
        assert_eq!(handshake.encrypt(&[0; 400]), None);
    }
}
