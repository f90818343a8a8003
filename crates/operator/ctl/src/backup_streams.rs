//! The streams and groups in a backup of sessions: a line with each definition, followed by the
//! lines of its messages.

use std::collections::{BTreeMap, HashMap};

use api::{
    Call, RestoreStream, SavedStream, SavedStreamMessage, StreamMessagesQuery, StreamRestored, routes,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use terminal::plain;

use super::backup::readers::Places;
use super::backup::record::LineRecord;
use super::backup::{Saver, expiry};
use super::backup_lines::BackupLine;
use super::backup_pace::Pace;
use super::{Ctl, Refused, parse};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StreamLine {
    Stream(SavedStream),
    StreamMessage(SavedStreamMessage),
}

pub(super) fn is_stream_line(line: &Value) -> bool {
    line.get("stream").or(line.get("stream_message")).is_some()
}

/// Number of backup lines of each kind. Groups count as streams.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct StreamCount {
    pub(super) streams: u64,
    pub(super) messages: u64,
}

impl StreamCount {
    pub(super) fn summary(&self) -> String {
        format!(
            "{} streams and groups with {} messages",
            self.streams, self.messages
        )
    }
}

/// The status with which the node has refused a request.
pub(super) fn status_of(error: &anyhow::Error) -> Option<u16> {
    error.downcast_ref::<Refused>().map(|refused| refused.status)
}

/// The definitions of all streams and groups.
pub(super) fn definitions(ctl: &Ctl<'_>) -> anyhow::Result<Vec<SavedStream>> {
    let query = api::SavedStreamsQuery {
        with_raise_qos_0: true,
        with_in_flight_max: true,
        with_paused: true,
    };
    Ok(ctl.ask(routes::save_streams(&query))?.items)
}

/// Whether the cluster still lists the stream or group with this name and origin.
fn exists(ctl: &Ctl<'_>, name: &str, origin: &str) -> anyhow::Result<bool> {
    let all = definitions(ctl)?;
    Ok(all
        .iter()
        .any(|stream| stream.name == name && stream.origin == origin))
}

/// Writes a stream or group with its messages.
pub(super) fn back_up(
    saver: &mut Saver<'_>,
    stream: SavedStream,
    count: &mut StreamCount,
) -> anyhow::Result<()> {
    let (ctl, scope) = (saver.ctl, saver.scope);
    let name = stream.name.clone();
    let origin = stream.origin.clone();
    let mut next = Some(String::new());
    saver.lines.write_line(&json!(StreamLine::Stream(stream)))?;
    count.streams += 1;
    while let Some(after) = next {
        let query = StreamMessagesQuery {
            name: name.clone(),
            after,
            with_arrival: true,
        };
        let part = match ctl.ask(routes::save_stream_messages(&query)) {
            // A proxy can answer 404 as well, so the status alone proves no deletion.
            Err(error) if status_of(&error) == Some(404) && !exists(ctl, &name, &origin)? => {
                eprintln!(
                    "flotilla: {}: deleted during the backup, which has only a part of it",
                    plain(&name)
                );
                break;
            }
            part => part?,
        };
        // The stream may have had wider filters.
        for message in part.items.into_iter().filter(|message| scope.has(&message.topic)) {
            let mut line = json!(StreamLine::StreamMessage(message));
            expiry::add_date(&mut line["stream_message"]);
            saver.lines.write_line(&line)?;
            count.messages += 1;
        }
        saver.progress.update(|| format!("writing {}", count.summary()));
        next = part.next;
    }
    Ok(())
}

/// The results of the lines so far.
#[derive(Default, Serialize)]
pub(super) struct StreamResults {
    /// Streams that have all their messages now, and the messages that were new.
    pub(super) restored: StreamCount,
    /// Messages that were restored earlier.
    known: u64,
    #[serde(skip)]
    pub(super) expired: u64,
    newer: StreamCount,
    deleted: StreamCount,
    pub(super) failed: StreamCount,
}

impl StreamResults {
    pub(super) fn summary(&self) -> String {
        let mut lines = format!("restored: {}\n", self.restored.summary());
        if self.known > 0 {
            lines += &format!(
                "restored earlier: {} messages of streams and groups\n",
                self.known
            );
        }
        for (what, count) in [
            ("left unchanged, since they still exist", &self.newer),
            ("restored earlier and deleted since", &self.deleted),
            ("not restored", &self.failed),
        ] {
            if count.streams > 0 {
                lines += &format!("{what}: {}\n", count.summary());
            }
        }
        lines
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Restoring,
    Newer,
    Deleted,
    /// A request has failed. Later messages are not sent, or a repeated restore would skip the gap.
    Failed,
}

/// Restores the lines of streams and groups.
pub(super) struct StreamRestore<'a> {
    ctl: &'a Ctl<'a>,
    backup: String,
    /// The stream of the latest lines, with its unsent messages.
    current: Option<(RestoreStream, State)>,
    unsent_bytes: usize,
    record: LineRecord,
    /// The number of the latest line.
    number: u64,
    /// The places of the messages so far, by the name of their stream.
    places: HashMap<String, Places>,
    pub(super) read: StreamCount,
    pub(super) results: StreamResults,
}

impl<'a> StreamRestore<'a> {
    pub(super) fn new(ctl: &'a Ctl<'a>, backup: String, record: LineRecord) -> Self {
        Self {
            ctl,
            backup,
            record,
            number: 0,
            current: None,
            unsent_bytes: 0,
            places: HashMap::new(),
            read: StreamCount::default(),
            results: StreamResults::default(),
        }
    }

    pub(super) fn add(&mut self, line: &BackupLine, number: u64, pace: &mut Pace) -> anyhow::Result<()> {
        match line.parse()? {
            StreamLine::Stream(stream) => {
                self.end_stream(pace)?;
                self.number = number;
                self.record.advance(number - 1, false);
                self.read.streams += 1;
                self.places
                    .insert(stream.name.clone(), Places::Appended(BTreeMap::new()));
                let (backup, items) = (self.backup.clone(), Vec::new());
                self.current = Some((
                    RestoreStream {
                        backup,
                        stream,
                        items,
                    },
                    State::Restoring,
                ));
            }
            StreamLine::StreamMessage(message) => {
                let Some((request, _)) = &mut self.current else {
                    return Err(line.wrong("a `stream_message` has to follow its `stream`"));
                };
                self.number = number;
                self.read.messages += 1;
                // A dead letter stays until an operator has dealt with it.
                if message.expires_in_s == Some(0) && message.dead_letter.is_none() {
                    self.results.expired += 1;
                    return Ok(());
                }
                // Only streams have readers, and their names have no `$` in front.
                if !request.stream.name.starts_with('$')
                    && let Some(places) = self.places.get_mut(&request.stream.name)
                {
                    places.add(message.partition, message.offset);
                }
                self.unsent_bytes += line.text.len();
                request.items.push(message);
                if pace.is_full(request.items.len(), self.unsent_bytes) {
                    self.send(pace)?;
                }
            }
        }
        Ok(())
    }

    /// Gives a session's reader of a stream its offsets in the restored one. Returns false if it has
    /// to read messages again.
    pub(super) fn place_reader(&self, reader: &mut Value) -> bool {
        let Ok(saved) = Vec::<u64>::deserialize(&reader["saved_offsets"]) else {
            return true;
        };
        let places = reader["stream"].as_str().and_then(|name| self.places.get(name));
        let Some(offsets) = places.and_then(|places| places.convert(&saved)) else {
            return false;
        };
        reader["offsets"] = offsets.into();
        true
    }

    /// Sends the rest of the current stream, if there is one.
    pub(super) fn end_stream(&mut self, pace: &mut Pace) -> anyhow::Result<()> {
        self.send(pace)?;
        match self.current.take() {
            Some((_, State::Restoring)) => self.results.restored.streams += 1,
            Some((_, State::Newer)) => self.results.newer.streams += 1,
            Some((_, State::Deleted)) => self.results.deleted.streams += 1,
            Some((_, State::Failed)) => self.results.failed.streams += 1,
            None => {}
        }
        Ok(())
    }

    fn send(&mut self, pace: &mut Pace) -> anyhow::Result<()> {
        let Some((request, state)) = &mut self.current else {
            return Ok(());
        };
        let count = request.items.len() as u64;
        let mut restored = 0;
        if *state == State::Restoring {
            pace.wait(request.items.len());
            self.record.advance(self.number, true);
            let call = self
                .record
                .mark(routes::restore_stream(&*request), vec![self.number]);
            let answer = post(self.ctl, &request.stream.name, call)?;
            let (next_state, places) = match &answer {
                None => (State::Failed, Some(Places::Unknown)),
                Some(answer) if answer.is_newer => (State::Newer, Some(Places::Unchanged)),
                Some(answer) if answer.is_deleted => (State::Deleted, None),
                Some(answer) if answer.keeps_partitions => (State::Restoring, None),
                Some(_) => (State::Restoring, Some(Places::Unknown)),
            };
            if let Some(places) = places {
                self.places.insert(request.stream.name.clone(), places);
            }
            *state = next_state;
            restored = answer.map_or(0, |answer| answer.restored);
        }
        match state {
            State::Restoring => self.results.known += count.saturating_sub(restored),
            State::Newer => self.results.newer.messages += count,
            State::Deleted => self.results.deleted.messages += count,
            State::Failed => self.results.failed.messages += count,
        }
        self.results.restored.messages += restored;
        request.items.clear();
        self.unsent_bytes = 0;
        Ok(())
    }
}

/// Sends one request. `None`: it has failed, and the restore goes on with the next stream.
fn post(ctl: &Ctl<'_>, name: &str, call: Call<StreamRestored>) -> anyhow::Result<Option<StreamRestored>> {
    let name = plain(name);
    let body = match ctl.send(call) {
        Err(error) if status_of(&error).is_some_and(|status| !matches!(status, 401 | 403)) => {
            eprintln!(
                "flotilla: {name}: not restored completely: {}",
                plain(&error.to_string())
            );
            return Ok(None);
        }
        body => body?,
    };
    let answer: StreamRestored = parse(&body)?;
    if answer.is_newer {
        eprintln!("flotilla: {name}: it still exists, and stays as it is");
    }
    Ok(Some(answer))
}
