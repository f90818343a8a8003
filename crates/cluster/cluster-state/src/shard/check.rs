//! Invariants that hold between any two commands. Tests check them after each command; the check
//! reads the whole state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use cluster_proto::Totals;

use super::deadlines::Due;
use super::fair_share::Holders;
use super::messages::size_of;
use super::record::Kind;
use super::{MessageId, OutboxBody, ShardState};

impl ShardState {
    /// Checks the invariants.
    ///
    /// # Errors
    /// A description of the first violation.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), String> {
        self.check_references()?;
        self.check_deadlines()?;
        self.check_owners()?;
        self.check_filters()?;
        self.check_announcements()?;
        self.origins.check()?;
        self.partitions.check()?;
        self.check_pinned_bytes()?;
        self.check_long_queues()?;
        self.check_room()?;
        self.check_totals()
    }

    /// Forgets which nodes own connections, so that a test can show that `check` is called.
    #[doc(hidden)]
    pub fn break_invariant(&mut self) {
        self.owners.clear();
    }

    fn check_references(&self) -> Result<(), String> {
        let mut references: BTreeMap<MessageId, u64> = BTreeMap::new();
        let sessions = || self.sessions.iter().map(|(_, _, session)| session);
        let mut found = Vec::new();
        for kind in Kind::ALL {
            match kind {
                Kind::Chunk => found.extend(sessions().flat_map(|session| session.queue.messages())),
                Kind::Queue => found.extend(sessions().flat_map(|session| session.inbound.values().copied())),
                Kind::Digest => found.extend(self.messages.digests.pinned()),
                Kind::Outbox => found.extend(self.outbox.messages()),
                Kind::Deferred => found.extend(self.deferred.messages()),
                Kind::Timer => found.extend(self.timers.messages()),
                Kind::Partition => found.extend(self.partitions.messages()),
                // The partition lists the messages of these.
                Kind::Block | Kind::DeadLetter => {}
                Kind::Session | Kind::Subscription | Kind::Message => {}
                Kind::Retained | Kind::Announced | Kind::Key | Kind::Shard => {}
            }
        }
        for message in found {
            *references.entry(message).or_default() += 1;
        }
        let counted: BTreeMap<_, _> = self
            .messages
            .iter()
            .map(|(id, stored)| (id, stored.references))
            .collect();
        require_equal("references", &counted, &references)
    }

    fn check_deadlines(&self) -> Result<(), String> {
        let mut expected: BTreeSet<(u64, Due, Arc<str>)> = BTreeSet::new();
        for (client, _, session) in self.sessions.iter() {
            let will_due_ms = session.will_due_ms;
            let deadlines = [
                (will_due_ms, Due::Will),
                (session.expires_at_ms, Due::Expiry),
                (session.sweep.due_ms, Due::Sweep),
            ];
            for (at_ms, due) in deadlines {
                expected.extend(at_ms.map(|at_ms| (at_ms, due, Arc::clone(client))));
            }
            require(
                !session.connected || deadlines.iter().all(|(at_ms, _)| at_ms.is_none()),
                || format!("{client} is connected but has a deadline"),
            )?;
            let waiting_ms = session.waiting_due_ms();
            expected.extend(waiting_ms.map(|at_ms| (at_ms, Due::Waiting, Arc::clone(client))));
            require(session.waiting.is_none() || session.queue.has_tracked(), || {
                format!("{client} has a record for `waiting`, but no tracked delivery")
            })?;
            require(will_due_ms.is_none() || session.will.is_some(), || {
                format!("{client} has a deadline for a will, but no will")
            })?;
            require(
                session.connected || session.will.is_none() == will_due_ms.is_none(),
                || format!("{client} has a will without a deadline"),
            )?;
            let is_empty = session.subscriptions.is_empty() && session.queue.len() == 0;
            let waits = session.is_only_will() && is_empty;
            require(session.connected || session.expiry_s != 0 || waits, || {
                format!("{client} is disconnected, and its session should have ended")
            })?;
        }
        let retained = self
            .retained
            .iter()
            .filter(|publication| publication.expires_at_ms != 0);
        expected.extend(retained.map(|retained| {
            (
                retained.expires_at_ms,
                Due::Retained,
                retained.topic.as_str().into(),
            )
        }));
        require(self.deadlines.iter().eq(expected.iter()), || {
            format!("deadlines {:?}, expected {expected:?}", self.deadlines)
        })
    }

    fn check_owners(&self) -> Result<(), String> {
        let connected = self.sessions.iter().filter(|(_, _, session)| session.connected);
        let expected: BTreeSet<_> = connected
            .map(|(client, _, session)| session.owner_key(client))
            .collect();
        require_equal("owners", &self.owners, &expected)?;
        let mut epochs = BTreeSet::new();
        for (client, _, session) in self.sessions.iter() {
            let epoch = session.owner.epoch;
            require(epochs.insert(epoch) && epoch <= self.last_epoch, || {
                format!("{client}: epoch {epoch} is used twice or too high")
            })?;
        }
        Ok(())
    }

    fn check_filters(&self) -> Result<(), String> {
        let mut expected = BTreeMap::new();
        let mut shares: BTreeMap<Arc<str>, BTreeSet<_>> = BTreeMap::new();
        for (_, id, session) in self.sessions.iter() {
            for (filter, options) in session.subscriptions.iter() {
                if filter.starts_with("$share/") {
                    shares.entry(Arc::clone(filter)).or_default().insert(id);
                } else {
                    expected.insert((filter.to_string(), id), *options);
                }
            }
        }
        require_equal("shares", &self.shares, &shares)?;
        let mut found = BTreeMap::new();
        for (filter, subscribers) in self.filters.iter() {
            require(subscribers.iter().next().is_some(), || {
                format!("{filter} has no subscriber")
            })?;
            let queueing = subscribers.iter().any(|(_, options)| options.qos > 0);
            require(queueing == subscribers.needs_route(), || {
                format!("{filter}: the number of subscriptions above QoS 0 is wrong")
            })?;
            for (id, options) in subscribers.iter() {
                found.insert((filter.clone(), id), *options);
            }
        }
        require_equal("filters", &found, &expected)
    }

    fn check_announcements(&self) -> Result<(), String> {
        let routes: BTreeSet<Arc<str>> = self.routes().map(Arc::from).collect();
        require(self.routes_after("").eq(&routes), || {
            format!("`routes_after` differs from {routes:?}")
        })?;
        self.announcements.check(&routes)
    }

    fn check_pinned_bytes(&self) -> Result<(), String> {
        let mut expected = self.retained.bytes();
        for (_, _, session) in self.sessions.iter() {
            let filters = session.subscriptions.keys().map(|filter| filter.len() as u64);
            expected += session.will_bytes() + filters.sum::<u64>();
        }
        require_equal("pinned bytes", &self.pinned_bytes(), &expected)
    }

    fn check_long_queues(&self) -> Result<(), String> {
        let long = self.sessions.iter().filter(|(_, _, session)| session.is_long());
        let expected: BTreeSet<_> = long.map(|(_, id, _)| id).collect();
        require_equal("long queues", self.sessions.long(), &expected)
    }

    fn check_room(&self) -> Result<(), String> {
        let mut holders = Holders::default();
        for (client, ..) in self.sessions.iter().filter(|(.., session)| session.is_holder()) {
            holders.add(client);
        }
        require_equal("holders", self.sessions.holders(), &holders)?;
        let bytes: u64 = self.messages.iter().map(|(_, stored)| stored.size).sum();
        require_equal("bytes of messages", &self.messages.bytes(), &bytes)
    }

    fn check_totals(&self) -> Result<(), String> {
        let timers = self.timers.messages().filter_map(|id| self.messages.get(id));
        let items = self.outbox().chain(self.deferred.after(0));
        let mut expected = Totals {
            timers: self.timers.messages().count() as u64,
            timer_bytes: timers.map(|stored| stored.size).sum(),
            retaining_timers: self.timers.retaining.count,
            retaining_timer_bytes: self.timers.retaining.bytes,
            pending_receipts: items
                .filter(|item| matches!(item.body, OutboxBody::Receipt(_)))
                .count() as u64,
            ..Totals::default()
        };
        for (client, _, session) in self.sessions.iter() {
            let sizes = session
                .queue
                .messages()
                .filter_map(|id| self.messages.get(id))
                .map(|stored| stored.size);
            let bytes: u64 = sizes.sum();
            require(bytes == session.queue.bytes(), || {
                format!("{client}: the queue has {bytes} bytes, but another number was counted")
            })?;
            expected.sessions += 1;
            expected.connected += u64::from(session.connected);
            expected.queued_messages += session.queue.len();
            expected.queued_bytes += bytes;
            expected.subscriptions += session.subscriptions.len() as u64;
        }
        expected.retained_messages = self.retained.len() as u64;
        expected.retained_bytes = self.retained.iter().map(size_of).sum();
        let mut owners: BTreeMap<String, (u64, u64)> = BTreeMap::new();
        for publication in self.retained.iter().filter(|one| !one.owner.is_empty()) {
            let (messages, bytes) = owners.entry(publication.owner.clone()).or_default();
            *messages += 1;
            *bytes += size_of(publication);
        }
        require_equal("owners", self.retained.owners(), &owners)?;
        let mut spaces: BTreeMap<Box<str>, u64> = BTreeMap::new();
        for (client, ..) in self.sessions.iter() {
            if let Some((space, _)) = client.split_once('/') {
                *spaces.entry(space.into()).or_default() += 1;
            }
        }
        require_equal("spaces", self.sessions.spaces(), &spaces)?;
        require_equal("totals", &self.totals(), &expected)
    }
}

fn require_equal<T: PartialEq + Debug>(name: &str, found: &T, expected: &T) -> Result<(), String> {
    require(found == expected, || {
        format!("{name} {found:?}, expected {expected:?}")
    })
}

pub(crate) fn require(holds: bool, rule: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(rule()) }
}
