//! All connections of a run: opening them, controlling them, and collecting their results.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use bytestring::ByteString;
use mqtt_codec::QoS;
use mqtt_topic::TopicName;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;

use crate::client::Client;
use crate::context::Context;
use crate::driver::{Driver, Outcome, Stage};
use crate::flow::Flow;
use crate::oracle::GroupTrackers;
use crate::plan::Plan;
use crate::publisher::{PublishSchedule, Publisher, Starvation, Topics};
use crate::report::Report;
use crate::subscriber::Subscriber;

/// Maximum number of connections opened at the same time.
pub(crate) const OPENING_MAX: usize = 64;
/// Maximum number of unacknowledged QoS 1 and 2 messages of a publisher with a fixed rate.
const PACED_WINDOW: usize = 1000;

/// The connections of a run, and the channel that controls them.
pub(crate) struct Fleet<'a> {
    pub(crate) context: &'a Context,
    pub(crate) plan: &'a Plan,
    options: PublishOptions,
    pub(crate) stage: watch::Sender<Stage>,
    subscribers: Vec<JoinHandle<Outcome>>,
    publishers: Vec<JoinHandle<Outcome>>,
    flows: Vec<Arc<Flow>>,
    /// Set if the subscribers share the messages of a publisher.
    group: Option<GroupTrackers>,
}

/// Behaviour of the publishers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PublishOptions {
    /// Whether messages are in flight until the subscribers have received them, rather than only
    /// until the broker has acknowledged them.
    pub(crate) waits_for_receivers: bool,
    pub(crate) retain: bool,
    pub(crate) numbered_topics: bool,
    /// Messages of each publisher, if limited. Another fleet may have published them.
    pub(crate) limit: Option<u64>,
}

impl<'a> Fleet<'a> {
    /// Creates a fleet without connections. Each message of the plan goes to `plan.receivers`
    /// subscribers.
    pub(crate) fn new(context: &'a Context, plan: &'a Plan, options: PublishOptions) -> Self {
        let acknowledgements = u16::from(context.args.qos() != QoS::AtMostOnce);
        let receivers = if options.waits_for_receivers {
            plan.receivers
        } else {
            0
        };
        let window = if context.args.rate.is_some() {
            PACED_WINDOW
        } else {
            context.args.window
        };
        let flow = |_| Arc::new(Flow::new(window, receivers + acknowledgements));
        let (stage, _) = watch::channel(Stage::Load);
        Self {
            context,
            plan,
            options,
            stage,
            subscribers: Vec::new(),
            publishers: Vec::new(),
            flows: plan.topics.iter().map(flow).collect(),
            group: plan.is_shared.then(|| GroupTrackers::new(plan.topics.len())),
        }
    }

    /// Connects and subscribes all subscribers before starting any of them.
    pub(crate) async fn start_subscribers(&mut self) -> anyhow::Result<()> {
        let context = self.context;
        let clients = connect_all(context, 's', context.args.persistent, self.plan.filters()).await?;
        self.drive_subscribers(clients);
        Ok(())
    }

    /// Starts subscribers that are already connected.
    pub(crate) fn drive_subscribers(&mut self, clients: Vec<Client>) {
        let context = self.context;
        for (number, (client, plan)) in clients.into_iter().zip(&self.plan.subscribers).enumerate() {
            let flows = if self.options.waits_for_receivers {
                self.flows[plan.sources.clone()].to_vec()
            } else {
                Vec::new()
            };
            let subscriber = match &self.group {
                Some(group) => Subscriber::member(group.clone(), flows),
                None => Subscriber::new(plan.sources.start as u32, plan.sources.len(), flows),
            };
            let (stats, stage) = (context.stats.clone(), self.stage.subscribe());
            let driver = Driver::drive(client, stats, None, Some(subscriber), stage);
            self.subscribers
                .push(context.workers.handle(number).spawn(driver));
        }
    }

    /// Connects all publishers, and then starts them together.
    pub(crate) async fn start_publishers(&mut self) -> anyhow::Result<()> {
        let context = self.context;
        let clients = connect_all(context, 'p', false, vec![Vec::new(); self.plan.topics.len()]).await?;
        let start_ns = context.stats.now_ns();
        for (number, client) in clients.into_iter().enumerate() {
            let (stats, stage) = (context.stats.clone(), self.stage.subscribe());
            let publisher = self.publisher(number, start_ns)?;
            let driver = Driver::drive(client, stats, Some(publisher), None, stage);
            self.publishers.push(context.workers.handle(number).spawn(driver));
        }
        Ok(())
    }

    fn publisher(&self, number: usize, start_ns: u64) -> anyhow::Result<Publisher> {
        let args = &self.context.args;
        let topic = &self.plan.topics[number];
        let parse = |topic: String| {
            let parsed = TopicName::parse(ByteString::from(topic.as_str()));
            parsed.map_err(|error| anyhow::anyhow!("invalid topic {topic}, check --prefix: {error}"))
        };
        let topics = match self.plan.turns {
            _ if self.options.numbered_topics => Topics::Numbered(format!("{topic}/")),
            1 => Topics::Fixed(vec![parse(topic.clone())?]),
            turns => {
                let topics = (0..turns).map(|turn| parse(format!("{topic}/{turn}")));
                Topics::Fixed(topics.collect::<Result<_, _>>()?)
            }
        };
        // Stagger the publishers, so that the messages of all together are evenly spaced.
        let pace = args.rate.map(|rate| {
            let offset = Duration::from_secs_f64(number as f64 / rate);
            let interval = Duration::from_secs_f64(self.plan.topics.len() as f64 / rate);
            PublishSchedule::new(start_ns + offset.as_nanos() as u64, interval)
        });
        Ok(Publisher {
            source: u32::try_from(number)?,
            window: self.flows[number].window(),
            flow: self.flows[number].clone(),
            topics,
            qos: args.qos(),
            retain: self.options.retain,
            payload_length: args.payload,
            limit: self.options.limit,
            pace,
            loss_timeout: args.loss_timeout(),
            starvation: Starvation::default(),
            given_up: 0,
            arena: BytesMut::new(),
        })
    }

    /// Whether all published messages have been acknowledged and received.
    pub(crate) fn has_all(&self) -> bool {
        self.context.stats.delivered() >= self.expected() && self.flows.iter().all(|flow| flow.is_idle())
    }

    /// Whether every publisher has published `count` messages and the broker has acknowledged them.
    pub(crate) fn has_published(&self, count: u64) -> bool {
        self.flows
            .iter()
            .all(|flow| flow.published() >= count && flow.is_idle())
    }

    /// Number of deliveries expected for the messages published so far.
    pub(crate) fn expected(&self) -> u64 {
        self.published() * u64::from(self.plan.receivers)
    }

    /// Number of messages published so far.
    pub(crate) fn published(&self) -> u64 {
        self.flows.iter().map(|flow| flow.published()).sum()
    }

    /// Whether any connection has ended. None should before `Stage::Stop`.
    pub(crate) fn has_failed(&self) -> bool {
        self.subscribers
            .iter()
            .chain(&self.publishers)
            .any(JoinHandle::is_finished)
    }

    /// Disconnects all clients and adds their results to the report.
    pub(crate) async fn stop(self, report: &mut Report) -> anyhow::Result<()> {
        // Sending fails only if all connections have ended; their outcomes contain the reasons.
        let _ = self.stage.send(Stage::Stop);
        for publisher in self.publishers {
            report.add_outcome(publisher.await?);
        }
        let count = |flow: &Arc<Flow>| self.options.limit.unwrap_or_else(|| flow.published());
        let published: Vec<u64> = self.flows.iter().map(count).collect();
        for (subscriber, plan) in self.subscribers.into_iter().zip(&self.plan.subscribers) {
            let trackers = report.add_outcome(subscriber.await?);
            report.add_trackers(&trackers, &published[plan.sources.clone()]);
        }
        if let Some(group) = self.group {
            report.add_trackers(&group.lock(), &published);
            // The members of a shared subscription receive in any order.
            report.out_of_order = None;
        }
        Ok(())
    }
}

/// Opens one connection for each list of filters and subscribes to them, a limited number at a
/// time. With several brokers, the publisher and the subscriber of the same number use different
/// ones.
pub(crate) async fn connect_all(
    context: &Context,
    role: char,
    persistent: bool,
    filters: Vec<Vec<String>>,
) -> anyhow::Result<Vec<Client>> {
    let permits = Arc::new(Semaphore::new(OPENING_MAX));
    let qos = context.args.qos();
    let tasks: Vec<_> = filters
        .into_iter()
        .enumerate()
        .map(|(number, filters)| {
            let target = context.target(number + usize::from(role == 'p'));
            let identity = context.identity(role, number, persistent);
            let permits = permits.clone();
            context.workers.handle(number).spawn(async move {
                let _permit = permits.acquire().await?;
                let mut client = Client::connect(&target, &identity).await?;
                client.subscribe(&filters, qos).await?;
                anyhow::Ok(client)
            })
        })
        .collect();
    let mut clients = Vec::with_capacity(tasks.len());
    for task in tasks {
        clients.push(task.await??);
    }
    Ok(clients)
}
