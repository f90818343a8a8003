//! Examples of a node's life, and random lives that an independent observer judges.

use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::{Config, TestError, TestRunner};

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(3);

/// Changes the events that the state machine gets. The observer sees the true ones.
type Distortion = fn(LifeEvent, &Life) -> LifeEvent;

/// A node, and the facts that follow from its events and actions alone.
struct ObservedNode {
    life: Life,
    distort: Distortion,
    now: Instant,
    /// The end of the last lease that this incarnation got after it joined.
    granted_until: Instant,
    has_joined: bool,
    is_sick: bool,
    is_alone: bool,
    is_contradicted: bool,
    has_left: bool,
    has_clients: bool,
    paused_since: Option<Instant>,
    promised: LogIndex,
    attempts: Vec<CatchUp>,
    /// The attempts before this one began before the lease was last broken.
    first_valid_attempt: usize,
}

impl ObservedNode {
    fn new(distort: Distortion) -> Self {
        let now = Instant::now();
        Self {
            life: Life::new(now),
            distort,
            now,
            granted_until: now,
            has_joined: false,
            is_sick: false,
            is_alone: false,
            is_contradicted: false,
            has_left: false,
            has_clients: false,
            paused_since: None,
            promised: LogIndex(0),
            attempts: Vec::new(),
            first_valid_attempt: 0,
        }
    }

    fn serving() -> Self {
        let mut node = Self::new(|event, _| event);
        node.heal();
        node
    }

    fn may_serve(&self) -> bool {
        let has_lease = self.is_alone || self.now < self.granted_until;
        has_lease && self.has_joined && !self.is_sick && !self.is_contradicted && !self.has_left
    }

    fn note_break(&mut self) {
        if self.may_serve() {
            self.paused_since = None;
        } else {
            self.first_valid_attempt = self.attempts.len();
            self.paused_since.get_or_insert(self.now);
        }
    }

    fn note_event(&mut self, event: LifeEvent) {
        match event {
            LifeEvent::Joined => self.has_joined = true,
            LifeEvent::Answered(LeaseAnswer::Granted { until, .. }) if self.has_joined => {
                self.granted_until = self.granted_until.max(until);
            }
            LifeEvent::Answered(LeaseAnswer::Sick) => self.is_sick = true,
            LifeEvent::Answered(LeaseAnswer::Refused) => self.first_valid_attempt = self.attempts.len(),
            LifeEvent::Promised(index) => self.promised = self.promised.max(index),
            LifeEvent::DataChecked(data) => self.is_contradicted = data == DataState::Contradicted,
            LifeEvent::DeclaredDown => self.has_joined = false,
            LifeEvent::Retired => self.has_left = true,
            LifeEvent::BecameAlone => self.is_alone = true,
            LifeEvent::GotPeers => self.is_alone = false,
            _ => {}
        }
    }

    fn note_action(&mut self, action: LifeAction, event: LifeEvent) -> Result<(), TestCaseError> {
        match action {
            LifeAction::Serve if !self.has_clients => {
                self.has_clients = true;
                if let LifeEvent::CaughtUp(attempt, applied) = event {
                    let valid = &self.attempts[self.first_valid_attempt..];
                    prop_assert!(valid.contains(&attempt), "it serves after a void catch-up");
                    prop_assert!(applied >= self.promised, "it breaks a promise");
                } else {
                    prop_assert!(matches!(event, LifeEvent::StartedAlone) && self.is_alone);
                }
            }
            LifeAction::Fence => prop_assert!(std::mem::take(&mut self.has_clients)),
            LifeAction::CatchUp(attempt) => self.attempts.push(attempt),
            LifeAction::Next(RenewalStep::BeginIncarnation) => {
                prop_assert!(!self.has_clients);
                self.has_joined = false;
                self.is_sick = false;
                self.granted_until = self.now;
            }
            _ => {}
        }
        Ok(())
    }

    fn try_handle(&mut self, event: LifeEvent) -> Result<Vec<LifeAction>, TestCaseError> {
        self.note_break();
        self.note_event(event);
        let mut logged = self.life.phase;
        let actions = self.life.handle((self.distort)(event, &self.life), self.now);
        for action in &actions {
            self.note_action(*action, event)?;
            if let LifeAction::Log { from, to, .. } = *action {
                prop_assert_eq!(std::mem::replace(&mut logged, to), from);
            }
        }
        self.note_break();
        let phase = self.life.phase;
        prop_assert_eq!(phase, logged);
        prop_assert_eq!(phase.has_clients(), self.has_clients);
        prop_assert!(
            phase != Phase::Serving || self.may_serve(),
            "it serves without permission"
        );
        prop_assert!(
            phase != Phase::Paused || !self.may_serve(),
            "it pauses without a reason"
        );
        if let (Phase::Paused, LifeEvent::PeersSeen { .. }, Some(since)) = (phase, event, self.paused_since) {
            prop_assert!(self.now < since + PAUSE_MAX, "it pauses for too long");
        }
        Ok(actions)
    }

    /// Returns the actions without the log lines.
    fn handle(&mut self, event: LifeEvent) -> Vec<LifeAction> {
        let mut actions = self.try_handle(event).unwrap();
        actions.retain(|action| !matches!(action, LifeAction::Log { .. }));
        actions
    }

    /// The grant of a lease that was requested some time ago.
    fn grant(&self, delay: Duration) -> LifeEvent {
        let until = self.now + LEASE - delay;
        LifeEvent::Answered(LeaseAnswer::Granted {
            until,
            meta_index: LogIndex(0),
        })
    }

    /// Behaves as a healthy cluster, for two renewals.
    fn heal(&mut self) {
        self.handle(LifeEvent::DataChecked(DataState::Current));
        for _ in 0..2 {
            self.handle(LifeEvent::Joined);
            if let Some(LifeAction::CatchUp(attempt)) = self.handle(self.grant(Duration::ZERO)).pop() {
                self.handle(LifeEvent::CaughtUp(attempt, self.promised));
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    WaitMs(u64),
    Grant {
        delay_ms: u64,
    },
    /// One of the latest attempts to catch up succeeds.
    Finish {
        age: usize,
        applied: u64,
    },
    Event(LifeEvent),
}

fn peers(is_cut_off: bool, others_serve: bool) -> LifeEvent {
    LifeEvent::PeersSeen {
        is_cut_off,
        others_serve,
    }
}

fn any_step() -> impl Strategy<Value = Step> {
    let usual = vec![
        LifeEvent::Joined,
        LifeEvent::GotPeers,
        LifeEvent::DataChecked(DataState::Current),
        peers(false, false),
        peers(false, true),
    ];
    let rare = vec![
        LifeEvent::Answered(LeaseAnswer::Refused),
        LifeEvent::Answered(LeaseAnswer::Sick),
        LifeEvent::StartedAlone,
        LifeEvent::Promised(LogIndex(2)),
        LifeEvent::DataChecked(DataState::OlderCopy),
        LifeEvent::DataChecked(DataState::Contradicted),
        LifeEvent::DeclaredDown,
        LifeEvent::BecameAlone,
        LifeEvent::RoutesAnnounced,
        peers(true, false),
    ];
    prop_oneof![
        40 => prop::sample::select(vec![1, 500, 2999, 3000, 20_000]).prop_map(Step::WaitMs),
        40 => (0..4000u64).prop_map(|delay_ms| Step::Grant { delay_ms }),
        40 => (0..2usize, 0..4u64).prop_map(|(age, applied)| Step::Finish { age, applied }),
        80 => prop::sample::select(usual).prop_map(Step::Event),
        40 => prop::sample::select(rare).prop_map(Step::Event),
        1 => Just(Step::Event(LifeEvent::Retired)),
    ]
}

fn live(steps: Vec<Step>, distort: Distortion) -> Result<ObservedNode, TestCaseError> {
    let mut node = ObservedNode::new(distort);
    for step in steps {
        let event = match step {
            Step::WaitMs(time) => {
                node.now += Duration::from_millis(time);
                continue;
            }
            Step::Grant { delay_ms } => node.grant(Duration::from_millis(delay_ms)),
            Step::Finish { age, applied } => match node.attempts.iter().nth_back(age) {
                Some(attempt) => LifeEvent::CaughtUp(*attempt, LogIndex(applied)),
                None => continue,
            },
            Step::Event(event) => event,
        };
        node.try_handle(event)?;
    }
    Ok(node)
}

fn for_random_lives(
    test: impl Fn(Vec<Step>) -> Result<(), TestCaseError>,
) -> Result<(), TestError<Vec<Step>>> {
    let config = Config {
        cases: 2000,
        failure_persistence: None,
        ..Config::default()
    };
    TestRunner::new(config).run(&prop::collection::vec(any_step(), 0..120), test)
}

#[test]
fn a_node_serves_only_when_it_may_and_always_returns() {
    for_random_lives(|steps| {
        let mut node = live(steps, |event, _| event)?;
        node.heal();
        let expected = if node.has_left {
            Phase::Left
        } else {
            Phase::Serving
        };
        prop_assert_eq!(node.life.phase, expected);
        Ok(())
    })
    .unwrap();
}

#[test]
fn the_observer_catches_a_node_that_ignores_events() {
    const NOTHING: LifeEvent = LifeEvent::Promised(LogIndex(0));
    let variants: [(&str, Distortion); 5] = [
        ("breaks a promise", |event, _| match event {
            LifeEvent::Promised(_) => NOTHING,
            other => other,
        }),
        ("without permission", |event, life| match event {
            LifeEvent::Answered(LeaseAnswer::Sick) if life.phase == Phase::Serving => NOTHING,
            other => other,
        }),
        ("without a reason", |event, life| match event {
            LifeEvent::Answered(LeaseAnswer::Granted { .. }) if life.phase == Phase::Paused => NOTHING,
            other => other,
        }),
        ("for too long", |event, _| match event {
            LifeEvent::PeersSeen { .. } => NOTHING,
            other => other,
        }),
        ("void catch-up", |event, life| match event {
            LifeEvent::CaughtUp(mut attempt, applied) => {
                attempt.breaks = life.breaks;
                LifeEvent::CaughtUp(attempt, applied)
            }
            other => other,
        }),
    ];
    for (expected, distort) in variants {
        let failure = for_random_lives(|steps| live(steps, distort).map(drop)).expect_err(expected);
        assert!(failure.to_string().contains(expected), "{expected}: {failure}");
    }
}

#[test]
fn a_late_answer_does_not_shorten_the_lease() {
    let mut node = ObservedNode::serving();
    node.handle(node.grant(SECOND));
    assert_eq!(node.life.lease_end(), Some(node.now + LEASE));
}

#[test]
fn a_renewal_wakes_connections_even_if_no_event_fell_into_the_lapse() {
    let mut node = ObservedNode::serving();
    node.now += LEASE;
    assert_eq!(node.handle(node.grant(Duration::ZERO)), [LifeAction::Serve]);
}

#[test]
fn a_pause_ends_sooner_if_clients_have_another_place() {
    for (seen, expected) in [
        (peers(true, false), Duration::ZERO),
        (peers(false, true), LONE_PAUSE_MAX),
        (peers(false, false), PAUSE_MAX),
    ] {
        let mut node = ObservedNode::serving();
        node.now += LEASE;
        let lapsed = node.now;
        while node.handle(seen) != [LifeAction::Fence] {
            node.now += SECOND / 10;
        }
        assert_eq!(node.now - lapsed, expected, "{seen:?}");
    }
}

#[test]
fn a_refused_node_serves_until_its_lease_ends() {
    let mut node = ObservedNode::serving();
    let refused = LifeEvent::Answered(LeaseAnswer::Refused);
    let join = LifeAction::Next(RenewalStep::Join);
    assert_eq!(node.handle(refused), [join]);
    node.now += LEASE;
    assert_eq!(node.handle(refused), [LifeAction::Fence, join]);
}

#[test]
fn a_serving_node_on_an_older_copy_catches_up_again() {
    let mut node = ObservedNode::serving();
    node.handle(LifeEvent::DataChecked(DataState::OlderCopy));
    let [LifeAction::CatchUp(attempt)] = node.handle(node.grant(Duration::ZERO))[..] else {
        panic!("no catch-up");
    };
    assert_eq!(
        node.handle(LifeEvent::CaughtUp(attempt, LogIndex(0))),
        [LifeAction::TrustData]
    );
}

#[test]
fn the_only_member_needs_a_lease_once_it_has_peers() {
    let mut node = ObservedNode::serving();
    assert_eq!(node.handle(LifeEvent::BecameAlone), [LifeAction::StopAnnouncing]);
    node.now += PAUSE_MAX;
    assert_eq!(node.handle(peers(true, true)), []);
    assert_eq!(node.handle(LifeEvent::GotPeers), [LifeAction::AnnounceRoutes]);
    assert_eq!(
        (node.life.phase, node.life.size),
        (Phase::Paused, ClusterSize::Growing)
    );
    node.handle(LifeEvent::RoutesAnnounced);
    assert_eq!(node.life.size, ClusterSize::Several);
}
