//! Tracks the clients whose certificates expire soon, to warn the operator. A fleet's certificates
//! are often issued on the same day, so all of its devices would be locked out at once.

use std::collections::BTreeMap;

use cluster::RefusalKind;
use cluster::proto::Refusal;
use parking_lot::Mutex;

const DAY_S: i64 = 86_400;
/// Warnings begin in the last tenth of a certificate's life, at most this early. Programs that
/// renew certificates do so before.
const WARNING_MAX_S: i64 = 30 * DAY_S;
/// A certificate that lives no longer than this is short-lived by design.
const SHORT_LIVED_S: i64 = 14 * DAY_S;
/// An absent client is listed for this long. It may have shown a new certificate to another node.
const LISTED_S: i64 = DAY_S + 3600;
const CLIENTS_MAX: usize = 10_000;

/// The time from which a certificate counts as ending, and its end, in seconds since 1970.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CertificateEnd {
    warns_from_s: u32,
    ends_s: u32,
}

impl CertificateEnd {
    /// The value for a client whose certificate needs no warning, or that has no certificate.
    pub(crate) const NEVER: Self = Self {
        warns_from_s: u32::MAX,
        ends_s: u32::MAX,
    };

    pub(crate) fn new(not_before_s: i64, not_after_s: i64) -> Self {
        let lifetime_s = not_after_s.saturating_sub(not_before_s);
        match u32::try_from(not_after_s) {
            Ok(ends_s) if lifetime_s > SHORT_LIVED_S => Self {
                warns_from_s: ends_s.saturating_sub(WARNING_MAX_S.min(lifetime_s / 10) as u32),
                ends_s,
            },
            _ => Self::NEVER,
        }
    }

    pub(crate) fn is_near(self, now_s: i64) -> bool {
        now_s >= i64::from(self.warns_from_s)
    }
}

#[derive(Default)]
pub(crate) struct EndingCertificates(Mutex<BTreeMap<String, Presented>>);

#[derive(Clone, Copy)]
struct Presented {
    ends_s: i64,
    seen_s: i64,
}

impl EndingCertificates {
    /// Records the certificate with which a client is connected.
    pub(crate) fn note(&self, client: &str, end: CertificateEnd, now_s: i64) {
        let mut clients = self.0.lock();
        let presented = Presented {
            ends_s: end.ends_s.into(),
            seen_s: now_s,
        };
        if !end.is_near(now_s) {
            clients.remove(client);
        } else if let Some(known) = clients.get_mut(client) {
            *known = presented;
        } else if clients.len() < CLIENTS_MAX {
            clients.insert(client.to_owned(), presented);
        }
    }

    /// Forgets the clients that have stayed away, and counts the others.
    pub(crate) fn count(&self, now_s: i64) -> usize {
        let mut clients = self.0.lock();
        clients.retain(|_, presented| (now_s - presented.seen_s).abs() < LISTED_S);
        clients.len()
    }

    /// The clients whose certificates end first.
    pub(crate) fn first(&self, limit: usize) -> Vec<String> {
        let clients = self.0.lock();
        let mut by_end: Vec<_> = clients.iter().collect();
        by_end.sort_by_key(|(_, presented)| presented.ends_s);
        by_end
            .into_iter()
            .take(limit)
            .map(|(client, _)| client.clone())
            .collect()
    }

    /// Returns the warnings as entries for the operator's list of refusals, the latest first. The
    /// clients are not refused yet. `now_ms` is the cluster's time, and `now_s` the system's.
    pub(crate) fn refusals(&self, now_ms: u64, now_s: i64) -> Vec<Refusal> {
        let refusal = |(client, presented): (&String, &Presented)| Refusal {
            at_ms: now_ms.saturating_add_signed((presented.seen_s - now_s) * 1000),
            count: 1,
            action: "connect".to_owned(),
            client: client.clone(),
            kind: RefusalKind::Certificate.as_str().to_owned(),
            reason: format!("its certificate expires on {}", pem_file::date(presented.ends_s)),
            advice: "give the client a new certificate, for example with `flotilla certs renew`".to_owned(),
            ..Refusal::default()
        };
        let mut refusals: Vec<_> = self.0.lock().iter().map(refusal).collect();
        refusals.sort_by_key(|refusal| std::cmp::Reverse(refusal.at_ms));
        refusals
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_lived_certificates_warn_and_only_after_the_usual_renewal() {
        for (days, first_day) in [
            (1, None),
            (14, None),
            (90, Some(81)),
            (365, Some(335)),
            (3650, Some(3620)),
        ] {
            let end = CertificateEnd::new(0, days * DAY_S);
            assert_eq!((0..4000).find(|day| end.is_near(day * DAY_S)), first_day);
        }
    }

    #[test]
    fn a_client_is_listed_until_it_has_a_new_certificate_or_stays_away() {
        let ending = EndingCertificates::default();
        let now_s = 358 * DAY_S;
        for client in ["renewed", "gone"] {
            ending.note(client, CertificateEnd::new(0, 365 * DAY_S), now_s);
        }
        ending.note("renewed", CertificateEnd::new(now_s, 2 * now_s), now_s);
        assert_eq!(ending.first(3), ["gone"]);
        assert_eq!(
            [DAY_S, 2 * DAY_S].map(|later_s| ending.count(now_s + later_s)),
            [1, 0]
        );
    }
}
