//! The job of `sub`: selects the messages to print, and runs the receiver's side of the QoS flows.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io::{self, IsTerminal};
use std::num::NonZeroU16;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use mqtt_codec::{Acknowledgement, Packet, Publication, Publish, QoS};
use mqtt_topic::TopicName;
use time::OffsetDateTime;

use crate::arguments::SubArguments;
use crate::console::Console;
use crate::failure::Failure;
use crate::format::Format;
use crate::job::{Job, Start};
use crate::link::Link;
use crate::marker::Marker;
use crate::net::{Inbox, new_publish};
use crate::outbox::Outbox;
use crate::output::Output;
use crate::settings::Settings;
use crate::stop::Stop;
use crate::subscriptions::Subscriptions;

/// Most removals of retained messages that wait for their acknowledgement.
const REMOVAL_WINDOW: u16 = 100;
/// Most removals that wait to be sent. Reading cannot pause for them: it brings their answers.
const REMOVALS_MAX: usize = 1_000_000;
/// Longest wait for standard output after the connection has ended.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Subscriber<'a> {
    arguments: &'a SubArguments,
    subscriptions: Subscriptions,
    format: Format,
    is_terminal: bool,
    output: Output,
    printed: u64,
    /// Further messages are neither printed nor acknowledged, so a session keeps them.
    is_ending: bool,
    inbox: Inbox,
    /// Whether the user has asked for a session that outlives the command.
    keeps_session: bool,
    aliases: HashMap<NonZeroU16, TopicName>,
    removals: Outbox,
    marker: Option<Marker>,
}

pub(crate) fn prepare(arguments: &SubArguments) -> anyhow::Result<(Settings, Subscriber<'_>)> {
    let mut settings = Settings::new(
        &arguments.common,
        &["subscribe", "unsubscribe"],
        !arguments.topic.is_empty(),
    )?;
    settings.run_for = arguments.wait;
    if arguments.retain_as_published {
        settings.require_v5("--retain-as-published")?;
    }
    let mut subscriptions = Subscriptions::new(arguments, &settings)?;
    let mut marker = None;
    if arguments.snapshot {
        // Earlier versions cannot report a denied marker, so the command would wait for ever.
        settings.require_v5("--snapshot")?;
        subscriptions.refuse_shared()?;
        let client_id = arguments.common.session.id.as_deref();
        subscriptions.add(marker.insert(Marker::new(arguments.marker.as_ref(), client_id)));
    }
    let connect = &settings.connect;
    let keeps_session = !connect.clean_start || connect.properties.session_expiry_interval > Some(0);
    if arguments.qos != QoS::AtMostOnce {
        settings.keep_session_for_failover();
    }
    let format = match &arguments.format {
        Some(format) => format.clone(),
        None if arguments.json => Format::parse("%j")?,
        None if arguments.verbose => Format::Verbose,
        None => Format::Payload,
    };
    let subscriber = Subscriber {
        arguments,
        subscriptions,
        marker,
        format,
        is_terminal: io::stdout().is_terminal(),
        output: Output::default(),
        printed: 0,
        is_ending: arguments.exit_after_subscribe,
        inbox: Inbox::default(),
        keeps_session,
        aliases: HashMap::new(),
        removals: Outbox::new(REMOVAL_WINDOW),
    };
    Ok((settings, subscriber))
}

/// The result of the command after a failed write. A reader that has left is no failure.
fn output_ended(error: &io::Error) -> Result<(), Failure> {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Ok(()),
        _ => Err(Failure::Fatal(format!(
            "cannot write to standard output: {error}"
        ))),
    }
}

impl Subscriber<'_> {
    /// Whether more is left than printing. An open QoS 2 flow counts in a persistent session, whose
    /// next subscriber would print the message again.
    fn needs_broker(&self) -> bool {
        !self.is_ending
            || self.subscriptions.awaits_answer()
            || !self.removals.is_done()
            || (self.keeps_session && self.inbox.awaits_release())
    }

    fn receive_message(&mut self, link: &mut Link, publish: &Publish) -> Result<(), Failure> {
        let is_repeated = publish.dup && self.inbox.is_repeated(publish);
        if !is_repeated {
            self.is_ending |= self.arguments.retained_only && !publish.retain;
            if self.is_ending {
                return Ok(());
            }
            match &self.marker {
                Some(marker) if marker.is(&publish.publication) => {
                    self.is_ending = true;
                    if self.keeps_session {
                        self.subscriptions.remove(marker, link)?;
                    }
                }
                Some(marker) if marker.hides(&publish.publication) => {}
                _ => self.consume(publish)?,
            }
        }
        self.output.acks.extend(self.inbox.accept(publish));
        Ok(())
    }

    fn send_marker(&mut self, link: &mut Link) -> Result<(), Failure> {
        match &mut self.marker {
            Some(marker) if !self.is_ending => marker.send(link),
            _ => Ok(()),
        }
    }

    fn is_for_marker(&mut self, ack: &Acknowledgement) -> Result<bool, Failure> {
        self.marker
            .as_mut()
            .map_or(Ok(false), |marker| marker.check_puback(ack))
    }

    fn consume(&mut self, publish: &Publish) -> Result<(), Failure> {
        let topic = publish.publication.topic();
        let filter_out = &self.arguments.filter_out;
        if filter_out.iter().any(|filter| filter.matches(topic)) {
            return Ok(());
        }
        if self.arguments.remove_retained && publish.retain && publish.publication.payload_len() > 0 {
            self.remove_retained(topic)?;
        }
        if self.arguments.no_retained && publish.retain {
            return Ok(());
        }
        if let Some(text) = self
            .format
            .render(publish, OffsetDateTime::now_utc(), self.is_terminal)
        {
            self.output.bytes.extend(text);
            self.output
                .bytes
                .extend((!self.arguments.no_newline).then_some(b'\n'));
        }
        self.printed += 1;
        self.is_ending = self.arguments.count == Some(self.printed);
        Ok(())
    }

    fn remove_retained(&mut self, topic: &TopicName) -> Result<(), Failure> {
        if self.removals.unsent() >= REMOVALS_MAX {
            return Err(Failure::Fatal(
                "too many retained messages to remove: use a narrower filter".to_owned(),
            ));
        }
        let empty = Publication::new(topic.compact(), Bytes::new());
        let removal = new_publish(empty, QoS::AtLeastOnce, true, None);
        self.removals.push(removal);
        Ok(())
    }

    fn resolve_alias(&mut self, mut publish: Publish) -> Result<Publish, Failure> {
        let Some(alias) = publish.topic_alias else {
            return Ok(publish);
        };
        let topic = publish.publication.topic();
        if !topic.as_str().is_empty() {
            self.aliases.insert(alias, topic.compact());
        }
        let unknown = || Failure::Fatal(format!("the broker used the unknown topic alias {alias}"));
        let topic = self.aliases.get(&alias).ok_or_else(unknown)?;
        publish.publication = publish.publication.with_topic(topic.clone());
        Ok(publish)
    }
}

impl Job for Subscriber<'_> {
    const PRINTS: bool = true;

    fn connected(&mut self, link: &mut Link, start: Start) -> Result<(), Failure> {
        self.output.forget_acks();
        self.aliases.clear();
        self.marker.iter_mut().for_each(Marker::reset);
        self.removals.connected(link, start);
        if start == Start::SessionLost {
            self.inbox = Inbox::default();
            link.console.warn(
                "the session is new, so messages in between were missed. Keep it with -q 1 and -x or -c",
            );
        }
        // Subscribing again in the same session repeats the retained messages. A snapshot needs
        // that, since a session does not keep those with QoS 0.
        let is_subscribed =
            start != Start::First && link.accepted.session_present && !self.subscriptions.awaits_answer();
        if !is_subscribed || self.marker.is_some() && !self.is_ending {
            self.subscriptions.send(link)?;
        }
        Ok(())
    }

    fn can_receive(&self, link: &Link) -> bool {
        self.output.has_room() && link.has_room()
    }

    fn receive(&mut self, link: &mut Link, packet: Packet) -> Result<(), Failure> {
        match packet {
            Packet::Publish(publish) => {
                let publish = self.resolve_alias(publish)?;
                self.receive_message(link, &publish)
            }
            Packet::PubRel(release) => link.send(&self.inbox.release(release.packet_id)),
            Packet::SubAck(ack) => {
                self.subscriptions
                    .check_suback(&ack, self.marker.as_ref(), link.console)?;
                self.send_marker(link)
            }
            Packet::PubAck(ref ack) if self.is_for_marker(ack)? => Ok(()),
            Packet::UnsubAck(ack) => self.subscriptions.check_unsuback(&ack),
            other => self.removals.receive(link, &other),
        }
    }

    fn poll(&mut self, link: &mut Link, context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        let mut due = Vec::new();
        let flushed = self.output.poll_flush(context, &mut due);
        for packet in &due {
            link.send(packet)?;
        }
        if let Err(error) = ready!(flushed) {
            return Poll::Ready(output_ended(&error));
        }
        // A retained message is removed only after it is written.
        self.removals.send(link)?;
        if self.is_ending && !self.awaits_answer() && self.removals.is_done() {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    }

    fn disconnected(&mut self, _: &Link) -> bool {
        self.needs_broker()
    }

    fn poll_offline(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        match ready!(self.output.poll_flush(context, &mut Vec::new())) {
            Err(error) => Poll::Ready(output_ended(&error)),
            Ok(()) if self.needs_broker() => Poll::Pending,
            Ok(()) => Poll::Ready(Ok(())),
        }
    }

    fn awaits_answer(&self) -> bool {
        let awaits_release = self.is_ending && self.output.is_idle() && self.inbox.awaits_release();
        awaits_release
            || self.marker.as_ref().is_some_and(Marker::awaits_answer)
            || self.subscriptions.awaits_answer()
            || self.removals.awaits_answer()
    }

    fn stop(&mut self, stop: Stop) -> Result<(), Failure> {
        self.is_ending = true;
        let has_goal =
            self.arguments.count.is_some() || self.arguments.exit_after_subscribe || self.arguments.snapshot;
        match stop {
            Stop::TimeLimit => Err(Failure::TimedOut),
            Stop::Signal if has_goal => Err(Failure::Interrupted),
            Stop::Signal | Stop::OutputClosed => Ok(()),
        }
    }

    async fn finish(mut self, result: Result<(), Failure>, console: Console) -> Result<(), Failure> {
        let flush = poll_fn(|context| self.output.poll_flush(context, &mut Vec::new()));
        if tokio::time::timeout(FLUSH_TIMEOUT, flush).await.is_err() {
            console.warn("standard output is not being read: the last messages were not printed");
        }
        self.removals.finish(result, console)
    }
}
