//! Ways of publishing, on a model of a node that keeps to rounds.

use std::collections::VecDeque;

use cluster::{ROUND_MAX, RoundRole};
use mqtt_codec::QoS;

use super::{CREDIT_MAX, PAUSE_MS, Patience};

const COMMIT_MS: u64 = 4;

struct Model {
    patience: Patience,
    now: u64,
    commit_ms: u64,
    /// The times at which the open messages are answered.
    answers: VecDeque<u64>,
}

impl Model {
    fn new() -> Self {
        Self {
            patience: Patience::new(0),
            now: 0,
            commit_ms: COMMIT_MS,
            answers: VecDeque::new(),
        }
    }

    /// Runs for a minute. `sends` gets each millisecond and the number of open messages. Returns
    /// the numbers of messages that have waited for a round, and that have not.
    fn run(&mut self, mut sends: impl FnMut(u64, usize) -> bool) -> (u32, u32) {
        let mut waited = 0;
        let mut skipped = 0;
        for _ in 0..60_000 {
            self.now += 1;
            while self.answers.front().is_some_and(|due| *due <= self.now) {
                self.patience.note_answer(self.now, self.answers.len());
                self.answers.pop_front();
            }
            if !sends(self.now, self.answers.len()) {
                continue;
            }
            self.patience.note_publish(self.now, QoS::AtLeastOnce, false);
            let proposed = if self.patience.role() == RoundRole::Starts {
                waited += 1;
                (self.now + 1).next_multiple_of(ROUND_MAX.as_millis() as u64)
            } else {
                skipped += 1;
                self.now
            };
            self.answers.push_back(proposed + self.commit_ms);
        }
        (waited, skipped)
    }

    /// Sends 300 messages a second at random times.
    fn flow(&mut self) -> (u32, u32) {
        let mut random = 1_u64;
        self.run(|_, _| {
            random = random * 48_271 % 0x7fff_ffff;
            random % 10 < 3
        })
    }
}

#[test]
fn a_device_that_pauses_waits_for_rounds() {
    assert_eq!(Model::new().run(|now, _| now.is_multiple_of(1000)), (60, 0));
}

#[test]
fn a_publisher_in_lock_step_never_waits() {
    assert_eq!(Model::new().run(|_, open| open == 0).0, 0);
}

#[test]
fn a_publisher_with_a_window_keeps_its_throughput() {
    for window in 2..=64 {
        let (waited, skipped) = Model::new().run(|_, open| open < window);
        let without_rounds = 60_000 * COMMIT_MS.min(window as u64) / COMMIT_MS;
        let percent = u64::from(waited + skipped) * 100 / without_rounds;
        assert!(percent >= 99, "a window of {window} keeps {percent} %");
    }
}

#[test]
fn a_random_flow_waits_for_rounds() {
    // The model sends one message a millisecond, so with quicker commits it looks like a window of
    // two.
    for commit_ms in [3, 4, 10] {
        let (waited, skipped) = Model {
            commit_ms,
            ..Model::new()
        }
        .flow();
        assert!(waited > 9 * skipped, "{waited} have waited, {skipped} have not");
    }
}

#[test]
fn a_new_flow_keeps_to_rounds_until_its_second_full_window() {
    let mut patience = Patience::new(0);
    patience.note_answer(0, 2);
    let mut send_two = |sent: u64, answered: u64| {
        patience.note_publish(sent, QoS::AtLeastOnce, false);
        patience.note_publish(sent + 1, QoS::AtLeastOnce, false);
        let role = patience.role();
        patience.note_answer(answered, 2);
        role
    };
    assert_eq!(send_two(1, 3), RoundRole::Skips, "this begins the trial");
    assert_eq!(send_two(4, 20), RoundRole::Starts);
    assert_eq!(send_two(21, 40), RoundRole::Starts, "after one full window");
    assert_eq!(send_two(41, 60), RoundRole::Skips, "after two");
}

#[test]
fn a_flow_that_turns_into_lock_step_loses_few_rounds() {
    let mut model = Model::new();
    model.flow();
    let (waited, _) = model.run(|_, open| open == 0);
    assert!((1..=u32::from(CREDIT_MAX)).contains(&waited), "{waited}");
}

#[test]
fn requests_and_replies_never_wait() {
    for is_request in [true, false] {
        let mut model = Model::new();
        model.flow();
        if !is_request {
            model.patience.note_delivery(model.now);
        }
        model
            .patience
            .note_publish(model.now, QoS::AtLeastOnce, is_request);
        assert_eq!(model.patience.role(), RoundRole::Skips);
    }
}

#[test]
fn a_long_absence_counts_as_a_pause() {
    for (absent_ms, role) in [(1, RoundRole::Skips), (PAUSE_MS, RoundRole::Starts)] {
        let mut patience = Patience::new(1000);
        patience.note_absence(absent_ms);
        patience.note_publish(1000, QoS::AtLeastOnce, false);
        assert_eq!(patience.role(), role);
    }
}
