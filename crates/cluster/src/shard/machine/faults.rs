//! Fault injection in a replica: changes entries before they are applied.

use cluster_proto::{ShardCommand, ShardEntry, shard_command::Command};
use cluster_state::ShardState;

use super::Shard;

impl Shard {
    /// Changes an entry according to the node's fault injection.
    pub(super) fn inject_faults(&self, state: &ShardState, mut entry: ShardEntry) -> ShardEntry {
        let faults = self.node.faults;
        if faults.own_time() {
            entry.now_ms += 1 + self.node.node_id.0 % 1000;
        }
        if faults.no_numbers() {
            entry.origin = None;
        }
        for command in &mut entry.commands {
            if faults.no_numbers()
                && let Some(Command::Append(append)) = &mut command.command
            {
                append.source_shard = None;
            }
            if faults.no_epochs() {
                forge_epoch(state, command);
            }
        }
        entry
    }
}

/// Replaces the command's epoch by the present owner's, so that former owners are accepted.
fn forge_epoch(state: &ShardState, command: &mut ShardCommand) {
    let (client, epoch) = match &mut command.command {
        Some(Command::Disconnect(command)) => (&command.client, &mut command.epoch),
        Some(Command::Subscribe(command)) => (&command.client, &mut command.epoch),
        Some(Command::Unsubscribe(command)) => (&command.client, &mut command.epoch),
        Some(Command::Acknowledge(command)) => (&command.client, &mut command.epoch),
        Some(Command::Receive(command)) => (&command.client, &mut command.epoch),
        Some(Command::Inbound(command)) => (&command.client, &mut command.epoch),
        Some(Command::Release(command)) => (&command.client, &mut command.epoch),
        _ => return,
    };
    if let Some(session) = state.session(client) {
        *epoch = session.owner.epoch;
    }
}
