//! Converts the sessions and retained messages of a mosquitto.db to a backup for `ctl restore`.

mod bridges;
mod lines;
mod room;
#[cfg(test)]
mod tests;
mod unfinished;

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use mqtt_topic::{SubscriptionFilter, TopicName};
use toml::Table;

use crate::findings::{Findings, SourceLine};
use crate::mosquitto_db::{self, Database, Stage};
use crate::output::Output;

/// Start of the default `local_clientid` of a Mosquitto bridge.
const BRIDGE_PREFIX: &str = "local.";

/// The part of a database that a cluster can restore.
#[derive(Debug)]
pub(super) struct Backup<'a> {
    database: Database<'a>,
    /// The backup lines for the queues of bridges.
    backlogs: Vec<serde_json::Value>,
    /// Unix time from which the remaining lifetimes are counted.
    now_s: u64,
}

impl<'a> Backup<'a> {
    /// Converts the content of a file.
    ///
    /// # Errors
    /// The file is damaged, or has another format.
    pub(super) fn read(
        file: &Path,
        bytes: &'a [u8],
        configuration: &Table,
        allows_unfinished: bool,
        findings: &mut Findings,
    ) -> anyhow::Result<Self> {
        let database = mosquitto_db::read(bytes).with_context(|| file.display().to_string())?;
        #[allow(
            clippy::disallowed_methods,
            reason = "Mosquitto saves times of the wall clock"
        )]
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        let mut backup = Self {
            database,
            backlogs: Vec::new(),
            now_s,
        };
        backup.convert(
            configuration,
            allows_unfinished,
            &SourceLine::new(file, 0),
            findings,
        );
        Ok(backup)
    }

    /// Makes room for the sessions of `file` in `output`. Without one, checks the configuration that an
    /// `earlier` import wrote, or else the defaults.
    pub(super) fn make_room(
        &self,
        file: &Path,
        mut output: Option<&mut Output>,
        earlier: &Path,
        findings: &mut Findings,
    ) {
        let configuration = configuration(output.as_deref_mut(), earlier);
        let place = SourceLine::new(file, 0);
        room::admit_client_ids(
            &self.database,
            &configuration,
            output.as_deref_mut(),
            &place,
            findings,
        );
        room::make(&self.database, &configuration, output, &place, findings);
    }

    /// Writes the backup, and prints how to restore it.
    pub(super) fn write(&self, file: &Path) -> anyhow::Result<()> {
        let Self { database, now_s, .. } = self;
        let retained = lines::retained(database, *now_s);
        let sessions = lines::sessions(database, *now_s);
        ctl::write_backup(file, "mosquitto", retained, &self.backlogs, sessions)?;
        let queued: usize = database.clients.values().map(|client| client.queue.len()).sum();
        eprintln!(
            "{} written: {} sessions, {queued} queued messages, {} retained messages",
            file.display(),
            database.clients.len(),
            database.retained.len()
        );
        eprintln!(
            "start the new cluster with --await-restore, and run: flotilla ctl restore {}",
            file.display()
        );
        Ok(())
    }

    fn convert(
        &mut self,
        configuration: &Table,
        allows_unfinished: bool,
        place: &SourceLine,
        findings: &mut Findings,
    ) {
        unfinished::report(&self.database, allows_unfinished, place, findings);
        // Before sessions are removed: an acknowledged message outlives the session of its publisher.
        unfinished::route(&mut self.database, self.now_s);
        self.remove_unusable_messages(place, findings);
        bridges::move_queues(self, configuration, place, findings);
        self.report_bridge_queues(place, findings);
        self.remove_ended_sessions(place, findings);
        self.check_sessions(place, findings);
        if !verifies_names(configuration) {
            // These clients are anonymous here, and a session with an owner would refuse them.
            for client in self.database.clients.values_mut() {
                client.user = "";
            }
        }
        let unsaved = "Mosquitto does not save `$share` subscriptions, or sessions whose last CONNECT had \
                       Clean Start: those clients have to subscribe again, even if they get Session Present";
        findings.note(place, "", unsaved);
        if !self.database.is_from_shutdown {
            let text = "Mosquitto saved this file while it was running, so later messages are missing: stop \
                        it with SIGTERM, wait until it has exited, and import again";
            findings.warning(place, "", text);
        }
    }

    /// Warns of messages that wait for a remote broker. Older versions of Mosquitto save the session of
    /// a bridge without an expiry interval, and still resume it.
    fn report_bridge_queues(&self, place: &SourceLine, findings: &mut Findings) {
        for (id, client) in &self.database.clients {
            let count = client.queue.len();
            if count > 0 && (id.starts_with(BRIDGE_PREFIX) || client.expiry_s == 0) {
                let text = format!(
                    "{count} queued messages will not be forwarded if this is the session of a bridge: run \
                     Mosquitto until the remote broker has them, stop it, and import again"
                );
                findings.warning(place, id, text);
            }
        }
    }

    fn remove_ended_sessions(&mut self, place: &SourceLine, findings: &mut Findings) {
        self.database.clients.retain(|id, client| {
            let has_ended = client.expiry_s == 0 || is_past(client.expires_at_s, self.now_s);
            if has_ended {
                findings.note(
                    place,
                    id,
                    "left out: the session has expired, or has no expiry interval",
                );
            }
            !has_ended
        });
    }

    /// Reports the sessions of bridges, and removes invalid filters. A cluster would refuse the whole
    /// session for one of them.
    fn check_sessions(&mut self, place: &SourceLine, findings: &mut Findings) {
        for (id, client) in &mut self.database.clients {
            if id.starts_with(BRIDGE_PREFIX) {
                let text = "this looks like the session of a Mosquitto bridge, whose queue no client will \
                            fetch: after the restore, remove it with `flotilla ctl sessions delete`";
                findings.warning(place, id, text);
            }
            client.subscriptions.retain(|subscription| {
                let parsed = SubscriptionFilter::parse(subscription.filter.as_str().into());
                if let Err(error) = &parsed {
                    let text = format!("{error}; the subscription is left out");
                    findings.warning(place, &subscription.filter, text);
                }
                parsed.is_ok()
            });
        }
    }

    /// Removes the queued and retained messages that a cluster would not store.
    fn remove_unusable_messages(&mut self, place: &SourceLine, findings: &mut Findings) {
        let Database {
            messages,
            clients,
            retained,
            ..
        } = &mut self.database;
        messages.retain(|_, message| match TopicName::parse(message.topic.into()) {
            Ok(topic) => !topic.is_reserved() && !topic.is_bridge_state(),
            Err(error) => {
                findings.warning(place, message.topic, format!("{error}; the message is left out"));
                false
            }
        });
        let mut left_out = 0;
        for client in clients.values_mut() {
            client.queue.retain(|delivery| {
                let is_kept = messages.get(&delivery.message).is_some_and(|message| {
                    // After its PUBREC, the client waits for PUBREL even if the message has expired.
                    let is_due =
                        delivery.stage == Stage::Received || !is_past(message.expires_at_s, self.now_s);
                    delivery.qos > 0 && is_due
                });
                left_out += usize::from(!is_kept);
                is_kept
            });
        }
        retained.retain(|id| {
            let is_kept = messages.get(id).is_some_and(|message| {
                !message.payload.is_empty() && !is_past(message.expires_at_s, self.now_s)
            });
            left_out += usize::from(!is_kept);
            is_kept
        });
        if left_out > 0 {
            let text = format!(
                "{left_out} messages are left out: they have expired, are queued with QoS 0, or have a \
                 topic that clients cannot publish to, such as `$SYS`"
            );
            findings.note(place, "", text);
        }
    }
}

/// The configuration in `output`, or else the one that an `earlier` import wrote.
pub(super) fn configuration(output: Option<&mut Output>, earlier: &Path) -> Table {
    let text = match output {
        Some(output) => output.configuration(Path::new("")),
        None => std::fs::read_to_string(earlier).unwrap_or_default(),
    };
    text.parse().unwrap_or_default()
}

/// Whether clients can prove a user name. That is assumed if there is no imported configuration.
fn verifies_names(configuration: &Table) -> bool {
    let Some(listeners) = configuration.get("listeners").and_then(toml::Value::as_array) else {
        return true;
    };
    let mut sections = listeners.iter().chain(configuration.get("auth"));
    sections.any(|section| {
        ["password_file", "client_ca", "http"]
            .iter()
            .any(|key| section.get(key).is_some())
    })
}

fn is_past(time_s: Option<u64>, now_s: u64) -> bool {
    time_s.is_some_and(|time_s| time_s <= now_s)
}
