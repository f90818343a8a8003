//! One member's requests to one partition of a group, and the commits of the messages that it is
//! done with. Connections and integrations decide when to ask and to commit.
//!
//! The partition's leader *lends* messages. Each request lists all offsets that the member *holds*,
//! and the leader lends an unfinished message again once it is missing from that list. So a message
//! that has *ended* (as finished, expired or a dead letter) stays held until that is committed.
//!
//! For example, an answer brings 7 and 8, and the caller calls `finish(7)` and `release(8)`. The
//! next request lists only 7, so 8 is lent again. After a successful `commit`, 7 is dropped too.
//!
//! A *reader* of a plain stream uses the same type, but only reads pages and commits nothing.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use cluster_proto::{
    Attempt, Borrow, DeadLetter, ReadRecords, Records, Settle, ShardId, Stream, StreamRecord,
    partition_command::Action, partition_request::Request,
};
use cluster_state::Offsets;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use prost::Message;
use tokio::sync::oneshot;

use super::Streams;
use crate::time::RoundRole;

/// Pause after a request without an answer.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// A commit takes dead letters until they reach this size.
const LETTERS_BYTES_MAX: usize = 512 << 10;
/// Maximum number of messages that are read at once to find those of dead letters.
const READ_MAX: u64 = 1024;

/// A partition as one member or reader sees it. At most one request and one commit are open.
pub struct BorrowedPartition {
    streams: Arc<Streams>,
    stream: u64,
    shard: ShardId,
    rewinds: u64,
    /// The offsets that the member has received, and has neither released nor committed.
    held: Offsets,
    /// The part of `held` that waits for the next commit.
    ended: Ended,
    /// Dead letters by offset, whose messages have to be read again first.
    failed: BTreeMap<u64, DeadLetter>,
    /// The read that fetches the messages for `failed`.
    read: Option<OpenRead>,
    request: Option<OpenRequest>,
    commit: Option<OpenCommit>,
}

/// A partition's answer to a request.
pub struct Lent {
    /// The messages, which the member holds from now on.
    pub page: Records,
    /// The most messages that the request has asked for.
    pub credit: u32,
    /// Whether an operator has moved the group's position, which voids all earlier loans.
    pub is_rewound: bool,
}

struct OpenRequest {
    credit: u32,
    answer: BoxFuture<'static, Option<Records>>,
}

struct OpenRead {
    from: u64,
    answer: BoxFuture<'static, Option<Records>>,
}

struct OpenCommit {
    ended: Ended,
    has_succeeded: oneshot::Receiver<bool>,
}

/// Messages that the member is done with.
#[derive(Default)]
struct Ended {
    finished: Offsets,
    expired: Offsets,
    letters: Vec<(DeadLetter, StreamRecord)>,
}

impl BorrowedPartition {
    /// A partition of a stream, without loans.
    pub fn new(streams: &Arc<Streams>, stream: &Stream, partition: usize) -> Self {
        Self {
            streams: Arc::clone(streams),
            stream: stream.id,
            shard: stream.shard(partition),
            rewinds: stream.rewinds,
            held: Offsets::default(),
            ended: Ended::default(),
            failed: BTreeMap::new(),
            read: None,
            request: None,
            commit: None,
        }
    }

    /// The id of the stream.
    pub fn stream(&self) -> u64 {
        self.stream
    }

    /// The number of rewinds for which the loans are valid.
    pub fn rewinds(&self) -> u64 {
        self.rewinds
    }

    /// The lowest offset that the member holds.
    pub fn first_held(&self) -> Option<u64> {
        self.held.first()
    }

    /// Whether a request for `credit` messages is due: none is open, or the open one asks for so
    /// few that it would starve the member.
    pub fn needs_request(&self, credit: u32) -> bool {
        self.request.as_ref().is_none_or(|open| credit > 4 * open.credit)
    }

    /// Replaces the open request. It states the held offsets, which keeps their loans alive.
    pub fn request_loans(&mut self, member: Borrow) {
        let borrow = Borrow {
            held: self.held.encode(),
            may_rest: member.may_rest && self.held.is_empty(),
            node: self.streams.local.id.0,
            rewinds: self.rewinds,
            ..member
        };
        self.open_request(borrow.credit, Request::Borrow(borrow));
    }

    /// Replaces the open request by that of a reader.
    pub fn request_page(&mut self, read: ReadRecords) {
        self.open_request(read.count_max, Request::Read(read));
    }

    fn open_request(&mut self, credit: u32, request: Request) {
        let answer = ask(Arc::clone(&self.streams), self.shard, self.stream, request).boxed();
        self.request = Some(OpenRequest { credit, answer });
    }

    /// Gives up the open request. Messages in its answer are never held, so they are lent again.
    pub fn cancel_request(&mut self) {
        self.request = None;
    }

    /// Polls the open request, and yields `None` if it has failed. Stays pending if none is open.
    pub fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<Option<Lent>> {
        let Some(request) = &mut self.request else {
            return Poll::Pending;
        };
        let answer = ready!(request.answer.poll_unpin(cx));
        let credit = request.credit;
        self.request = None;
        let Some(page) = answer else {
            return Poll::Ready(None);
        };
        let is_rewound = page.rewinds != self.rewinds;
        if is_rewound {
            self.rewinds = page.rewinds;
            self.held = Offsets::default();
            self.ended = Ended::default();
            self.failed.clear();
            self.read = None;
            self.commit = None;
        }
        for lent in &page.records {
            self.held.add(lent.offset);
        }
        Poll::Ready(Some(Lent {
            page,
            credit,
            is_rewound,
        }))
    }

    /// Marks a message as finished, for the next commit.
    pub fn finish(&mut self, offset: u64) {
        self.ended.finished.add(offset);
    }

    /// Marks a message as expired, for the next commit.
    pub fn expire(&mut self, offset: u64) {
        self.ended.expired.add(offset);
    }

    /// Marks a message as a dead letter, for the next commit.
    pub fn dead_letter(&mut self, letter: DeadLetter, record: StreamRecord) {
        self.ended.letters.push((letter, record));
    }

    /// Makes a dead letter of a message whose body the member has dropped. `poll_failed` rereads
    /// it.
    pub fn fail(&mut self, letter: DeadLetter) {
        self.failed.insert(letter.offset, letter);
    }

    /// The number of dead letters that wait for their messages or for a commit.
    pub fn open_dead_letters(&self) -> usize {
        self.failed.len() + self.ended.letters.len()
    }

    /// Rereads the messages passed to `fail`, until they fill a commit. Yields whether a read has
    /// succeeded. Stays pending if there is nothing to read.
    pub fn poll_failed(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        if self.read.is_none() && !self.failed.is_empty() && self.ended.letters_filling_entry().is_none() {
            self.read = self.read_failed();
        }
        let Some(open) = &mut self.read else {
            return Poll::Pending;
        };
        let answer = ready!(open.answer.poll_unpin(cx));
        let from = open.from;
        self.read = None;
        let Some(page) = answer else {
            return Poll::Ready(false);
        };
        for one in page.records {
            if let Some(record) = one.record
                && let Some(letter) = self.failed.remove(&one.offset)
            {
                self.dead_letter(letter, record);
            }
        }
        // A message that the read has covered but not returned is no longer stored.
        let read_to = if page.end > from {
            page.next.max(from)
        } else {
            u64::MAX
        };
        for (offset, _) in self.failed.extract_if(from..read_to, |_, _| true) {
            self.held.remove(offset..offset + 1);
        }
        Poll::Ready(true)
    }

    fn read_failed(&self) -> Option<OpenRead> {
        let (from, _) = self.failed.first_key_value()?;
        let (last, _) = self.failed.range(..from + READ_MAX).next_back()?;
        let read = ReadRecords {
            from: *from,
            count_max: (last - from + 1) as u32,
            ..ReadRecords::default()
        };
        let streams = Arc::clone(&self.streams);
        let answer = ask(streams, self.shard, self.stream, Request::Read(read)).boxed();
        Some(OpenRead { from: *from, answer })
    }

    /// Ends a loan without a commit. The partition lends the message again, unless it is finished.
    pub fn release(&mut self, offset: u64) {
        self.held.remove(offset..offset + 1);
    }

    /// Releases the finished messages. A reader stores a position instead of committing them.
    pub fn release_finished(&mut self) {
        for range in std::mem::take(&mut self.ended).ranges() {
            self.held.remove(range);
        }
    }

    /// Whether dead letters wait for the next commit.
    pub fn has_dead_letters(&self) -> bool {
        !self.ended.letters.is_empty()
    }

    /// Whether messages wait for a commit, and none is open.
    pub fn may_commit(&self) -> bool {
        self.commit.is_none() && !self.ended.is_empty()
    }

    /// Proposes the ended messages, as far as one log entry holds them. Requires `may_commit`.
    pub fn commit(&mut self) {
        let role = if self.has_dead_letters() {
            RoundRole::Skips
        } else {
            RoundRole::Joins
        };
        self.propose(Vec::new(), role);
    }

    /// Proposes a member's last commit now, with its unacknowledged messages. It repeats the open
    /// commit instead of waiting for it.
    pub fn commit_last(&mut self, attempts: Vec<Attempt>) {
        self.end_commit(false);
        if !self.ended.is_empty() || !attempts.is_empty() {
            self.propose(attempts, RoundRole::Skips);
        }
    }

    fn propose(&mut self, attempts: Vec<Attempt>, role: RoundRole) {
        let ended = self.ended.take_entry();
        let mut commands = Streams::dead_letter_commands(self.stream, self.rewinds, &ended.letters);
        let settle = Settle {
            finished: ended.finished.encode(),
            expired: ended.expired.encode(),
            attempts,
            ..Settle::default()
        };
        commands.push(Action::Settle(settle).command(self.stream, self.rewinds, None));
        let (done, has_succeeded) = oneshot::channel();
        self.streams.shards.propose_batch_as(
            self.shard,
            commands,
            role,
            // The member may have stopped waiting.
            Box::new(move |responses| _ = done.send(responses.is_ok())),
        );
        self.commit = Some(OpenCommit { ended, has_succeeded });
    }

    /// Polls the open commit, and yields whether it has succeeded. Stays pending if none is open.
    /// The messages of a failed commit wait for the next one.
    pub fn poll_commit(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        let Some(commit) = &mut self.commit else {
            return Poll::Pending;
        };
        let has_succeeded = ready!(commit.has_succeeded.poll_unpin(cx)).unwrap_or(false);
        self.end_commit(has_succeeded);
        Poll::Ready(has_succeeded)
    }

    fn end_commit(&mut self, has_succeeded: bool) {
        let Some(commit) = self.commit.take() else { return };
        if has_succeeded {
            for range in commit.ended.ranges() {
                self.held.remove(range);
            }
        } else {
            self.ended.append(commit.ended);
        }
    }

    /// Commits the ended messages, and then tells the leader that the member has left. If all tries
    /// fail, the leader notices the silence.
    pub async fn leave(mut self, member: Borrow, tries_max: usize) {
        self.cancel_request();
        // After a failure, the messages are delivered again.
        let mut has_succeeded = true;
        while has_succeeded {
            if self.may_commit() {
                self.commit();
            }
            if self.commit.is_some() {
                has_succeeded = std::future::poll_fn(|cx| self.poll_commit(cx)).await;
            } else if self.failed.is_empty() {
                break;
            } else {
                has_succeeded = std::future::poll_fn(|cx| self.poll_failed(cx)).await;
            }
        }
        let last = Request::Borrow(Borrow {
            rewinds: self.rewinds,
            leaves: true,
            ..member
        });
        for _ in 0..tries_max {
            let answer = ask(Arc::clone(&self.streams), self.shard, self.stream, last.clone());
            if answer.await.is_some() {
                return;
            }
        }
    }
}

/// Sends one request, and pauses if it fails.
async fn ask(streams: Arc<Streams>, shard: ShardId, stream: u64, request: Request) -> Option<Records> {
    let answer = streams.ask(shard, stream, request).await;
    if answer.is_none() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    answer
}

impl Ended {
    fn is_empty(&self) -> bool {
        self.finished.is_empty() && self.expired.is_empty() && self.letters.is_empty()
    }

    fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        let letters = self.letters.iter();
        let letters = letters.map(|(letter, _)| letter.offset..letter.offset + 1);
        self.finished.ranges().chain(self.expired.ranges()).chain(letters)
    }

    fn append(&mut self, other: Self) {
        self.finished.extend(&other.finished);
        self.expired.extend(&other.expired);
        self.letters.extend(other.letters);
    }

    /// The number of dead letters that fill a log entry, or `None` if all of them leave room.
    fn letters_filling_entry(&self) -> Option<usize> {
        let mut bytes = 0;
        let last = self.letters.iter().position(|(letter, record)| {
            bytes += letter.encoded_len() + record.encoded_len();
            bytes >= LETTERS_BYTES_MAX
        })?;
        Some(last + 1)
    }

    /// Takes as much as one log entry holds.
    fn take_entry(&mut self) -> Self {
        // A requeue keeps this order.
        self.letters.sort_by_key(|(letter, _)| letter.offset);
        let mut entry = std::mem::take(self);
        if let Some(count) = entry.letters_filling_entry() {
            self.letters = entry.letters.split_off(count);
        }
        entry
    }
}
