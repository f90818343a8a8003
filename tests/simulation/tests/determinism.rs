//! The simulation is deterministic: the same seed repeats the same run.

use simulator::{System, repeats};

use crate::everything::everything;

/// Three nodes found its cluster.
const SEED: u64 = 12;

#[test]
fn a_seed_repeats_alone_and_after_another() {
    assert!(repeats(SEED, System::Fixed, everything));
}

#[test]
fn randomness_from_outside_the_seed_is_caught() {
    assert!(!repeats(SEED, System::Real, everything));
}
