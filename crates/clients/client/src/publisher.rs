//! The job of `pub`: takes payloads from the input as fast as the broker accepts them.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use mqtt_codec::{Packet, Publish, QoS, ReasonCode};
use tokio::sync::mpsc::Receiver;
use tokio::time::{Sleep, sleep};

use crate::arguments::{PubArguments, topic_name};
use crate::console::Console;
use crate::failure::Failure;
use crate::job::{Job, Start};
use crate::link::Link;
use crate::net::new_publish;
use crate::outbox::Outbox;
use crate::settings::Settings;
use crate::stop::Stop;
use crate::{input, refusal};

const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Publisher {
    /// The message without its payload.
    template: Publish,
    payloads: Receiver<anyhow::Result<Bytes>>,
    /// The next payload, while it waits for the end of the pause.
    next: Option<Bytes>,
    delay: Duration,
    pause: Option<Pin<Box<Sleep>>>,
    /// Set when no more payloads are taken.
    input_result: Option<Result<(), Failure>>,
    outbox: Outbox,
}

pub(crate) fn prepare(arguments: &PubArguments) -> anyhow::Result<(Settings, Publisher)> {
    let mut settings = Settings::new(&arguments.common, &["publish"], arguments.topic.is_some())?;
    settings.reconnect_for.get_or_insert(RECONNECT_TIMEOUT);
    if arguments.qos == QoS::ExactlyOnce {
        settings.keep_session_for_failover();
    }
    let topic = match (&arguments.topic, &settings.url_topic) {
        (Some(topic), None) => topic.clone(),
        (None, Some(topic)) => topic_name(topic).context("wrong topic in -L")?,
        _ => bail!("name one topic, either with -t or at the end of -L"),
    };
    let empty = settings.properties.publish.message(topic, Bytes::new());
    let publisher = Publisher {
        template: Publish {
            topic_alias: settings.properties.topic_alias,
            ..new_publish(empty, arguments.qos, arguments.retain, None)
        },
        payloads: input::payloads(arguments)?,
        next: None,
        delay: arguments.repeat_delay,
        pause: None,
        input_result: None,
        outbox: Outbox::new(arguments.max_inflight),
    };
    Ok((settings, publisher))
}

impl Publisher {
    /// Ready when the input has ended and every message is answered.
    fn result(&self) -> Poll<Result<(), Failure>> {
        match &self.input_result {
            Some(result) if self.outbox.is_done() => Poll::Ready(result.clone()),
            _ => Poll::Pending,
        }
    }

    /// Moves one payload to the outbox, or notes the end of the input.
    fn poll_input(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.next.is_none() {
            match ready!(self.payloads.poll_recv(context)) {
                Some(Ok(payload)) => self.next = Some(payload),
                Some(Err(error)) => self.input_result = Some(Err(Failure::Fatal(format!("{error:#}")))),
                None => self.input_result = Some(Ok(())),
            }
        }
        if self.next.is_some()
            && let Some(pause) = &mut self.pause
        {
            ready!(pause.as_mut().poll(context));
        }
        if let Some(payload) = self.next.take() {
            let publication = self.template.publication.with_payload(payload);
            self.outbox.push(Publish {
                publication,
                ..self.template.clone()
            });
            self.pause = (!self.delay.is_zero()).then(|| Box::pin(sleep(self.delay)));
        }
        Poll::Ready(())
    }
}

impl Job for Publisher {
    const PRINTS: bool = false;

    fn connected(&mut self, link: &mut Link, start: Start) -> Result<(), Failure> {
        let refused = |code| Err(refusal::of_request("the message", code, None));
        if self.template.qos > link.accepted.qos_max {
            return refused(ReasonCode::QoSNotSupported);
        }
        if self.template.retain && !link.accepted.retain_available {
            return refused(ReasonCode::RetainNotSupported);
        }
        self.outbox.connected(link, start);
        Ok(())
    }

    fn can_receive(&self, _: &Link) -> bool {
        true
    }

    fn receive(&mut self, link: &mut Link, packet: Packet) -> Result<(), Failure> {
        match packet {
            // Deliveries of a resumed session stay unacknowledged, for its next subscriber.
            Packet::Publish(_) | Packet::PubRel(_) => Ok(()),
            _ => self.outbox.receive(link, &packet),
        }
    }

    fn poll(&mut self, link: &mut Link, context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        self.outbox.send(link)?;
        while self.input_result.is_none() && self.outbox.unsent() == 0 {
            ready!(self.poll_input(context));
            self.outbox.send(link)?;
        }
        self.result()
    }

    fn disconnected(&mut self, link: &Link) -> bool {
        self.outbox.count_confirmed(link);
        self.result().is_pending()
    }

    fn poll_offline(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Failure>> {
        if self.input_result.is_none() && self.outbox.is_done() {
            ready!(self.poll_input(context));
        }
        self.result()
    }

    fn awaits_answer(&self) -> bool {
        self.outbox.awaits_answer()
    }

    fn stop(&mut self, _: Stop) -> Result<(), Failure> {
        self.input_result.get_or_insert(Ok(()));
        Err(Failure::Interrupted)
    }

    async fn finish(self, result: Result<(), Failure>, console: Console) -> Result<(), Failure> {
        self.outbox.finish(result, console)
    }
}
