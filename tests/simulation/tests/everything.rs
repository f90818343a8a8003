//! Everything together. The seed picks the cluster, the features of the load, and a sequence of
//! procedures and sicknesses. Every promise must hold, and healthy nodes must serve in bounded
//! time.

use std::time::Duration;

use anyhow::Result;
use cluster::FaultInjection;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use simulation::Procedure::{self, Suffer};
use simulation::Sickness::{self, *};
use simulation::{Damage, Features, Options, for_seeds, is_caught, operate, run};

use crate::common::sound;

/// Three nodes under a load with all features.
fn three(seed: u64) -> Options {
    Options {
        nodes: 3,
        replace_after: Duration::from_secs(15),
        verify_interval: Duration::from_secs(5),
        features: Features::ALL,
        ..sound(seed, 22_000)
    }
}

fn everything(seed: u64) -> Result<()> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0xe7e1);
    let founders = [1, 1, 3, 3, 3, 3, 5, 7][random.random_range(0..8)];
    let machines = (founders + 2 * random.random_range(0..2)).clamp(3, 7);
    let options = Options {
        nodes: machines,
        spare: machines - founders,
        checkpoint_interval: Duration::from_secs([2, 10, 600][random.random_range(0..3)]),
        features: Features {
            workers: random.random_bool(0.6),
            wills: random.random_bool(0.6),
            backlog: random.random_bool(0.6),
            visits: random.random_bool(0.8),
        },
        ..three(seed)
    };
    let (procedures, crashes) = (Procedure::draw_with_sickness(seed, 2, machines), random.random());
    run(&options, |world| operate(world, procedures, crashes))
}

#[test]
fn everything_together_keeps_every_promise() {
    for_seeds("everything_together_keeps_every_promise", everything);
}

fn follow(options: &Options, procedures: &[Procedure]) -> Result<()> {
    run(options, |world| operate(world, procedures.to_vec(), false))
}

/// Frequent checkpoints, which soon move the bodies of the backlog to the state store.
fn spilling(seed: u64) -> Options {
    Options {
        checkpoint_interval: Duration::from_millis(200),
        ..three(seed)
    }
}

/// Two consecutive seeds together have every sickness.
#[test]
fn the_others_serve_beside_each_kind_of_sick_node() {
    for_seeds("the_others_serve_beside_each_kind_of_sick_node", |seed| {
        let mut half = Sickness::ALL.into_iter().skip(seed as usize % 2).step_by(2);
        half.try_for_each(|sickness| match sickness {
            Damaged(Damage::LostBodies) | TwoDamaged => follow(&spilling(seed), &[Suffer(sickness)]),
            _ => follow(&three(seed), &[Suffer(sickness)]),
        })
    });
}

fn catches(
    expected: &str,
    options: fn(u64) -> Options,
    procedures: &[Procedure],
    disable: fn(&mut FaultInjection),
) {
    is_caught(expected, |seed| {
        let mut options = options(seed);
        disable(&mut options.faults);
        follow(&options, procedures)
    });
}

#[test]
fn waiting_for_a_stalled_disk_is_caught() {
    catches("does not serve", three, &[Suffer(StalledDisk)], |faults| {
        faults.ignores_symptoms = true
    });
}

#[test]
fn waiting_across_a_broken_link_is_caught() {
    catches("does not serve", three, &[Suffer(PartialLink)], |faults| {
        faults.ignores_symptoms = true
    });
}

#[test]
fn taking_nodes_out_for_a_shared_fault_is_caught() {
    catches(
        "has dropped its clients",
        three,
        &[Suffer(AllDisksStalled)],
        |faults| faults.restricts_without_majority = true,
    );
}

#[test]
fn heartbeats_that_wait_for_the_disk_are_caught() {
    catches(
        "has dropped its clients",
        three,
        &[Suffer(AllDisksStalled)],
        |faults| faults.heartbeats_wait = true,
    );
}

#[test]
fn deadlines_below_the_round_trip_are_caught() {
    catches(
        "has dropped its clients",
        three,
        &[Suffer(AllLinksSlow)],
        |faults| faults.short_deadlines = true,
    );
}

#[test]
fn verdicts_of_a_leader_that_was_cut_off_are_caught() {
    catches("knows it as down", three, &[Suffer(CutOff)], |faults| {
        faults.judges_without_quorum = true
    });
}

#[test]
fn wills_that_a_short_partition_loses_are_caught() {
    catches(
        "about wills, first Lost",
        three,
        &[Suffer(ShortCut); 2],
        |faults| (faults.drops_ends, faults.ignores_symptoms) = (true, true),
    );
}

#[test]
fn a_second_member_for_a_repeated_message_is_caught() {
    catches(
        "to workers, first Duplicated",
        three,
        &[Procedure::PowerLoss; 4],
        |faults| faults.chooses_again = true,
    );
}

#[test]
fn skipping_a_missing_body_is_caught() {
    catches(
        "the backlog of session",
        spilling,
        &[Suffer(Damaged(Damage::LostBodies))],
        |faults| faults.skips_missing_bodies = true,
    );
}

#[test]
fn damage_that_is_not_repaired_is_caught() {
    catches(
        "is damaged",
        three,
        &[Suffer(Damaged(Damage::CutLog))],
        |faults| faults.ignores_damage = true,
    );
}

#[test]
fn repairing_two_nodes_at_once_is_caught() {
    catches(
        "after damage on two nodes",
        spilling,
        &[Suffer(TwoDamaged)],
        |faults| faults.repairs_unasked = true,
    );
}
