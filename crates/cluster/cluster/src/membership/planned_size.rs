//! The size that this node's StatefulSet is about to get. A pod that restarts between its leave and
//! its removal must not join again: it would take replicas with it.
//!
//! For example, a Helm upgrade goes from five pods to three, and the chart's hook announces that to
//! the nodes. For five minutes, the pods with ordinals 3 and 4 cannot join as new members.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster_proto::Member;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Time for Kubernetes to remove the pods after the last announcement. Later, the upgrade counts as
/// abandoned.
const VALIDITY: Duration = Duration::from_secs(300);

/// The latest announcement of the Helm chart's hook.
#[derive(Default)]
pub(crate) struct PlannedSize {
    /// The number of pods, and the time of its announcement.
    announced: Mutex<Option<(u32, Instant)>>,
    is_recalled: AtomicBool,
}

impl PlannedSize {
    pub(crate) fn announce(&self, pods: u32) {
        *self.announced.lock() = Some((pods, Instant::now()));
    }

    pub(crate) fn set_recalled(&self, is_recalled: bool) {
        self.is_recalled.store(is_recalled, Ordering::Release);
    }

    /// Whether this node's pod is to stay, although the node is leaving or has left.
    pub(crate) fn is_recalled(&self) -> bool {
        self.is_recalled.load(Ordering::Acquire)
    }

    /// The reason why a node must not join now. A member may always return, to finish its leave.
    pub(super) fn refusal(&self, name: &str, members: &[Member]) -> Option<String> {
        let (pods, announced_at) = (*self.announced.lock())?;
        let is_member = members.iter().any(|member| member.name == name);
        if is_member || announced_at.elapsed() > VALIDITY || !is_surplus_pod(name, pods) {
            return None;
        }
        Some(format!(
            "the last upgrade has planned {pods} pods: raise replicaCount to keep this one"
        ))
    }
}

/// Whether a StatefulSet with this number of pods has no pod of this name.
pub fn is_surplus_pod(name: &str, pods: u32) -> bool {
    ordinal(name).is_some_and(|ordinal| ordinal >= pods)
}

/// The number after the last `-` of a pod's name.
pub(crate) fn ordinal(name: &str) -> Option<u32> {
    let (_, last) = name.rsplit_once('-')?;
    if !last.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    last.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_surplus_pod_is_kept_out_until_the_plan_changes_or_expires() {
        let planned = PlannedSize::default();
        let members = [Member {
            name: "pod-3".to_owned(),
            ..Member::default()
        }];
        let may_join = |name| planned.refusal(name, &members).is_none();
        assert!(may_join("pod-4"));
        planned.announce(3);
        assert!(may_join("pod-2") && may_join("pod-3") && !may_join("pod-4"));
        planned.announce(5);
        assert!(may_join("pod-4") && !may_join("pod-10"));
        tokio::time::sleep(2 * VALIDITY).await;
        assert!(may_join("pod-10"));
    }
}
