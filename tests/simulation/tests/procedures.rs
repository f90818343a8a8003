//! The procedures of the manual lose nothing and end in a complete cluster, in any order, under
//! load, from one to seven nodes.

use std::time::Duration;

use anyhow::Result;
use cluster::FaultInjection;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use simulator::Procedure::{self, *};
use simulator::{Options, for_seeds, for_seeds_up_to, is_caught, operate, run};

use crate::common::sound;

const MACHINES: usize = 7;

/// A cluster that begins as one node.
fn one_node(seed: u64) -> Options {
    Options {
        nodes: MACHINES,
        spare: MACHINES - 1,
        replace_after: Duration::from_secs(15),
        // A long interval keeps the first memberships in the logs that new replicas are sent.
        checkpoint_interval: Duration::from_secs(if seed % 2 == 1 { 600 } else { 10 }),
        ..sound(seed, 20_000)
    }
}

fn follow(options: &Options, procedures: &[Procedure], crashes: bool) -> Result<()> {
    run(options, |world| operate(world, procedures.to_vec(), crashes))
}

#[test]
fn random_procedures_with_crashes_lose_nothing() {
    for_seeds("random_procedures_with_crashes_lose_nothing", |seed| {
        let mut options = one_node(seed);
        // Every third cluster is founded by three nodes together.
        options.spare -= if seed % 3 == 0 { 2 } else { 0 };
        follow(&options, &Procedure::draw(seed, 6, MACHINES), true)
    });
}

/// Two consecutive seeds together apply every procedure.
fn every_procedure(seed: u64) -> Result<()> {
    let mut procedures = [&Procedure::REPAIRS[..], &[Grow(MACHINES), ScaleIn(3), ScaleIn(1)]].concat();
    procedures.shuffle(&mut SmallRng::seed_from_u64(seed.div_ceil(2)));
    let (first, second) = procedures.split_at(procedures.len() / 2);
    follow(&one_node(seed), if seed % 2 == 1 { first } else { second }, false)
}

#[test]
fn every_procedure_loses_nothing() {
    for_seeds("every_procedure_loses_nothing", every_procedure);
}

/// No checkpoint covers the shards' memberships if the seed is odd.
#[test]
fn one_of_two_volumes_is_restored_and_catches_up() {
    for_seeds("one_of_two_volumes_is_restored_and_catches_up", |seed| {
        follow(&one_node(seed), &[RestoreOne], false)
    });
}

/// `TryTenants` restarts the node while it is alone.
#[test]
fn older_volumes_are_noticed_in_a_cluster_that_grew_from_a_restarted_node() {
    for_seeds(
        "older_volumes_are_noticed_in_a_cluster_that_grew_from_a_restarted_node",
        |seed| follow(&one_node(seed), &[TryTenants, RestoreSmall], false),
    );
}

#[test]
fn clients_do_not_notice_that_the_cluster_grows_and_shrinks() {
    for_seeds_up_to(
        1,
        "clients_do_not_notice_that_the_cluster_grows_and_shrinks",
        |seed| follow(&one_node(seed), &[GrowInTurn(MACHINES), Drain, ScaleIn(3)], false),
    );
}

#[test]
fn a_read_that_fails_on_a_moving_replica_is_caught() {
    catches(
        "has noticed the change",
        &[GrowInTurn(MACHINES), ScaleIn(3)],
        |faults| faults.reads_only_here = true,
    );
}

/// Zone a has three of five nodes, or four of seven.
fn uneven_zones(seed: u64) -> Options {
    Options {
        nodes: if seed % 2 == 1 { 5 } else { 7 },
        spare: 0,
        zones: "abcaaab",
        pause: Duration::from_millis(300),
        ..one_node(seed)
    }
}

#[test]
fn the_cluster_survives_the_loss_of_each_zone() {
    for_seeds("the_cluster_survives_the_loss_of_each_zone", |seed| {
        follow(&uneven_zones(seed), &[ZoneOutages], false)
    });
}

#[test]
fn a_zone_with_most_votes_is_caught() {
    is_caught("has not survived", |seed| {
        let mut options = uneven_zones(seed);
        options.faults.fixes_voters = true;
        follow(&options, &[ZoneOutages], false)
    });
}

#[test]
fn machines_with_new_names_take_over_the_votes() {
    for_seeds_up_to(1, "machines_with_new_names_take_over_the_votes", |seed| {
        follow(
            &Options {
                nodes: 3,
                zones: "",
                ..uneven_zones(seed)
            },
            &[ReplaceMachines],
            false,
        )
    });
}

#[test]
fn a_vote_that_stays_with_a_replaced_machine_is_caught() {
    catches("has not survived", &[ReplaceMachines], |faults| {
        faults.fixes_voters = true
    });
}

fn catches(expected: &str, procedures: &[Procedure], disable: fn(&mut FaultInjection)) {
    is_caught(expected, |seed| {
        let mut options = one_node(seed);
        disable(&mut options.faults);
        follow(&options, procedures, false)
    });
}

/// The first node leads alone for long, gives replicas away, and gets them back.
const THERE_AND_BACK: [Procedure; 6] = [Grow(1), Grow(1), Grow(1), Grow(5), Drain, ScaleIn(3)];

#[test]
fn a_founder_gets_its_replicas_back_without_electing_itself() {
    for_seeds(
        "a_founder_gets_its_replicas_back_without_electing_itself",
        |seed| follow(&one_node(seed), &THERE_AND_BACK, false),
    );
}

/// Former leaders lose their replicas of a shard.
#[test]
fn asking_a_former_leader_for_ever_is_caught() {
    catches(
        "no packet came",
        &[Grow(2), MoveOne, MoveOne, Grow(MACHINES)],
        |faults| faults.keeps_stale_hints = true,
    );
}

#[test]
fn a_second_cluster_beside_the_first_is_caught() {
    catches("two clusters serve", &[ReplaceDisks], |faults| {
        faults.ignores_other_clusters = true
    });
}

#[test]
fn readiness_before_the_vote_is_caught() {
    catches("all nodes are ready", &[ReplaceDisks], |faults| {
        faults.ready_before_voting = true
    });
}

#[test]
fn giving_up_the_votes_of_an_absent_node_is_caught() {
    catches("the majority serves", &[LongAbsence], |faults| {
        faults.drops_absent_voters = true
    });
}

#[test]
fn forgetting_a_majority_is_caught() {
    catches("every shard has all its voters", &[ForgetTwo], |faults| {
        faults.forgets_unasked = true
    });
}

#[test]
fn trust_in_volumes_of_different_moments_is_caught() {
    catches("volumes of different moments", &[RestoreAll], |faults| {
        faults.trusts_older_volumes = true
    });
}

#[test]
fn a_lease_that_the_others_do_not_know_is_caught() {
    catches("knows it as down", &[ChangeLease], |faults| {
        faults.own_settings = true
    });
}

#[test]
fn tenants_on_some_nodes_only_are_caught() {
    catches(
        "without a tenant with Success",
        &[Grow(3), TryTenants],
        |faults| faults.own_settings = true,
    );
}
