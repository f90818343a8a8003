//! Everything together. The seed picks the cluster, the features of the load, and a sequence of
//! procedures and sicknesses. Every promise must hold, and healthy nodes must serve in bounded
//! time.

use std::time::Duration;

use anyhow::Result;
use broker::config::AckLevel;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use simulator::Procedure::{self, ChangeFactor, Grow, PowerLoss, Suffer, Trouble};
use simulator::Sickness::{self, *};
use simulator::{
    Damage, Features, MachineSize, Options, QueueLimits, for_seeds, for_seeds_up_to, is_caught, operate, run,
};

use crate::common::{REPORT_PAUSE, sound};

/// Three nodes under a load without the features that take long. Each of those has broken variants
/// of its own, and runs with all others in [`everything`].
fn three(seed: u64) -> Options {
    Options {
        nodes: 3,
        replace_after: Duration::from_secs(15),
        verify_interval: Duration::from_secs(5),
        features: Features {
            rollout: false,
            group: false,
            picky: false,
            streams: false,
            limits: false,
            export: false,
            sources: false,
            mistake: false,
            commands: false,
            keys: false,
            slow_devices: false,
            gateway: false,
            // Patterns would let visits bypass a sick node even if a safeguard is missing.
            patterns: false,
            ..Features::ALL
        },
        ..sound(seed, 22_000)
    }
}

/// The nodes that found the cluster, by seed. The length is prime to the
/// periods of the features, so that every size meets every combination.
const FOUNDERS: [usize; 11] = [1, 3, 5, 1, 3, 7, 3, 1, 3, 5, 3];

/// The zones of the machines: none, even ones, and one that has most nodes.
const ZONES: [&str; 3] = ["", "abcabca", "abcaaab"];

/// The first machine has the smallest disk, so that all others have room for its data.
const SIZES: [MachineSize; 3] = [
    MachineSize {
        disk_mib: 48,
        memory_mib: 256,
    },
    MachineSize {
        disk_mib: 64,
        memory_mib: 96,
    },
    MachineSize {
        disk_mib: 160,
        memory_mib: 128,
    },
];

pub(crate) fn everything(seed: u64) -> Result<()> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0xe7e1);
    let founders = FOUNDERS[seed as usize % FOUNDERS.len()];
    let machines = (founders + 2 * random.random_range(0..2)).clamp(3, 7);
    let mut options = Options {
        nodes: machines,
        spare: machines - founders,
        zones: ZONES[seed as usize / 2 % ZONES.len()],
        checkpoint_interval: Duration::from_secs([2, 10, 600][random.random_range(0..3)]),
        features: Features {
            workers: random.random_bool(0.6),
            wills: random.random_bool(0.6),
            backlog: random.random_bool(0.6),
            visits: random.random_bool(0.6),
            twins: random.random_bool(0.6),
            expiry: random.random_bool(0.6),
            rollout: !seed.is_multiple_of(3),
            group: !seed.is_multiple_of(4),
            picky: seed % 3 != 1,
            streams: !seed.is_multiple_of(4) && seed % 5 != 3,
            limits: seed % 6 != 2,
            export: !seed.is_multiple_of(4) && seed % 7 != 5,
            sources: !seed.is_multiple_of(5) && seed % 9 != 3,
            order: !seed.is_multiple_of(7),
            mistake: seed % 3 != 2,
            owners: seed % 4 != 3,
            patterns: !seed.is_multiple_of(5),
            commands: seed % 7 != 4,
            keys: seed % 9 != 5,
            slow_devices: seed % 5 != 4,
            gateway: seed % 6 != 5,
            // With more machines, the operator's procedures would be refused for lack of room.
            flood: machines == 3 && seed % 5 != 1,
            tenants: seed % 11 < 6,
        },
        sizes: &SIZES,
        wipe_interval: Duration::from_secs([3600, 7, 20, 7][seed as usize % 4]),
        line_mbit: [None, Some(10), Some(100), None, Some(20)][seed as usize % 5],
        // A quiet cluster has faults of its own: nothing repeats a lost wake-up.
        pause: Duration::from_millis([40, 150, 150, 600, 600][random.random_range(0..5)]),
        ..three(seed)
    };
    options.prefers_connected = !seed.is_multiple_of(8);
    // Half of the seeds, including the first with three and with five nodes.
    options.faults.eager_rounds = matches!(seed % 13, 1 | 2 | 8..);
    let (mut procedures, crashes) = (Procedure::draw_with_sickness(seed, 2, machines), random.random());
    if options.features.sources && seed % 3 == 1 {
        procedures.push(Suffer([CutOff, Frozen][seed as usize % 2]));
    }
    options.queues = draw_limits(options.features, &mut random);
    run(&options, |world| operate(world, procedures, crashes))
}

/// Limits that only the groups of `Features::limits` exceed. The other loads must lose nothing.
fn draw_limits(with: Features, random: &mut SmallRng) -> QueueLimits {
    let has_other_groups =
        with.workers || with.group || with.picky || with.streams || with.export || with.sources;
    QueueLimits {
        messages_max: random
            .random_bool(0.5)
            .then(|| random.random_range(20_000..50_000)),
        // These two loads may need more than a share of such a budget.
        disk_bytes_max: (!with.streams && !with.picky).then(|| random.random_range(2 << 20..3 << 20)),
        // A group whose workers are cut off would refuse messages at the ceiling.
        drops_new: !has_other_groups && random.random_bool(0.7),
    }
}

/// The three seeds found clusters of three, five and one node.
#[test]
fn everything_together_keeps_every_promise() {
    for_seeds_up_to(3, "everything_together_keeps_every_promise", everything);
}

fn follow(options: &Options, procedures: &[Procedure]) -> Result<()> {
    run(options, |world| operate(world, procedures.to_vec(), false))
}

/// Frequent checkpoints, which soon move the bodies of the backlog to segments.
fn spilling(seed: u64) -> Options {
    Options {
        checkpoint_interval: Duration::from_millis(200),
        ..three(seed)
    }
}

/// Three nodes with persistent sessions and retained messages only.
fn plain(seed: u64) -> Options {
    Options {
        features: Features::default(),
        ..three(seed)
    }
}

/// The backlog begins in the state store of layout 2, and ends in segments on a new disk.
#[test]
fn power_failures_during_the_migration_lose_nothing() {
    for_seeds("power_failures_during_the_migration_lose_nothing", |seed| {
        let mut options = spilling(seed);
        options.features = Features {
            backlog: true,
            ..Features::default()
        };
        follow(&options, &[Procedure::Upgrade, Suffer(Damaged(Damage::CutLog))])
    });
}

/// Two consecutive seeds together have every sickness.
#[test]
fn the_others_serve_beside_each_kind_of_sick_node() {
    for_seeds("the_others_serve_beside_each_kind_of_sick_node", |seed| {
        let mut half = Sickness::ALL.into_iter().skip(seed as usize % 2).step_by(2);
        half.try_for_each(|sickness| {
            let mut options = match sickness {
                Damaged(Damage::LostBodies) | TwoDamaged => spilling(seed),
                _ => three(seed),
            };
            options.features.patterns = true;
            options.faults.eager_rounds = seed % 4 >= 2;
            follow(&options, &[Suffer(sickness)])
        })
    });
}

/// Two of the five nodes have no replica of a given shard.
#[test]
fn rounds_survive_partitions_and_crashes() {
    for_seeds_up_to(1, "rounds_survive_partitions_and_crashes", |seed| {
        let mut options = plain(seed);
        options.nodes = 5;
        options.features.group = true;
        options.features.order = true;
        options.faults.eager_rounds = true;
        options.pause = REPORT_PAUSE;
        follow(&options, &[Suffer(CutOff), PowerLoss])
    });
}

fn catches(expected: &str, options: fn(u64) -> Options, procedures: &[Procedure], disable: fn(&mut Options)) {
    is_caught(expected, |seed| {
        let mut options = options(seed);
        disable(&mut options);
        follow(&options, procedures)
    });
}

#[test]
fn keyed_routes_that_a_power_failure_loses_are_caught() {
    let patterns = |seed| {
        let mut options = plain(seed);
        options.features.patterns = true;
        options
    };
    catches("has no keyed route", patterns, &[PowerLoss], |options| {
        options.faults.holds_without_filling = true
    });
}

fn slow_devices(seed: u64) -> Options {
    let mut options = plain(seed);
    options.features.slow_devices = true;
    options
}

#[test]
fn replies_behind_the_queue_of_a_slow_line_are_caught() {
    catches("a reply has waited behind", slow_devices, &[], |options| {
        options.faults.ignores_lines = true
    });
}

#[test]
fn a_window_that_overruns_a_small_device_is_caught() {
    catches("makes no progress", slow_devices, &[], |options| {
        options.in_flight_min = Some(1024)
    });
}

#[test]
fn batches_of_a_gateway_that_overtake_each_other_are_caught() {
    let gateway = |seed| {
        let mut options = plain(seed);
        options.features.gateway = true;
        options
    };
    catches("has overtaken", gateway, &[Trouble], |options| {
        options.faults.overtakes_batches = true
    });
}

fn commands(seed: u64) -> Options {
    let mut options = plain(seed);
    options.features.commands = true;
    options
}

#[test]
fn reporting_every_command_as_delivered_is_caught() {
    catches("has a wrong outcome", commands, &[], |options| {
        options.faults.forgets_outcomes = true
    });
}

#[test]
fn commands_without_receipts_are_caught() {
    catches("has no outcome", commands, &[], |options| {
        options.faults.forgets_tracking = true
    });
}

#[test]
fn a_second_outcome_is_caught() {
    catches(
        "has a receipt after its outcome",
        commands,
        &[PowerLoss; 4],
        |options| {
            options.faults.repeats_outboxes = true;
            // The power has to fail while a receipt is under way, so commands must be frequent.
            options.pause = Duration::from_millis(4);
        },
    );
}

#[test]
fn cancelling_a_command_that_was_sent_is_caught() {
    catches("has got the cancelled command", commands, &[], |options| {
        options.faults.forgets_sent = true
    });
}

fn keys(seed: u64) -> Options {
    let mut options = plain(seed);
    options.features.keys = true;
    options
}

#[test]
fn commands_with_keys_run_once_through_freezes_and_cuts() {
    for_seeds("commands_with_keys_run_once_through_freezes_and_cuts", |seed| {
        follow(&keys(seed), &[Suffer(Frozen), Suffer(CutOff), PowerLoss])
    });
}

#[test]
fn a_forgotten_key_is_caught() {
    catches("has run twice", keys, &[], |options| {
        options.faults.forgets_keys = true
    });
}

#[test]
fn a_loop_of_republished_messages_is_caught() {
    catches("republished in a loop", plain, &[], |options| {
        options.features.export = true;
        options.faults.republishes_again = true;
    });
}

fn sources(seed: u64) -> Options {
    let mut options = plain(seed);
    options.features.sources = true;
    options
}

#[test]
fn sources_keep_their_promises_through_freezes_and_cuts() {
    for_seeds("sources_keep_their_promises_through_freezes_and_cuts", |seed| {
        follow(&sources(seed), &[Suffer(Frozen), Suffer(CutOff), Suffer(Dead)])
    });
}

#[test]
fn an_old_runner_that_overwrites_newer_values_is_caught() {
    catches("is outdated", sources, &[Suffer(Frozen); 3], |options| {
        options.faults.no_fences = true
    });
}

#[test]
fn a_consumer_without_a_lease_that_keeps_partitions_is_caught() {
    catches("makes progress", sources, &[Suffer(CutOff); 3], |options| {
        options.faults.runs_without_lease = true
    });
}

#[test]
fn a_cancelled_order_that_arrives_as_its_repeat_is_caught() {
    catches("has several outcomes", sources, &[PowerLoss; 3], |options| {
        options.faults.no_bars = true
    });
}

#[test]
fn a_timer_that_fires_twice_is_caught() {
    catches("has fired twice", commands, &[], |options| {
        options.faults.repeats_timers = true
    });
}

#[test]
fn an_early_timer_is_caught() {
    catches("has fired early", commands, &[], |options| {
        options.faults.halves_delays = true
    });
}

#[test]
fn a_cancelled_timer_that_fires_is_caught() {
    catches("was cancelled or replaced", commands, &[], |options| {
        options.faults.ignores_timer_keys = true
    });
}

fn tenants(seed: u64) -> Options {
    let mut options = plain(seed);
    options.features.tenants = true;
    options
}

#[test]
fn a_tenant_that_waits_behind_a_greedy_one_is_caught() {
    catches("the modest tenant has waited", tenants, &[], |options| {
        options.faults.forgets_tenants = true
    });
}

#[test]
fn logins_that_take_no_turns_are_caught() {
    catches("the modest tenant's logins wait", tenants, &[], |options| {
        options.mixes_logins = true
    });
}

#[test]
fn a_tenant_that_waits_for_the_slow_target_of_another_is_caught() {
    catches("wait for the slow target", tenants, &[], |options| {
        options.faults.mixes_tenants = true
    });
}

#[test]
fn a_tenant_beyond_its_quota_is_caught() {
    catches("the greedy tenant stores", tenants, &[], |options| {
        options.forgets_quota = true
    });
}

#[test]
fn a_deleted_tenant_that_comes_back_is_caught() {
    catches("the deleted tenant has kept", tenants, &[], |options| {
        options.forgets_suspension = true
    });
}

#[test]
fn waiting_for_a_stalled_disk_is_caught() {
    catches("does not serve", three, &[Suffer(StalledDisk)], |options| {
        options.faults.ignores_symptoms = true
    });
}

#[test]
fn waiting_across_a_broken_link_is_caught() {
    catches("does not serve", three, &[Suffer(PartialLink)], |options| {
        options.faults.ignores_symptoms = true
    });
}

/// The election of a meta group leader takes longer than a lease, and a node without a lease must
/// not serve. So if that leader dies, healthy nodes may drop their clients, but have to return.
#[test]
fn elections_succeed_over_slow_links() {
    for_seeds("elections_succeed_over_slow_links", |seed| {
        follow(&three(seed), &[Suffer(DeadBesideSlowLinks)])
    });
}

#[test]
fn verdicts_of_a_leader_that_was_cut_off_are_caught() {
    catches("knows it as down", three, &[Suffer(CutOff)], |options| {
        options.faults.judges_without_quorum = true
    });
}

#[test]
fn wills_that_a_short_partition_loses_are_caught() {
    catches(
        "about wills, first Lost",
        three,
        &[Suffer(ShortCut); 2],
        |options| (options.faults.drops_ends, options.faults.ignores_symptoms) = (true, true),
    );
}

#[test]
fn a_will_of_a_device_that_returned_in_its_grace_is_caught() {
    catches("about wills, first Invented", plain, &[], |options| {
        (options.features.wills, options.faults.skips_will_grace) = (true, true)
    });
}

#[test]
fn wills_with_a_grace_are_published_once_through_power_failures() {
    for_seeds(
        "wills_with_a_grace_are_published_once_through_power_failures",
        |seed| {
            let mut options = plain(seed);
            options.features.wills = true;
            follow(&options, &[PowerLoss, Suffer(ShortCut), PowerLoss])
        },
    );
}

#[test]
fn a_second_member_for_a_repeated_message_is_caught() {
    catches(
        "to workers, first Duplicated",
        three,
        &[PowerLoss; 4],
        |options| (options.prefers_connected, options.faults.chooses_again) = (false, true),
    );
}

#[test]
fn skipping_a_missing_body_is_caught() {
    catches(
        "the backlog of session",
        spilling,
        &[Suffer(Damaged(Damage::LostBodies))],
        |options| options.faults.skips_missing_bodies = true,
    );
}

#[test]
fn forgetting_the_rest_of_the_retained_messages_is_caught() {
    catches("the rollout lacks", plain, &[], |options| {
        (options.features.rollout, options.faults.forgets_retained) = (true, true)
    });
}

#[test]
fn a_marker_that_overtakes_retained_messages_is_caught() {
    catches("at its marker", plain, &[], |options| {
        options.features.rollout = true;
        options.faults.overtakes_retained = true;
    });
}

#[test]
fn deleting_a_denied_subscription_is_caught() {
    catches("wrong rules have cost a subscription", plain, &[], |options| {
        (options.features.mistake, options.faults.deletes_denied) = (true, true)
    });
}

fn owners(seed: u64) -> Options {
    let mut options = plain(seed);
    options.features.owners = true;
    options
}

#[test]
fn nothing_passes_after_a_removal_through_freezes_and_cuts() {
    for_seeds(
        "nothing_passes_after_a_removal_through_freezes_and_cuts",
        |seed| {
            follow(
                &owners(seed),
                &[Suffer(Frozen), Suffer(CutOff), Suffer(PartialLink)],
            )
        },
    );
}

#[test]
fn a_removal_that_returns_before_all_nodes_know_it_is_caught() {
    catches(
        "has passed after the removal",
        owners,
        &[Suffer(SlowLinks); 2],
        |options| options.faults.skips_access_barrier = true,
    );
}

#[test]
fn damage_that_is_not_repaired_is_caught() {
    catches(
        "is damaged",
        three,
        &[Suffer(Damaged(Damage::CutLog))],
        |options| options.faults.ignores_damage = true,
    );
}

#[test]
fn repairing_two_nodes_at_once_is_caught() {
    catches(
        "after damage on two nodes",
        spilling,
        &[Suffer(TwoDamaged)],
        |options| options.faults.repairs_unasked = true,
    );
}

#[test]
fn a_leader_that_nobody_can_call_is_caught() {
    catches(
        "has dropped its clients",
        plain,
        &[Suffer(Firewalled)],
        |options| options.faults.leads_unheard = true,
    );
}

#[test]
fn a_leader_that_nobody_has_ever_called_is_caught() {
    catches(
        "the others serve",
        plain,
        &[Suffer(FirewalledAtStart)],
        |options| options.faults.leads_unheard = true,
    );
}

#[test]
fn an_acknowledgement_before_the_sync_is_caught() {
    catches("Lost(Arrival", plain, &[PowerLoss; 3], |options| {
        options.ack = AckLevel::Quorum
    });
}

/// Nodes find their data damaged and refuse to start.
#[test]
fn disks_that_ignore_syncs_are_caught() {
    catches("did not start", plain, &[PowerLoss], |options| {
        options.forgetful_disks = true
    });
}

#[test]
fn missing_deduplication_is_caught() {
    catches("Duplicated(Arrival", plain, &[Trouble; 2], |options| {
        options.faults.no_numbers = true
    });
}

#[test]
fn reordered_proposals_are_caught() {
    catches("Reordered(Arrival", plain, &[ChangeFactor], |options| {
        options.faults.newest_first = true
    });
}

#[test]
fn replicas_that_use_their_own_time_are_caught() {
    catches("differ", plain, &[], |options| options.faults.own_time = true);
}

#[test]
fn a_fault_that_all_replicas_share_is_caught() {
    catches("breaks an invariant of shard", plain, &[], |options| {
        options.faults.corrupts_shards = true
    });
}

#[test]
fn a_node_that_ignores_takeovers_is_caught() {
    catches("has taken over", three, &[], |options| options.deaf = true);
}

#[test]
fn nodes_that_use_their_own_clocks_are_caught() {
    catches("ended early", plain, &[Suffer(WrongClock); 3], |options| {
        (options.features.expiry, options.faults.own_clocks) = (true, true)
    });
}

#[test]
fn voters_from_an_old_placement_are_caught() {
    catches(
        "has given up a voter",
        plain,
        &[Grow(2), Grow(3), PowerLoss, PowerLoss],
        |options| (options.spare, options.shards, options.faults.trusts_old_placement) = (2, 16, true),
    );
}
