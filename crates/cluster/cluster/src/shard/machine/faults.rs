//! Fault injection in a replica: changes entries before they are applied. Each `fault!` runs only
//! if its switch is on, and disables one safeguard, so that tests can show that they notice.

use cluster_proto::{ShardCommand, ShardEntry, Tracking, shard_command::Command};
use cluster_state::ShardState;

use super::Shard;
use crate::base::{FaultInjection, fault};

impl Shard {
    /// Changes an entry according to the node's fault injection.
    pub(super) fn inject_faults(&self, state: &ShardState, mut entry: ShardEntry) -> ShardEntry {
        let faults = self.node.faults;
        fault!(faults, own_time => entry.now_ms += 1 + self.node.node_id.0 % 1000);
        fault!(faults, no_numbers => entry.origin = None);
        for command in &mut entry.commands {
            if let Some(command) = &mut command.command {
                change_fields(faults, command, entry.now_ms);
            }
            fault!(faults, no_epochs => forge_epoch(state, command));
        }
        entry
    }
}

/// Applies the faults that do not depend on the shard's state.
fn change_fields(faults: FaultInjection, command: &mut Command, now_ms: u64) {
    match command {
        Command::Acknowledge(acknowledge) => {
            fault!(faults, forgets_outcomes => acknowledge.outcomes.clear());
        }
        Command::Append(append) => {
            fault!(faults, no_numbers => append.source_shard = None);
            fault!(faults, repeats_outboxes => append.source_shard = None);
            fault!(faults, shares_in_order => append.source_floor = None);
            fault!(faults, forgets_tracking => append.set_tracking(Tracking::None));
        }
        Command::Disconnect(disconnect) => {
            fault!(faults, forgets_sent => disconnect.sent_before = Some(0));
        }
        Command::PublishOnce(publish) => {
            let unique = publish.key.iter().copied().take(24).chain(now_ms.to_be_bytes());
            fault!(faults, forgets_keys => publish.key = unique.collect());
        }
        Command::SetTimer(set) => {
            let Some(timer) = set
                .publication
                .as_mut()
                .and_then(|message| message.timer.as_mut())
            else {
                return;
            };
            fault!(faults, halves_delays => timer.delay_s /= 2);
            fault!(faults, forgets_tenants => timer.tenant_key = 1);
            let unique = timer.id.iter().copied().take(8).chain(now_ms.to_be_bytes());
            fault!(faults, ignores_timer_keys => timer.id = unique.collect());
        }
        _ => {}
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
