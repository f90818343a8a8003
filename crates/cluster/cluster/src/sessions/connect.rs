//! Acquiring and ending sessions. A large session ends in parts, so that no log entry takes long to
//! apply.
//!
//! For example, a clean start replaces a session with 2,500 queued messages. Each `Connect`
//! *releases* (frees) up to 1,000 of them. The shard answers `Ending` while some are left, and the
//! command is then proposed again.

use cluster_proto::{
    Connect, DiscardWill, EndSession, Owner, ShardId, ShardResponse, shard_command::Command,
    shard_response::Response,
};

use super::Sessions;
use crate::base::{ProposeError, fault};
use crate::shard::command;

/// Number of subscriptions and deliveries that one command releases. Applying it takes one or two
/// milliseconds.
const RELEASED_PER_BATCH: u32 = 1_000;
/// Each time after this many parts, their size grows by `RELEASED_PER_BATCH`, so that a client does
/// not wait long for the end of a very large old session.
const PARTS_PER_SIZE_STEP: u32 = 20;

impl Sessions {
    /// Maximum number of subscriptions and deliveries that the next command may release.
    pub(crate) fn release_max(&self, parts_before: u32) -> u32 {
        RELEASED_PER_BATCH * (1 + parts_before / PARTS_PER_SIZE_STEP)
    }

    /// Deletes a session's will. Returns whether it had one. Before protocol 10, any stored session
    /// counts as having one.
    ///
    /// # Errors
    /// The shard has no leader with a quorum, or this node is stopping.
    pub async fn discard_will(&self, client: &str) -> Result<bool, ProposeError> {
        let shard = self.shards.shard_of_client(client);
        let client = client.to_owned();
        let discard = command(Command::DiscardWill(DiscardWill { client }));
        let answer = self.shards.request(shard, discard).await?;
        Ok(matches!(answer.response, Some(Response::Done(done)) if done.existed.is_empty()))
    }

    /// Acquires a client id for a connection.
    ///
    /// # Errors
    /// The shard has no leader with a quorum, or this node is stopping.
    pub async fn connect(&self, mut connect: Connect) -> Result<ShardResponse, ProposeError> {
        let shard = self.shards.shard_of_client(&connect.client);
        connect.records_takeover = true;
        fault!(self.local.config.faults, ignores_arrivals => connect.arrived_ms = 0);
        let mut first_owner = None;
        let mut answer = self
            .request_in_parts(shard, &mut first_owner, |release_max, is_ending| {
                // `existing_only` rejects clients without a session. This client had one, which the
                // first part has ended.
                connect.existing_only &= !is_ending;
                connect.release_max = release_max;
                Command::Connect(connect.clone())
            })
            .await?;
        if let Some(Response::Connected(connected)) = &mut answer.response {
            connected.previous = first_owner.or(connected.previous);
            fault!(self.local.config.faults, forgets_retained => connected.retained.clear());
        }
        Ok(answer)
    }

    /// Ends a session and its connection.
    ///
    /// # Errors
    /// The shard has no leader with a quorum, or this node is stopping. The session may still end
    /// later.
    pub async fn end_session(&self, client: &str) -> Result<(), ProposeError> {
        self.request_end(client, EndSession::default()).await.map(drop)
    }

    /// Ends a session unless its client is connected. Returns whether it has ended one.
    ///
    /// # Errors
    /// As for [`Self::end_session`].
    pub async fn end_offline_session(&self, client: &str) -> Result<bool, ProposeError> {
        let terms = EndSession {
            only_if_offline: true,
            ..EndSession::default()
        };
        self.request_end(client, terms).await
    }

    /// Like `end_offline_session`, if the client has been away for over seven days.
    pub(crate) async fn end_forgotten_session(&self, client: &str) -> Result<bool, ProposeError> {
        let terms = EndSession {
            only_if_forgotten: true,
            ..EndSession::default()
        };
        self.request_end(client, terms).await
    }

    async fn request_end(&self, client: &str, terms: EndSession) -> Result<bool, ProposeError> {
        let shard = self.shards.shard_of_client(client);
        // The first part ends a large session. A tick may release the rest before the next part.
        let mut has_ended = false;
        let end = |release_max, is_ending| {
            has_ended = is_ending;
            Command::EndSession(EndSession {
                client: client.to_owned(),
                release_max,
                ..terms
            })
        };
        let answer = self.request_in_parts(shard, &mut None, end).await?;
        Ok(has_ended || matches!(answer.response, Some(Response::Done(_))))
    }

    /// Proposes a command repeatedly until the session that it ends has nothing left. Every part
    /// releases something, so the number of parts is limited by the size of the session.
    ///
    /// `next` builds the command from `release_max` and from whether an earlier part has ended the
    /// session. `first_owner` is set to the connection that owned the session before: only the
    /// answer to the first part names it.
    async fn request_in_parts(
        &self,
        shard: ShardId,
        first_owner: &mut Option<Owner>,
        mut next: impl FnMut(u32, bool) -> Command,
    ) -> Result<ShardResponse, ProposeError> {
        let mut parts = 0;
        loop {
            let next = next(self.release_max(parts), parts > 0);
            let answer = self.shards.request(shard, command(next)).await?;
            let Some(Response::Ending(ending)) = &answer.response else {
                return Ok(answer);
            };
            *first_owner = first_owner.or(ending.previous);
            parts += 1;
        }
    }
}
