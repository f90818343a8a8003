//! The certificates and revocation lists of a node, as the API shows them.

use api::CertificateView;
use broker::certificates::{Entry, Inventory, Status, now_s};

/// One view for each certificate and revocation list.
pub(crate) fn views(inventory: &Inventory) -> Vec<CertificateView> {
    let now_s = now_s();
    inventory.entries.iter().map(|entry| view(entry, now_s)).collect()
}

fn view(entry: &Entry, now_s: i64) -> CertificateView {
    CertificateView {
        used_by: entry.used_by.clone(),
        file: entry.file.display().to_string(),
        subject: entry.validity.name.clone(),
        not_after_s: entry.validity.not_after_s,
        expires_in_s: entry.validity.not_after_s.saturating_sub(now_s),
        expires_soon: entry.status(now_s) == Status::Expiring,
        problem: entry.problem(now_s),
    }
}
