//! Reports the expiry of certificates, authorities and revocation lists to the log and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::certificates::{Certificates, Inventory, Kind, Notice, Status, now_s};
use metrics::{describe_gauge, gauge};
use tokio::time::Instant;
use tracing::{error, warn};

/// Interval at which the files in use are compared with the clock.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// An unchanged notice is logged again after this time.
const REPEAT_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Logs each notice when it appears and once a day, until the process ends.
pub(super) async fn watch(certificates: Arc<Certificates>) {
    let mut logged: Vec<(Notice, Instant)> = Vec::new();
    loop {
        let inventory = certificates.in_use();
        update_metrics(&inventory);
        let notices = inventory.notices(now_s());
        logged.retain(|(notice, at)| notices.contains(notice) && at.elapsed() < REPEAT_INTERVAL);
        for notice in notices {
            if logged.iter().all(|(known, _)| *known != notice) {
                match notice.status {
                    Status::Unusable => error!("{}", notice.text),
                    _ => warn!("{}", notice.text),
                }
                logged.push((notice, Instant::now()));
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

pub(super) fn describe_metrics() {
    describe_gauge!(
        "flotilla_certificate_not_after_timestamp_seconds",
        "Earliest expiry in the certificate chain of each listener. The label `peers` stands for \
         connections between nodes, `admin` for the admin listener"
    );
    describe_gauge!(
        "flotilla_certificate_status",
        "State of the certificate chain, the authorities and the revocation lists of each listener. 0: \
         valid, 1: expires soon, 2: expired or refused by others"
    );
}

pub(super) fn update_metrics(inventory: &Inventory) {
    let now_s = now_s();
    let mut worst = BTreeMap::new();
    for entry in &inventory.entries {
        let known = worst.entry((&entry.listener, entry.kind));
        let (status, not_after_s) = known.or_insert((Status::Valid, i64::MAX));
        *status = entry.status(now_s).max(*status);
        *not_after_s = entry.validity.not_after_s.min(*not_after_s);
    }
    for ((listener, kind), (status, not_after_s)) in worst {
        gauge!("flotilla_certificate_status", "listener" => listener.clone(), "kind" => kind.label())
            .set(status as u8);
        if kind == Kind::Certificate {
            gauge!("flotilla_certificate_not_after_timestamp_seconds", "listener" => listener.clone())
                .set(not_after_s as f64);
        }
    }
}
