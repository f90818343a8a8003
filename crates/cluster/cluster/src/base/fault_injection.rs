//! Fault injection for tests: each flag disables one safeguard, and a test has to notice that it is
//! missing.
//!
//! Only simulations set the flags: no option of the server does. They need debug assertions, so in a
//! release build every flag reads as a constant `false`.

/// Runs a statement if a flag is set: `fault!(faults, flag => statement);`. Flags are read only in
/// such lines, so a reader of the product can skip them.
#[doc(hidden)]
#[macro_export]
macro_rules! fault {
    ($faults:expr, $flag:ident => $broken:expr) => {
        if $faults.$flag() {
            $broken;
        }
    };
}
pub(crate) use fault;

/// Defines [`FaultInjection`] with a public field for each flag, and a method of the same name that
/// reads it.
macro_rules! flags {
    ($($(#[$doc:meta])+ $flag:ident,)+) => {
        /// The safeguards that a node runs without.
        #[doc(hidden)]
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct FaultInjection {
            $($(#[$doc])+ pub $flag: bool,)+
        }

        impl FaultInjection {
            $(
                $(#[$doc])+
                pub const fn $flag(self) -> bool {
                    cfg!(debug_assertions) && self.$flag
                }
            )+
        }
    };
}

flags! {
    /// Nothing is refused or slowed down for lack of room.
    ignores_room,
    /// A message that a shard has given back is acknowledged without a gap for its receivers.
    hides_gaps,
    /// The log keeps the size for the whole disk, whatever other files leave of it.
    keeps_log_surplus,
    /// SUBACK does not wait until the other nodes have applied the subscription's route.
    no_route_wait,
    /// A new holder of keyed routes answers without reading the existing ones.
    holds_without_filling,
    /// Replicas apply entries at a time of their own instead of the leader's timestamp.
    own_time,
    /// All replicas of a shard break an invariant in the same way.
    corrupts_shards,
    /// A connection that has lost its session may still change it.
    no_epochs,
    /// Entries and forwarded messages carry no sequence numbers, so repetitions are not recognized.
    no_numbers,
    /// A shard does not recognize an idempotency key from an earlier entry.
    forgets_keys,
    /// The newest proposal is logged first.
    newest_first,
    /// A session is taken over without closing its previous connection.
    no_kicks,
    /// A node that cannot be reached is assumed to lose its lease, although it may renew it.
    assumes_lease_ends,
    /// Each node routes its publishers' retained messages itself, in any order relative to the
    /// shard's leader.
    routes_retained_itself,
    /// Each node uses its own wall clock instead of the cluster's time.
    own_clocks,
    /// A node founds a group that it has no log of, even if its replica was removed earlier.
    founds_again,
    /// A single node does not sync a clean CONNECT that replaces a session or a will.
    syncs_no_clean_start,
    /// A checkpoint is written before the log entries that it refers to are synced.
    early_checkpoints,
    /// An entry that was sent to a leader has no timeout.
    waits_for_ever,
    /// The leadership of a shard is transferred only once, even if that fails.
    moves_once,
    /// A follower that has lost entries is not sent them again.
    no_reversion,
    /// The log is purged while a follower still needs it after a snapshot.
    keeps_no_log,
    /// A node ignores a cluster that has a member at its address.
    ignores_other_clusters,
    /// A node is ready when it has caught up, although it does not vote yet.
    ready_before_voting,
    /// The replicas of a node that is away are given up although no other node can take them.
    drops_absent_voters,
    /// A member is forgotten without asking whether the groups have a majority.
    forgets_unasked,
    /// An older copy of a volume votes before it has caught up.
    trusts_older_volumes,
    /// Each node goes by its own settings, and does not declare them.
    own_settings,
    /// The ends of connections are abandoned with the other proposals of a node that is cut off.
    drops_ends,
    /// A leader of the meta group counts the members' silence while it has no quorum itself.
    judges_without_quorum,
    /// Shards expect the messages of shared subscriptions in the order of their outbox.
    shares_in_order,
    /// A node without a replica keeps asking a node that neither leads nor knows the leader.
    keeps_stale_hints,
    /// A takeover drops the previous connection's messages that still wait for a commit.
    cuts_takeovers_short,
    /// The meta group's leader finds no node sick.
    ignores_symptoms,
    /// A replica votes although it has answered a heartbeat that openraft has not seen.
    breaks_promises,
    /// A node does not repair its damaged files.
    ignores_damage,
    /// A node sets its damaged files aside without asking whether the cluster can do without them.
    repairs_unasked,
    /// A queued message without a body is skipped.
    skips_missing_bodies,
    /// A repeated QoS 2 message of an outbox may go to another member of a shared subscription.
    chooses_again,
    /// The meta group's leader goes on leading although no renewal reaches it.
    leads_unheard,
    /// The meta group's leader grants leases after it has begun to transfer its leadership.
    grants_after_transfer,
    /// A leader does not finish a change of the voters that an earlier leader has begun.
    leaves_changes_joint,
    /// A restarted leader of a shard changes its voters by the placement in its last checkpoint.
    trusts_old_placement,
    /// A new leader does not tell the owners of its sessions to read their queues.
    leads_silently,
    /// A resumed session loses the subscriptions that the access rules deny.
    deletes_denied,
    /// A change of users, rules or bans returns before all nodes have applied it.
    skips_access_barrier,
    /// A resumed session forgets which retained messages it still has to get.
    forgets_retained,
    /// A client's own messages do not wait for its retained ones.
    overtakes_retained,
    /// No runner's fencing token is compared with that of another.
    no_fences,
    /// A cancellation does not hold for the repeats of its command.
    no_bars,
    /// A node goes on running integrations that publish here, although it has lost its lease.
    runs_without_lease,
    /// Republished messages are republished again.
    republishes_again,
    /// Deliveries fill a client's output, however slow its line is.
    ignores_lines,
    /// A partition's leader takes the messages that a member has returned for finished.
    forgets_loans,
    /// A QoS 2 message of a group that is finished already is given to a member again.
    transfers_twice,
    /// The disk budget takes from all streams, whatever their share.
    ignores_shares,
    /// A read of a stream skips its first message.
    skips_blocks,
    /// A QoS 0 message does not wait for its publisher's messages in the subscriber's queue.
    overtakes_queues,
    /// A message or will does not wait until other nodes have its client's QoS 0 messages.
    overtakes_lanes,
    /// Every CONNECT is proposed at once, however many are under way.
    admits_all,
    /// A waiting CONNECT is proposed although its client has closed the connection.
    admits_gone_clients,
    /// CONNECTs take effect in the order of their commits, even after a later connection.
    ignores_arrivals,
    /// A will gets no grace.
    skips_will_grace,
    /// The CONNECTs for all shards wait in one queue.
    one_connect_queue,
    /// The meta group's voters never change.
    fixes_voters,
    /// A read fails if this node's replica does not catch up, although the leader could answer it.
    reads_only_here,
    /// The CONNACK of a resumed session does not wait for its routes.
    resumes_at_once,
    /// A node closes its connections as soon as its lease lapses.
    closes_at_lapse,
    /// The meta group's leader goes on leading after it was too slow to grant a lease.
    leads_slowly,
    /// Every finished delivery is reported as delivered.
    forgets_outcomes,
    /// Messages are queued without their tracking, so they have no receipts.
    forgets_tracking,
    /// A message that an outbox sends again is queued again, also a receipt or a due timer.
    repeats_outboxes,
    /// A message for a lost shard holds up its whole outbox.
    blocks_outboxes,
    /// A message that overtakes others in its outbox does not tell its destinations so.
    hides_outbox_gaps,
    /// A new partition does not wait for the earlier messages of its keys.
    ignores_predecessors,
    /// A worker gets more messages than its group's `in_flight_max`.
    ignores_in_flight_max,
    /// Every due timer is also sent without its number, so no destination recognizes it.
    repeats_timers,
    /// Timers are due after half of their delay.
    halves_delays,
    /// Timers wait in one line, whatever their tenant.
    forgets_tenants,
    /// The batches of a webhook mix the messages of tenants.
    mixes_tenants,
    /// The messages that a connection has sent count as unsent once it has ended.
    forgets_sent,
    /// A timer does not replace or cancel the one with its key.
    ignores_timer_keys,
    /// No proposal waits for a round.
    no_rounds,
    /// Every proposal may wait for the next round of group commit, even an urgent one.
    all_wait,
    /// Rounds have their greatest length however low the load is. This must do no harm.
    eager_rounds,
    /// A busy leader reports a commit late even to the followers that wait for it.
    forgets_readers,
    /// A node that has restarted counts as sick because it did not answer meanwhile.
    blames_restarts,
    /// Delays from a saturated network link count against calls, proposals and nodes.
    blames_full_lines,
    /// Each call carries its large bodies itself.
    repeats_bodies,
    /// Every lock on retained topics is granted.
    grants_all_topic_locks,
    /// A locked batch of a publisher's messages is routed without waiting for the one before it.
    overtakes_batches,
    /// A new subscription gets a retained message while earlier values are still being routed.
    overtakes_routing,
    /// A connection that a fault ends does not acknowledge the messages behind the failed one.
    withholds_last_answers,
    /// Sessions age while the whole cluster is off, whatever their interval.
    counts_downtime,
}
