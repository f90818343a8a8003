//! Says whether the nodes have room for the copies of shards: now, and after nodes have gone.

use cluster_proto::{NodeId, Size};

use super::{Ledger, Room};

impl Room {
    /// The room that the nodes lack for the copies that shards are missing.
    pub fn missing_for_copies(&self) -> Size {
        self.known.lock().missing
    }

    /// The most room that the other nodes would lack for the copies of any one node.
    pub fn missing_after_a_loss(&self) -> Size {
        let ledger = self.ledger();
        let members = self.meta.members().into_iter().filter(|member| !member.down);
        let missing = members.map(|member| self.missing_in(ledger.clone(), &[member.node]));
        missing.fold(Size::default(), Size::larger)
    }

    /// The room that the other nodes lack for the copies of these.
    pub(crate) fn missing_without(&self, going: &[NodeId]) -> Size {
        self.missing_in(self.ledger(), &NodeId::encode_all(going))
    }

    fn missing_in(&self, ledger: Ledger, going: &[u64]) -> Size {
        let members = self.meta.members();
        let staying = members
            .iter()
            .filter(|member| !member.leaving && !going.contains(&member.node));
        let (down, up): (Vec<_>, Vec<_>) = staying.partition(|member| member.down);
        let [down, up] = [down, up].map(|members| Vec::from_iter(members.iter().map(|member| member.node)));
        ledger.missing_among(&up, &down, self.meta.agreed().replication_factor)
    }

    /// The sizes of the shards, and the room of the nodes once all placed copies have arrived.
    pub(crate) fn ledger(&self) -> Ledger {
        let layout = self.meta.read(|state| self.layout(state));
        Ledger::new(&self.known.lock().reports, layout.placed, &layout.down)
    }

    pub(crate) fn set_missing(&self, missing: Size) {
        self.known.lock().missing = missing;
    }
}
