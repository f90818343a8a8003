//! Fencing of integrations that publish in the cluster.
//!
//! Each node that begins to run such an integration gets a higher epoch from the meta group. A node
//! that was frozen still has messages of its old epoch. They must not follow the newer ones.

use std::collections::BTreeMap;

use cluster_proto::Fence;

use crate::meta::STREAMS_MAX;

/// The highest epoch that a destination has seen, by the id of the integration's stream.
#[derive(Default, Debug)]
pub struct Fences(BTreeMap<u64, u64>);

impl Fences {
    /// Whether a message with this token may pass. If so, all earlier tokens are refused from now on.
    pub fn accept(&mut self, fence: &Fence) -> bool {
        let highest = self.0.entry(fence.stream).or_default();
        if fence.epoch < *highest {
            return false;
        }
        *highest = fence.epoch;
        if self.0.len() > STREAMS_MAX {
            // Some streams are deleted by now. All epochs come from one counter.
            let oldest = self.0.values().min().copied();
            self.0.retain(|_, epoch| Some(*epoch) != oldest);
        }
        true
    }

    pub(crate) fn encode(&self) -> Vec<Fence> {
        let fence = |(stream, epoch): (&u64, &u64)| Fence {
            stream: *stream,
            epoch: *epoch,
            keeps_refused: false,
        };
        self.0.iter().map(fence).collect()
    }

    pub(crate) fn restore(fences: &[Fence]) -> Self {
        Self(fences.iter().map(|fence| (fence.stream, fence.epoch)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fence(stream: u64, epoch: u64) -> Fence {
        Fence {
            stream,
            epoch,
            keeps_refused: false,
        }
    }

    #[test]
    fn only_a_later_epoch_of_the_same_stream_refuses_a_token() {
        let mut fences = Fences::default();
        assert!(fences.accept(&fence(1, 5)) && fences.accept(&fence(2, 9)) && fences.accept(&fence(1, 5)));
        assert!(fences.accept(&fence(1, 7)));
        assert!(!Fences::restore(&fences.encode()).accept(&fence(1, 5)));
    }

    #[test]
    fn the_oldest_token_is_forgotten_at_the_limit() {
        let mut fences = Fences::default();
        for stream in 0..=STREAMS_MAX as u64 {
            assert!(fences.accept(&fence(stream, stream + 10)));
        }
        assert_eq!(fences.encode().len(), STREAMS_MAX);
        assert!(!fences.accept(&fence(1, 1)) && fences.accept(&fence(0, 1)));
    }
}
