//! The life of a node as a state machine: an event and the time go in, and actions come out. It
//! alone decides whether the node serves clients. `docs/internals/cluster.md` has a diagram.

#[cfg(test)]
mod tests;

use cluster_proto::LogIndex;
use tokio::time::Instant;

use crate::base::times::{LONE_PAUSE_MAX, PAUSE_MAX};

/// The node's relation to its cluster and its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// This incarnation has not joined the cluster.
    Joining,
    /// The node is a member, and waits for a lease.
    Waiting,
    /// The node holds a lease, but may lack routes and data.
    CatchingUp,
    Serving,
    /// The lease has lapsed, so nothing is read from clients or written to them. They stay
    /// connected, because closing them brings wills and a reconnect storm.
    Paused,
    /// This incarnation serves no more. The next one begins when the node is healthy.
    Sick,
    /// The node has left its cluster for good.
    Left,
}

impl Phase {
    pub(crate) fn has_clients(self) -> bool {
        matches!(self, Self::Serving | Self::Paused)
    }
}

/// Whether the cluster has other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClusterSize {
    /// The only member needs no lease, and announces no routes.
    Alone,
    /// The node was alone until recently, and the meta group lacks routes to its shards.
    Growing,
    Several,
}

/// The state of the data directory, as other nodes have shown it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataState {
    Current,
    /// The directory was restored from an older copy. A catch-up makes it current.
    OlderCopy,
    /// Another node contradicts it. This node must not serve, whatever its cluster grants.
    Contradicted,
}

/// The meta group leader's answer to a renewal.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaseAnswer {
    /// A lease, and the meta group's commit index.
    Granted {
        until: Instant,
        meta_index: LogIndex,
    },
    /// The cluster does not know this incarnation, or declares it down.
    Refused,
    Sick,
}

/// One attempt to catch up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CatchUp {
    /// Breaks of the lease before the attempt. A further one voids it: other nodes may have stopped
    /// waiting for this one.
    pub(crate) breaks: u64,
    /// The node has to apply the meta group's log up to this index.
    pub(crate) meta_index: LogIndex,
}

/// An input of [`Life`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum LifeEvent {
    Joined,
    Answered(LeaseAnswer),
    /// An attempt has succeeded, and the meta group's log is applied up to this index.
    CaughtUp(CatchUp, LogIndex),
    /// The node has started all groups by itself, so it has nothing to catch up with.
    StartedAlone,
    /// Another node counts on this one to apply the meta group's log this far before it serves.
    Promised(LogIndex),
    /// The state of the peers, reported regularly while the node has no lease.
    PeersSeen {
        is_cut_off: bool,
        others_serve: bool,
    },
    DataChecked(DataState),
    DeclaredDown,
    Retired,
    BecameAlone,
    GotPeers,
    /// The meta group has all routes to this node's shards.
    RoutesAnnounced,
}

/// An output of [`Life`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LifeAction {
    Log {
        from: Phase,
        to: Phase,
        cause: &'static str,
    },
    CatchUp(CatchUp),
    /// Record that the data directory is current.
    TrustData,
    /// Begin or continue the work that needs a lease.
    Serve,
    /// Close all connections, and abandon their proposals.
    Fence,
    AnnounceRoutes,
    StopAnnouncing,
    Next(RenewalStep),
}

/// Work for the task that renews the lease, before its next renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RenewalStep {
    Join,
    BeginIncarnation,
    /// Renew at once. The leader declares this node down when it hears that it has stopped serving.
    ReportSickness,
}

/// The state machine.
#[derive(Debug)]
pub(super) struct Life {
    pub(super) phase: Phase,
    pub(super) size: ClusterSize,
    /// This process has joined the cluster at least once.
    pub(super) has_ever_joined: bool,
    data: DataState,
    granted_until: Instant,
    breaks: u64,
    promised: LogIndex,
    /// The time of the last event.
    now: Instant,
    phase_since: Instant,
    /// The start of the period in which other nodes have served beside this paused one.
    lone_since: Instant,
    actions: Vec<LifeAction>,
}

impl Life {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            phase: Phase::Joining,
            size: ClusterSize::Several,
            has_ever_joined: false,
            data: DataState::Current,
            granted_until: now,
            breaks: 0,
            promised: LogIndex(0),
            now,
            phase_since: now,
            lone_since: now,
            actions: Vec::new(),
        }
    }

    /// The time from which the node may acknowledge nothing. Returns `None` if it needs no lease.
    pub(super) fn lease_end(&self) -> Option<Instant> {
        match (self.data, self.size) {
            (DataState::Contradicted, _) => Some(self.granted_until.min(self.now)),
            (_, ClusterSize::Alone) => None,
            _ => Some(self.granted_until),
        }
    }

    fn has_lease(&self) -> bool {
        self.lease_end().is_none_or(|end| self.now < end)
    }

    /// Takes an event. The caller carries out the actions in their order.
    pub(super) fn handle(&mut self, event: LifeEvent, now: Instant) -> Vec<LifeAction> {
        debug_assert!(now >= self.now, "events are in the order of their times");
        self.now = now;
        if self.phase != Phase::Left {
            // The lease may have lapsed since the last event, and this one may change it again.
            self.follow_lease();
            self.apply(event);
            self.follow_lease();
        }
        match self.phase {
            Phase::CatchingUp | Phase::Serving => debug_assert!(self.has_lease()),
            Phase::Joining | Phase::Sick | Phase::Left => debug_assert!(self.granted_until <= now),
            Phase::Paused => debug_assert!(!self.has_lease() && self.data != DataState::Contradicted),
            Phase::Waiting => {}
        }
        std::mem::take(&mut self.actions)
    }

    fn apply(&mut self, event: LifeEvent) {
        match event {
            LifeEvent::Joined if self.phase == Phase::Joining => {
                self.has_ever_joined = true;
                self.enter(Phase::Waiting, "the cluster has admitted this node");
            }
            LifeEvent::Answered(answer) => self.on_answer(answer),
            LifeEvent::CaughtUp(attempt, applied) if attempt.breaks == self.breaks => {
                self.actions.push(LifeAction::TrustData);
                if self.phase == Phase::CatchingUp && applied >= self.promised {
                    self.enter(Phase::Serving, "this node has caught up");
                }
            }
            LifeEvent::StartedAlone if self.phase == Phase::Waiting && self.lease_end().is_none() => {
                self.enter(Phase::Serving, "this node is the only member");
            }
            LifeEvent::Promised(index) => self.promised = self.promised.max(index),
            LifeEvent::PeersSeen {
                is_cut_off,
                others_serve,
            } if self.phase == Phase::Paused => {
                self.limit_pause(is_cut_off, others_serve);
            }
            LifeEvent::DataChecked(data) => self.data = data,
            LifeEvent::DeclaredDown if self.phase == Phase::Joining => {
                self.actions.push(LifeAction::Next(RenewalStep::BeginIncarnation));
            }
            LifeEvent::DeclaredDown => self.end_incarnation("this node was declared down"),
            LifeEvent::Retired => self.enter(Phase::Left, "this node has left the cluster"),
            LifeEvent::BecameAlone if self.size != ClusterSize::Alone => {
                self.size = ClusterSize::Alone;
                self.actions.push(LifeAction::StopAnnouncing);
            }
            LifeEvent::GotPeers if self.size == ClusterSize::Alone => {
                self.size = ClusterSize::Growing;
                self.actions.push(LifeAction::AnnounceRoutes);
            }
            LifeEvent::RoutesAnnounced if self.size == ClusterSize::Growing => {
                self.size = ClusterSize::Several
            }
            // The event is repeated, or comes too late.
            _ => {}
        }
    }

    fn on_answer(&mut self, answer: LeaseAnswer) {
        match (self.phase, answer) {
            (Phase::Sick, LeaseAnswer::Sick) => {}
            (Phase::Sick, _) => self.end_incarnation("this node has recovered"),
            (_, LeaseAnswer::Sick) => {
                self.enter(Phase::Sick, "this node is sick");
                self.actions.push(LifeAction::Next(RenewalStep::ReportSickness));
            }
            // An earlier process may have used this incarnation. Shards would take the entries of
            // this one for repetitions.
            (Phase::Joining, LeaseAnswer::Granted { .. }) => {
                self.end_incarnation("the incarnation is in use: the data directory may be an older copy");
            }
            (_, LeaseAnswer::Granted { until, meta_index }) => self.on_grant(until, meta_index),
            (phase, LeaseAnswer::Refused) => {
                // A node that serves keeps the rest of its lease: the others wait for that.
                if matches!(phase, Phase::CatchingUp | Phase::Paused) {
                    self.enter(Phase::Waiting, "this node was declared down");
                }
                self.actions.push(LifeAction::Next(RenewalStep::Join));
            }
        }
    }

    fn on_grant(&mut self, until: Instant, meta_index: LogIndex) {
        self.granted_until = self.granted_until.max(until);
        if !self.has_lease() {
            return;
        }
        if self.phase == Phase::Waiting {
            self.enter(Phase::CatchingUp, "lease granted");
        }
        if self.phase == Phase::CatchingUp || self.data == DataState::OlderCopy {
            let breaks = self.breaks;
            self.actions
                .push(LifeAction::CatchUp(CatchUp { breaks, meta_index }));
        }
    }

    /// Makes the phase agree with the lease.
    fn follow_lease(&mut self) {
        const UNANSWERED: &str = "no answer from a meta group leader with a quorum";
        match self.phase {
            Phase::CatchingUp | Phase::Serving | Phase::Paused if self.data == DataState::Contradicted => {
                self.enter(
                    Phase::Waiting,
                    "another node contradicts this node's data directory",
                );
            }
            Phase::CatchingUp if !self.has_lease() => self.enter(Phase::Waiting, UNANSWERED),
            Phase::Serving if !self.has_lease() => self.enter(Phase::Paused, UNANSWERED),
            // No catch-up is needed. Other nodes wait for this one in every change of routes and in
            // every takeover until it is declared down, and then it gets no further lease.
            Phase::Paused if self.has_lease() => self.enter(Phase::Serving, "lease granted"),
            _ => {}
        }
    }

    /// Ends a pause if the clients are better off elsewhere.
    fn limit_pause(&mut self, is_cut_off: bool, others_serve: bool) {
        if !others_serve {
            self.lone_since = self.now;
        }
        if is_cut_off {
            self.enter(Phase::Waiting, "lease expired: no majority answers this node");
        } else if self.now >= self.lone_since + LONE_PAUSE_MAX {
            self.enter(
                Phase::Waiting,
                "lease expired: other nodes serve, but this one gets no lease",
            );
        } else if self.now >= self.phase_since + PAUSE_MAX {
            self.enter(
                Phase::Waiting,
                "lease expired: no answer from a meta group leader with a quorum",
            );
        }
    }

    fn end_incarnation(&mut self, cause: &'static str) {
        self.enter(Phase::Joining, cause);
        self.actions.push(LifeAction::Next(RenewalStep::BeginIncarnation));
    }

    /// The only place that changes the phase.
    fn enter(&mut self, to: Phase, cause: &'static str) {
        let from = std::mem::replace(&mut self.phase, to);
        self.phase_since = self.now;
        self.lone_since = self.now;
        self.actions.push(LifeAction::Log { from, to, cause });
        if from.has_clients() && !to.has_clients() {
            self.actions.push(LifeAction::Fence);
        }
        match to {
            Phase::CatchingUp => {}
            Phase::Serving => self.actions.push(LifeAction::Serve),
            Phase::Waiting | Phase::Paused => self.breaks += 1,
            Phase::Joining | Phase::Sick | Phase::Left => {
                self.breaks += 1;
                self.granted_until = self.granted_until.min(self.now);
            }
        }
    }
}
