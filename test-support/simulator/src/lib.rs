//! A whole cluster in one process, with a simulated network, simulated disks and clocks, and faults
//! that depend on a seed.
//!
//! The network is turmoil's, below gRPC and MQTT. The disks are those of `storage`, which lose all
//! data that was not synced. Each seed runs in one thread of a process of its own, and all random
//! numbers come from the seed. A run with the same seed is therefore the same run, under any load.

mod authenticator;
mod clock;
mod dial;
mod digest;
mod faults;
mod firewall;
mod layout_2;
mod links;
mod load;
mod log;
mod machine;
mod net;
mod operator;
mod process;
mod recorder;
mod seeds;
mod simulation;
mod slow_line;
mod uplink;
mod world;

pub use dial::{connect, connect_at_last, dial_any, look, open};
pub use faults::{Damage, Fault, trouble};
pub use load::{Features, Flood, Load, QueueLimits, patterns_are_found, subscribe_to_many};
pub use log::RecordedLog;
pub use machine::Setup;
pub use operator::{Procedure, Sickness, operate};
pub use recorder::{Counts, METRICS, NodeRecorder};
pub use seeds::{System, for_seed, for_seeds, for_seeds_up_to, is_caught, repeats};
pub use simulation::{MachineSize, Options, run, run_and_end_nodes};
pub use world::{World, wait_until};
