//! The commands of a log entry, in which appends to the same stream are joined.
//!
//! Each device's report arrives as a command of its own. Every replica would decode, apply and
//! answer it separately. For example, appends to the streams A, B and A become two commands, and
//! the first and the third caller get copies of the same response.

use bytes::Bytes;
use cluster_proto::partition_command::Action;
use cluster_proto::shard_command::Command;
use cluster_proto::{AppendRecord, ShardCommand, ShardResponse};
use prost::Message;

use super::batch::COMMAND_BYTES;

/// Messages for a stream share a command up to this size.
pub const JOINED_BYTES_MAX: usize = 16 << 10;

/// The commands of the next entry.
#[derive(Default)]
pub(super) struct Commands {
    list: Vec<ShardCommand>,
    bytes: usize,
    /// The appends that later ones may join, at most one for each stream.
    open: Vec<OpenAppend>,
    joins: Joins,
}

struct OpenAppend {
    stream: u64,
    /// The command's position in `Commands::list`, and among all commands that were added.
    position: usize,
    number: usize,
    /// The records that follow the command's own.
    later: Vec<Bytes>,
    /// The size of all its records.
    bytes: usize,
}

/// Pairs of a joined command and the earlier one that took its records. Commands are numbered in
/// the order in which they were added.
#[derive(Default)]
pub(super) struct Joins(Vec<(usize, usize)>);

/// The stream of a command that changes a partition.
fn stream_of(command: &ShardCommand) -> Option<u64> {
    match &command.command {
        Some(Command::Partition(partition)) => Some(partition.stream),
        _ => None,
    }
}

/// The settings and the records of an append that may be joined. An outbox may resend a message,
/// and the shard detects that for whole commands only. The same holds for an outdated fence, and
/// for an overdraft.
fn as_joinable(command: &mut ShardCommand) -> Option<(&mut AppendRecord, &mut Bytes)> {
    let Some(Command::Partition(partition)) = &mut command.command else {
        return None;
    };
    match (&mut partition.action, &mut partition.body) {
        (Some(Action::Append(append)), Some(body))
            if append.source_shard.is_none() && !append.may_overdraw && command.fence.is_none() =>
        {
            Some((append, &mut body.payload))
        }
        _ => None,
    }
}

impl Commands {
    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// The size that counts towards the bound of an entry.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds the commands of a proposal. `bytes` is their size before any is joined.
    pub(super) fn add(&mut self, commands: Vec<ShardCommand>, bytes: usize) {
        self.bytes += bytes;
        if self.list.is_empty() && commands.iter().all(|command| stream_of(command).is_none()) {
            // Most entries of a quiet node have one proposal, whose list can be kept.
            self.list = commands;
            return;
        }
        for mut command in commands {
            match self.join(&mut command) {
                Some(earlier) => {
                    let number = self.count();
                    self.joins.0.push((number, earlier));
                }
                None => self.push(command),
            }
        }
    }

    /// The number of commands that were added.
    fn count(&self) -> usize {
        self.list.len() + self.joins.0.len()
    }

    /// Moves an append's records to the open append of its stream, and returns that one's number.
    fn join(&mut self, command: &mut ShardCommand) -> Option<usize> {
        let stream = stream_of(command)?;
        let open = self.open.iter_mut().find(|open| open.stream == stream)?;
        let whole_bytes = command.encoded_len() + COMMAND_BYTES;
        let (append, records) = as_joinable(command)?;
        if open.bytes + records.len() > JOINED_BYTES_MAX {
            return None;
        }
        let (earlier, _) = as_joinable(&mut self.list[open.position])?;
        earlier.more += append.more + 1;
        // A rewind and the age limit take this as the time of the command's newest message.
        earlier.stored_at_ms = earlier.stored_at_ms.max(append.stored_at_ms);
        open.bytes += records.len();
        self.bytes -= whole_bytes - records.len();
        open.later.push(std::mem::take(records));
        Some(open.number)
    }

    /// Adds a command of its own. No later append to its stream may overtake it.
    fn push(&mut self, mut command: ShardCommand) {
        if let Some(stream) = stream_of(&command) {
            if let Some(index) = self.open.iter().position(|open| open.stream == stream) {
                self.open.swap_remove(index).close(&mut self.list);
            }
            if let Some((_, records)) = as_joinable(&mut command) {
                let number = self.count();
                self.open.push(OpenAppend {
                    stream,
                    position: self.list.len(),
                    number,
                    later: Vec::new(),
                    bytes: records.len(),
                });
            }
        }
        self.list.push(command);
    }

    /// Returns the commands of the entry, and the key to their responses.
    pub(super) fn finish(mut self) -> (Vec<ShardCommand>, Joins) {
        for open in self.open {
            open.close(&mut self.list);
        }
        (self.list, self.joins)
    }
}

impl OpenAppend {
    /// Gives the command all its records. Encoded lists of records are joined by concatenation.
    fn close(self, commands: &mut [ShardCommand]) {
        if !self.later.is_empty()
            && let Some((_, records)) = as_joinable(&mut commands[self.position])
        {
            let mut all = Vec::with_capacity(self.bytes);
            all.extend_from_slice(records);
            for later in &self.later {
                all.extend_from_slice(later);
            }
            *records = all.into();
        }
    }
}

impl Joins {
    /// Turns the responses of the entry into one for each added command.
    pub(super) fn spread(&self, responses: Vec<ShardResponse>) -> Vec<ShardResponse> {
        if self.0.is_empty() {
            return responses;
        }
        let mut all: Vec<ShardResponse> = Vec::with_capacity(responses.len() + self.0.len());
        let mut responses = responses.into_iter();
        let mut joins = self.0.iter().peekable();
        loop {
            let response = match joins.next_if(|(number, _)| *number == all.len()) {
                Some((_, earlier)) => all.get(*earlier).cloned(),
                None => responses.next(),
            };
            let Some(response) = response else { break };
            all.push(response);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use cluster_proto::shard_response::Response;
    use cluster_proto::{Appended, Publication, Settle};

    use super::super::batch::size_of;
    use super::*;

    fn command(stream: u64, append: AppendRecord, records: &str) -> ShardCommand {
        let body = Publication {
            payload: Bytes::copy_from_slice(records.as_bytes()),
            ..Publication::default()
        };
        Action::Append(append).command(stream, 0, Some(body))
    }

    /// An append of one message for each letter.
    fn append(stream: u64, records: &str, stored_at_ms: u64) -> ShardCommand {
        let append = AppendRecord {
            more: records.len() as u32 - 1,
            stored_at_ms,
            ..AppendRecord::default()
        };
        command(stream, append, records)
    }

    fn joined(proposed: &[ShardCommand]) -> (Vec<ShardCommand>, Joins) {
        let mut commands = Commands::default();
        for command in proposed.chunks(1) {
            commands.add(command.to_vec(), size_of(command));
        }
        commands.finish()
    }

    fn response(sessions: u32) -> ShardResponse {
        let response = Some(Response::Appended(Appended {
            sessions,
            ..Appended::default()
        }));
        ShardResponse { response }
    }

    #[test]
    fn appends_to_a_stream_share_a_command_and_its_response() {
        let other = ShardCommand::default();
        let proposed = [
            append(1, "a", 7),
            append(2, "x", 7),
            append(1, "bc", 9),
            other.clone(),
            append(2, "y", 6),
        ];
        let (commands, joins) = joined(&proposed);
        assert_eq!(commands, [append(1, "abc", 9), append(2, "xy", 7), other]);
        let responses = joins.spread([1, 2, 3].map(response).into());
        assert_eq!(responses, [1, 2, 1, 3, 2].map(response));
        assert_eq!(joins.spread(vec![response(1)]), [response(1)]);
    }

    #[test]
    fn no_append_overtakes_another_command_of_its_stream() {
        let from_outbox = AppendRecord {
            source_shard: Some(0),
            ..AppendRecord::default()
        };
        let between = [
            command(1, from_outbox, "b"),
            Action::Settle(Settle::default()).command(1, 0, None),
            append(1, &"b".repeat(JOINED_BYTES_MAX), 0),
        ];
        for command in between {
            let proposed = [append(1, "a", 0), command, append(1, "c", 0)];
            assert_eq!(joined(&proposed).0, proposed);
        }
    }
}
