//! Restores each line of a backup once, also while clients use the shard.
//!
//! A client may connect before its session is restored, or between two of its messages. Its session
//! is then *merged*: it gets the saved subscriptions that it lacks, and the remaining messages at
//! the end of its queue. Its connection stays: a reconnect would repeat the messages in flight, and
//! with Clean Start delete the others.

use cluster_proto::{
    RestoreMessage, RestoreSession, SavedLine, rejected::Reason, shard_command::Command,
    shard_response::Response,
};

use super::session::SessionId;
use super::subscribe::ParsedSubscription;
use super::{ApplyContext, Effect, Outcome, ShardState, answer, is_other_user};
use crate::protocol::HARMLESS_RESTORES;

/// The `restored_backup` of a session that this command creates. Without the record of lines, the
/// messages that it has got are unknown, so it matches no backup.
pub(super) fn backup_of(context: &ApplyContext, command: &RestoreSession) -> u64 {
    match command.line {
        Some(_) => command.backup,
        None if context.protocol >= HARMLESS_RESTORES => u64::MAX,
        None => 0,
    }
}

impl ShardState {
    /// The line of a backup that a command must restore only once.
    #[inline]
    pub(super) fn saved_line_of(&self, command: &Command) -> Option<SavedLine> {
        match command {
            Command::RestoreSession(session) => {
                // The answer to this repetition names the routes that are still to be announced.
                let id = self.sessions.find(&session.client);
                let is_unused = id.is_some_and(|id| self.is_of_backup(id, session.backup));
                if is_unused { None } else { session.line }
            }
            Command::RestoreMessage(message) => message.line,
            Command::Retain(retain) => retain.line,
            Command::SetTimer(timer) => timer.line,
            _ => None,
        }
    }

    /// Applies a command unless its line was restored before. A line that is rejected or finds no
    /// room is not recorded, so that the next restore tries it again.
    pub(super) fn restore_once(
        &mut self,
        context: &ApplyContext,
        line: &SavedLine,
        command: Command,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        if self.restored.has(line) {
            return Ok(answer::existed(vec![true]));
        }
        let response = self.apply_new(context, command, effects)?;
        match &response.response {
            Some(Response::Ending(_)) => {}
            Some(Response::Appended(appended)) if appended.dropped > 0 => {}
            _ => self.restored.add(line),
        }
        Ok(response)
    }

    /// Whether a saved session may be merged into the one that its client has now.
    pub(super) fn may_merge(&self, context: &ApplyContext, id: SessionId, saved: &RestoreSession) -> bool {
        let Some(session) = self.sessions.get(id) else {
            return false;
        };
        let is_persistent = session.expiry_s != 0 && session.is_alive(context.now_ms);
        saved.line.is_some_and(|line| line.is_foreign)
            && is_persistent
            && session.restored_backup == 0
            && !is_other_user(&saved.user, &session.user)
    }

    pub(super) fn merge_session(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        mut saved: RestoreSession,
        mut missing: Vec<ParsedSubscription>,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let (_, session) = self.sessions.get_mut(id).ok_or(Reason::Malformed)?;
        let lacks = |filter: &str| session.subscriptions.get(filter).is_none();
        missing.retain(|(_, filter, _)| lacks(filter));
        saved.streams.retain(|position| lacks(&position.subscription));
        session.restored_backup = saved.backup;
        self.sessions.session_changed(id);
        self.add_saved_subscriptions(context, id, &missing, saved.streams, effects);
        Ok(self.subscribed(context, id, &missing, vec![false]))
    }

    /// Whether a session that is in use takes this saved message.
    pub(super) fn takes_late(&self, id: SessionId, saved: &RestoreMessage) -> bool {
        let session = self.sessions.get(id);
        saved.line.is_some() && session.is_some_and(|session| session.restored_backup == saved.backup)
    }
}
