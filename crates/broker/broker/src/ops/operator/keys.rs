//! Finds the message of an idempotency key in order to cancel it, and removes a tenant's keys.

use cluster::proto::{
    ForgetKeys, KeyRecord, rejected::Reason, shard_command::Command, shard_response::Response,
};
use cluster::{ProposeError, ShardId};
use futures_util::future::try_join_all;

use super::{Cause, IdempotencyKey, Operator};
use crate::limits::refusal::Limited;

pub(super) const KEYS_NEED_UPGRADE: &str =
    "idempotency keys need version 0.8 on all nodes, so nothing was done: finish the upgrade";

impl Operator {
    /// The record of a key, once its message has reached all destinations. An unused key becomes a
    /// cancelled one, because its message may still wait in a frozen node.
    ///
    /// # Errors
    /// The reason why the request has to be repeated.
    pub async fn close_key(&self, key: &IdempotencyKey) -> Result<KeyRecord, String> {
        if !self.node.has_keys() {
            return Err(KEYS_NEED_UPGRADE.to_owned());
        }
        let cancelled = KeyRecord {
            is_cancelled: true,
            ..KeyRecord::default()
        };
        let command = cluster::command(Command::PublishOnce(key.command(&self.node, cancelled)));
        let shards = self.node.cluster.shards();
        let shard = self.node.shard_of_key(&key.hash());
        let answer = shards.request(shard, command).await;
        match answer.map_err(|error| error.to_string())?.response {
            Some(Response::Key(first)) if shards.outbox_delivered(shard, first.outbox_number).await => {
                Ok(first)
            }
            Some(Response::Rejected(rejected)) if rejected.reason() == Reason::QueueFull => {
                Err(Cause::limited(Limited::Keys).to_string())
            }
            _ => Err("the message of this key may still be on its way: repeat the request".to_owned()),
        }
    }

    pub(super) async fn forget_keys(&self, tenant: &str) -> Result<(), ProposeError> {
        if !self.node.has_keys() {
            return Ok(());
        }
        let shards = self.node.cluster.shards();
        let tenant = tenant.to_owned();
        let command = cluster::command(Command::ForgetKeys(ForgetKeys { tenant }));
        let requests = (0..shards.count()).map(|shard| shards.request(ShardId(shard), command.clone()));
        try_join_all(requests).await.map(drop)
    }
}
