//! Deliveries in flight that are not found by counting from the oldest one. They were sent after
//! later ones, or 65,534 later ones have passed them, or their own packet id was in use.

use std::collections::BTreeMap;
use std::ops::Range;

use mqtt_codec::PacketId;

use super::DeliveryStage;

#[derive(Default, Debug)]
pub(super) struct Apart {
    by_sequence: BTreeMap<u64, (PacketId, DeliveryStage)>,
    by_packet_id: BTreeMap<u16, u64>,
}

impl Apart {
    pub(super) fn is_empty(&self) -> bool {
        self.by_sequence.is_empty()
    }

    pub(super) fn insert(&mut self, sequence: u64, packet_id: PacketId, stage: DeliveryStage) {
        self.by_sequence.insert(sequence, (packet_id, stage));
        self.by_packet_id.insert(packet_id.get(), sequence);
    }

    pub(super) fn find(&self, packet_id: PacketId) -> Option<(u64, DeliveryStage)> {
        let sequence = self.by_packet_id.get(&packet_id.get())?;
        let (_, stage) = self.by_sequence.get(sequence)?;
        Some((*sequence, *stage))
    }

    pub(super) fn packet_id(&self, sequence: u64) -> Option<PacketId> {
        self.by_sequence.get(&sequence).map(|(packet_id, _)| *packet_id)
    }

    pub(super) fn has_any(&self, sequences: Range<u64>) -> bool {
        self.by_sequence.range(sequences).next().is_some()
    }

    /// Changes the stage of a delivery, or removes it if it is done. False: it is not here.
    pub(super) fn advance_to(&mut self, sequence: u64, stage: DeliveryStage) -> bool {
        let Some((packet_id, known)) = self.by_sequence.get_mut(&sequence) else {
            return false;
        };
        *known = stage;
        if stage == DeliveryStage::Done {
            self.by_packet_id.remove(&packet_id.get());
            self.by_sequence.remove(&sequence);
        }
        true
    }
}
