//! Timers: delayed messages, which clients publish to `$delayed/`. The caller stores their bodies.
//!
//! A due timer *fires*: its message moves to the outbox, the replicated queue that the shard's
//! leader publishes. Timers fire in order of time, and wait while the outbox has no room. Tenants
//! take turns at the room that comes free.
//!
//! A timer replaces an earlier one with the same id, which the publisher controls with a key. A
//! message with a key and an empty payload only cancels the earlier timer.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use cluster_proto::{Amount, CancelTimers, SetTimer, ShardResponse, TimerRecord, rejected::Reason};
use prost::Message;

use super::connect::after;
use super::messages::size_of;
use super::sources::SourceCommand;
use super::tenant_key::TenantKey;
use super::tenants::{OWNER_PREFIX, Tally};
use super::{ApplyContext, Effect, MessageId, OutboxBody, Outcome, ShardState, answer, record};
use crate::encoding::{Changes, RestoreError, fault};
use crate::placement::key_of;
use crate::protocol;

/// The backlog of delivery receipts at which timers pause, since each may cause many more.
const RECEIPTS_MAX: u64 = 250_000;

/// The key of the author of a timer from before `protocol::INDEXED_TIMERS`.
const UNKNOWN_AUTHOR: u32 = 0;

type TimerId = [u8; 16];

/// A timer that has not fired. Timers sort by due time, then in the order in which they were set.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PendingTimer {
    /// The time at which it is due.
    pub due_ms: u64,
    /// The message that it publishes.
    pub message: MessageId,
    id: TimerId,
}

impl PendingTimer {
    /// The timer's cursor for paging through a list, which is sorted by id or by time.
    pub fn place(&self, by_id: bool) -> Vec<u8> {
        if by_id {
            return self.id.to_vec();
        }
        [
            &self.due_ms.to_be_bytes()[..],
            &record::message_key(self.message),
            &self.id,
        ]
        .concat()
    }

    fn at_place(place: &[u8]) -> Option<Self> {
        let (due_ms, rest) = place.split_first_chunk()?;
        let (message, id) = rest.split_last_chunk()?;
        Some(Self {
            due_ms: u64::from_be_bytes(*due_ms),
            message: record::split_message(message).ok()?,
            id: *id,
        })
    }
}

/// The quotas that a timer counts against.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Account {
    owner: String,
    retain: bool,
}

#[derive(Debug)]
struct StoredTimer {
    due_ms: u64,
    message: MessageId,
    account: Arc<Account>,
    /// The tenant of its topic, if the command has named one.
    tenant: TenantKey,
    /// The hashes of its publisher's user name and client id.
    author: [u32; 2],
}

impl StoredTimer {
    /// The tenant in whose turn it fires.
    fn turn(&self) -> TenantKey {
        match self.tenant {
            TenantKey::NONE => TenantKey::of(self.account.owner.strip_prefix(OWNER_PREFIX)),
            named => named,
        }
    }

    /// The tenant of its topic, unless a tenant owns it.
    fn stray_of(&self) -> TenantKey {
        if self.account.owner.starts_with(OWNER_PREFIX) {
            TenantKey::NONE
        } else {
            self.tenant
        }
    }

    fn pending(&self, id: TimerId) -> PendingTimer {
        PendingTimer {
            due_ms: self.due_ms,
            message: self.message,
            id,
        }
    }

    fn encode(&self) -> Vec<u8> {
        TimerRecord {
            message: Some(self.message.encode()),
            due_ms: self.due_ms,
            owner: self.account.owner.clone(),
            retain: self.account.retain,
            tenant_key: self.tenant.0,
            user_key: self.author[0],
            client_key: self.author[1],
        }
        .encode_to_vec()
    }
}

#[derive(Default, Debug)]
pub(crate) struct Timers {
    by_id: BTreeMap<TimerId, StoredTimer>,
    by_time: BTreeSet<PendingTimer>,
    /// Each timer under both hashes of its author.
    by_author: BTreeSet<(u32, TimerId)>,
    /// The timers up to `in_turns_to`, which moves on only while due timers wait for their turns.
    pub(crate) turns: fair_queue::FairQueue<TenantKey, PendingTimer>,
    in_turns_to: Option<PendingTimer>,
    accounts: BTreeMap<Arc<Account>, Amount>,
    /// The timers for a tenant's topics that have another owner.
    strays: OnceLock<Tally>,
    pub(crate) all: Amount,
    pub(crate) retaining: Amount,
    changed: BTreeSet<TimerId>,
}

impl Timers {
    fn insert(&mut self, id: TimerId, record: TimerRecord, bytes: u64) {
        let account = Account {
            owner: record.owner,
            retain: record.retain,
        };
        let account = match self.accounts.get_key_value(&account) {
            Some((known, _)) => Arc::clone(known),
            None => Arc::new(account),
        };
        self.change_amounts(&account, |amount| *amount = *amount + Amount { count: 1, bytes });
        let stored = StoredTimer {
            due_ms: record.due_ms,
            message: MessageId::from(record.message.unwrap_or_default()),
            account,
            tenant: TenantKey(record.tenant_key),
            author: [record.user_key, record.client_key],
        };
        let timer = stored.pending(id);
        self.by_author.extend(stored.author.map(|key| (key, id)));
        if Some(timer) <= self.in_turns_to {
            self.turns.insert(stored.turn(), timer, ());
        }
        if let Some(strays) = self.strays.get_mut() {
            strays.add(stored.stray_of(), bytes);
        }
        self.by_id.insert(id, stored);
        self.by_time.insert(timer);
    }

    /// The due timer whose tenant has the next turn.
    fn next_turn(&mut self, now_ms: u64) -> Option<PendingTimer> {
        let start = self.in_turns_to.map_or(Bound::Unbounded, Bound::Excluded);
        let later = self.by_time.range((start, Bound::Unbounded));
        for timer in later.take_while(|timer| timer.due_ms <= now_ms) {
            self.turns.insert(self.by_id[&timer.id].turn(), *timer, ());
            self.in_turns_to = Some(*timer);
        }
        // An entry can have an earlier time than the one before. A restarted replica would not have
        // the later timers in its lines, and must make the same choice.
        let (_, timer) = self.turns.next(|_, timer| timer.due_ms <= now_ms)?;
        Some(timer)
    }

    /// Changes every amount that includes the timers of an account.
    fn change_amounts(&mut self, account: &Arc<Account>, change: impl Fn(&mut Amount)) {
        change(&mut self.all);
        if account.retain {
            change(&mut self.retaining);
        }
        let own = self.accounts.entry(Arc::clone(account)).or_default();
        change(own);
        if own.count == 0 {
            self.accounts.remove(account);
        }
    }

    /// The timers of an owner whose messages have this RETAIN flag.
    pub(crate) fn of_owner(&self, owner: &str, retain: bool) -> Amount {
        let owner = owner.to_owned();
        self.accounts
            .get(&Account { owner, retain })
            .copied()
            .unwrap_or_default()
    }

    /// The owners of all accounts from this one on, in order.
    pub(crate) fn owners_from(&self, owner: String) -> impl Iterator<Item = &str> {
        let first = Arc::new(Account { owner, retain: false });
        self.accounts
            .range(first..)
            .map(|(account, _)| account.owner.as_str())
    }

    pub(crate) fn messages(&self) -> impl Iterator<Item = MessageId> {
        self.by_time.iter().map(|timer| timer.message)
    }

    /// Adds changed checkpoint records until `changes` has `max`. Returns true if none is left.
    pub(crate) fn take_dirty(&mut self, max: usize, changes: &mut Changes) -> bool {
        while changes.len() < max
            && let Some(id) = self.changed.pop_first()
        {
            let value = self.by_id.get(&id).map(StoredTimer::encode);
            changes.insert(record::Kind::Timer.key(&id), value);
        }
        self.changed.is_empty()
    }

    pub(crate) fn records(&self, changes: &mut Changes) {
        for (id, timer) in &self.by_id {
            changes.insert(record::Kind::Timer.key(id), Some(timer.encode()));
        }
    }
}

impl ShardState {
    pub(super) fn set_timer(
        &mut self,
        context: &ApplyContext,
        command: SetTimer,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let publication = command
            .publication
            .filter(record::is_storable)
            .unwrap_or_default();
        let terms = publication.timer.as_ref().ok_or(Reason::Malformed)?;
        let id = TimerId::try_from(&terms.id[..]).map_err(|_| Reason::Malformed)?;
        if command.is_restored && self.timers.by_id.contains_key(&id) {
            return Ok(answer::existed(vec![true]));
        }
        if self
            .sources
            .has(command.source_shard, command.source_number, SourceCommand::Append)
        {
            return Ok(answer::done());
        }
        self.sources.note(
            command.source_shard,
            command.source_number,
            command.source_gaps.as_deref(),
            SourceCommand::Append,
        );
        self.cancel_timer(&id, effects);
        if publication.payload.is_empty() && !terms.key.is_empty() {
            return Ok(answer::done());
        }
        let due_ms = if terms.due_ms == 0 {
            after(context.now_ms, terms.delay_s)
        } else {
            terms.due_ms
        };
        let message = context.message();
        let is_indexed = context.protocol >= protocol::INDEXED_TIMERS;
        let key = |name: &str| if is_indexed { key_of(name) } else { UNKNOWN_AUTHOR };
        let record = TimerRecord {
            message: Some(message.encode()),
            due_ms,
            owner: terms.owner.clone(),
            retain: terms.retain,
            tenant_key: terms.tenant_key,
            user_key: key(&terms.user),
            client_key: key(&publication.publisher),
        };
        self.timers.insert(id, record, size_of(&publication));
        self.timers.changed.insert(id);
        self.messages.insert(message, publication, 1, effects);
        self.fire_timers(context, effects);
        Ok(answer::done())
    }

    pub(super) fn cancel_timers(
        &mut self,
        command: &CancelTimers,
        effects: &mut Vec<Effect>,
    ) -> ShardResponse {
        answer::existed(
            command
                .ids
                .iter()
                .map(|id| self.cancel_timer(id, effects))
                .collect(),
        )
    }

    /// Removes a timer and releases its message. Returns true if the timer existed.
    fn cancel_timer(&mut self, id: &[u8], effects: &mut Vec<Effect>) -> bool {
        let Some(message) = self.remove_timer(id) else {
            return false;
        };
        self.messages.release(message, effects);
        true
    }

    /// Removes a timer. The caller takes over its reference to the message.
    fn remove_timer(&mut self, id: &[u8]) -> Option<MessageId> {
        let removed = self.timer_amount(id);
        let (id, timer) = self.timers.by_id.remove_entry(id)?;
        let pending = timer.pending(id);
        self.timers.by_time.remove(&pending);
        for key in timer.author {
            self.timers.by_author.remove(&(key, id));
        }
        if Some(pending) <= self.timers.in_turns_to {
            self.timers.turns.remove(timer.turn(), pending);
        }
        if let Some(strays) = self.timers.strays.get_mut() {
            strays.remove(timer.stray_of(), removed.bytes);
        }
        self.timers.change_amounts(&timer.account, |amount| {
            amount.count -= removed.count;
            amount.bytes -= removed.bytes;
        });
        self.timers.changed.insert(id);
        Some(timer.message)
    }

    /// Moves due timers to the outbox, as far as it has room for them.
    pub(super) fn fire_timers(&mut self, context: &ApplyContext, effects: &mut Vec<Effect>) {
        while let Some(timer) = self.due_timer(context.now_ms)
            && let Some(message) = self.remove_timer(&timer.id)
        {
            self.put_in_outbox(OutboxBody::Timer(message, timer.due_ms), "", effects);
        }
    }

    /// Like `fire_timers`, but only the timers of each tenant keep their order.
    pub(super) fn fire_timers_in_turns(&mut self, context: &ApplyContext, effects: &mut Vec<Effect>) {
        while self.due_timer(context.now_ms).is_some()
            && let Some(timer) = self.timers.next_turn(context.now_ms)
            && let Some(message) = self.remove_timer(&timer.id)
        {
            self.put_in_outbox(OutboxBody::Timer(message, timer.due_ms), "", effects);
        }
    }

    /// The next timer, if it can fire now.
    pub fn due_timer(&self, now_ms: u64) -> Option<PendingTimer> {
        self.next_timer().filter(|timer| timer.due_ms <= now_ms)
    }

    /// The earliest timer, unless the outbox has to deliver others first.
    pub fn next_timer(&self) -> Option<PendingTimer> {
        if !self.outbox.has_room_for_timer() || self.deferred.receipts() >= RECEIPTS_MAX {
            return None;
        }
        self.timers.by_time.first().copied()
    }

    /// The number of the last timer that is still in the outbox.
    pub fn last_fired_timer(&self) -> Option<u64> {
        self.outbox.last_timer()
    }

    /// Up to `max` timers after a [`PendingTimer::place`], or from the first one.
    pub fn timers_after(&self, place: &[u8], by_id: bool, max: usize) -> Vec<PendingTimer> {
        if by_id {
            let timers = self
                .timers
                .by_id
                .range::<[u8], _>((Bound::Excluded(place), Bound::Unbounded));
            return timers.take(max).map(|(id, timer)| timer.pending(*id)).collect();
        }
        let start = PendingTimer::at_place(place).map_or(Bound::Unbounded, Bound::Excluded);
        self.timers
            .by_time
            .range((start, Bound::Unbounded))
            .take(max)
            .copied()
            .collect()
    }

    /// Up to `max` timers after an id that may be from a user or client of this name, sorted by id.
    /// Only their messages tell for sure.
    pub fn timers_by(&self, name: &str, after: &[u8], max: usize) -> Vec<PendingTimer> {
        let after = TimerId::try_from(after).ok();
        let mut ids = BTreeSet::new();
        for key in [key_of(name), UNKNOWN_AUTHOR] {
            let start = after.map_or(Bound::Included((key, [0; 16])), |id| Bound::Excluded((key, id)));
            let end = Bound::Included((key, [u8::MAX; 16]));
            let later = self.timers.by_author.range((start, end));
            ids.extend(later.take(max).map(|(_, id)| *id));
        }
        let first = ids.iter().take(max);
        first.filter_map(|id| self.timer_with(id)).collect()
    }

    /// The tenant of a timer's topic, if that is known.
    pub fn tenant_of_timer(&self, timer: &PendingTimer) -> TenantKey {
        self.timers
            .by_id
            .get(&timer.id)
            .map_or(TenantKey::NONE, StoredTimer::turn)
    }

    /// The timer with this id.
    pub fn timer_with(&self, id: &[u8]) -> Option<PendingTimer> {
        let (id, timer) = self.timers.by_id.get_key_value(id)?;
        Some(timer.pending(*id))
    }

    /// Number and bytes of the timers of a quota owner. A tenant has all for its topics.
    pub fn timers_of(&self, owner: &str) -> Amount {
        let owned = self.timers.of_owner(owner, false) + self.timers.of_owner(owner, true);
        let Some(tenant) = owner.strip_prefix(OWNER_PREFIX) else {
            return owned;
        };
        let strays = self.timers.strays.get_or_init(|| {
            let mut strays = Tally::default();
            for (id, timer) in &self.timers.by_id {
                strays.add(timer.stray_of(), self.timer_amount(id).bytes);
            }
            strays
        });
        owned + strays.of(tenant)
    }

    /// Whether a timer exists whose message will be retained.
    pub fn is_retaining_timer(&self, id: &[u8]) -> bool {
        self.timers
            .by_id
            .get(id)
            .is_some_and(|timer| timer.account.retain)
    }

    /// The amount of one timer. Zero if there is none with this id.
    pub fn timer_amount(&self, id: &[u8]) -> Amount {
        let stored = self
            .timers
            .by_id
            .get(id)
            .and_then(|timer| self.messages.get(timer.message));
        stored
            .map(|stored| Amount {
                count: 1,
                bytes: stored.size,
            })
            .unwrap_or_default()
    }

    pub(super) fn restore_timer(&mut self, key: &[u8], record: TimerRecord) -> Result<(), RestoreError> {
        let id = TimerId::try_from(&key[1..]).map_err(|_| fault(key, "invalid timer id"))?;
        let message = MessageId::from(record.message.unwrap_or_default());
        let Some(stored) = self.messages.get(message) else {
            return Err(fault(key, "the timer's message is missing"));
        };
        self.timers.insert(id, record, stored.size);
        self.messages.add_reference(message);
        Ok(())
    }
}
