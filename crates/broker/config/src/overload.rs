//! `[overload]`: the memory budget of a node.

use super::ByteSize;

section! {
    /// Protection against running out of memory; `docs/operation/overload.md` lists the levels and their
    /// effects. Messages that were acknowledged for a persistent session are never dropped for it.
    pub struct Overload {
        /// Memory budget of the node, compared with its resident memory. 0B: nine tenths of the
        /// machine's memory. In a control group with a memory limit, such as a container, the node
        /// also stays below nine tenths of that limit, and counts everything that the group is
        /// charged for.
        #[marks(Reloadable, PerNode)]
        memory_max: ByteSize = ByteSize::from_bytes(0), ByteSize::from_bytes(0) => ByteSize::from_gib(16 * 1024);
    }
}
