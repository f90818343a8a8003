//! This node's part in one integration: declares its stream, reports to its election, and runs it
//! while it is chosen.
//!
//! A *source* is an integration that publishes in this cluster. It runs only on a node with a
//! lease, and only under an epoch that the node was granted. Its messages carry that epoch, so the
//! destinations can refuse those of a runner that was replaced.

use std::sync::Arc;
use std::time::Duration;

use broker::operator::{DrainPhase, Operator};
use cluster::proto::{Candidate, DeclareStream, Stream, partition_request::Request};
use cluster::{CANDIDATE_TIMEOUT, StreamError, fault};
use futures_util::future::join3;
use metrics::Gauge;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::definition::Definition;
use crate::lane::wait_for;
use crate::metrics::Counters;
use crate::run::{History, IntegrationRun};

const REPORT_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const READY_POLL: Duration = Duration::from_millis(20);
const DECLARE_RETRY_DELAY: Duration = Duration::from_secs(1);
const GROW_RETRY_DELAY: Duration = Duration::from_secs(30);
/// A runner that has failed for so long lets the next node try. Its network or its secrets may be
/// the cause.
const FAILING_MAX: Duration = Duration::from_secs(60);

/// Runs until `stop`. `declared` gets the fingerprint of the last definition that was declared, or
/// that the cluster has refused.
pub(crate) async fn run(
    operator: Operator,
    definition: watch::Receiver<Arc<Definition>>,
    declared: watch::Sender<Option<u64>>,
    stop: CancellationToken,
) {
    // The series exist on every node, so that a rate does not miss the first count.
    let undeclared = Counters::new(&definition.borrow().name).undeclared;
    let declaring = declare(&operator, definition.clone(), &declared, &undeclared);
    let growing = grow(&operator, definition.clone());
    let mut candidate = LocalCandidate {
        operator: operator.clone(),
        definition,
        chosen_until: None,
        others: 0,
        epoch: None,
        epoch_request: None,
        running: None,
        history: Arc::default(),
    };
    stop.run_until_cancelled(join3(declaring, growing, candidate.stand()))
        .await;
    undeclared.set(0);
    candidate.withdraw().await;
}

/// Declares the stream after a start and after a change, and whenever it is missing. It is not
/// repeated in between, so nodes with different files do not fight.
async fn declare(
    operator: &Operator,
    mut current: watch::Receiver<Arc<Definition>>,
    done: &watch::Sender<Option<u64>>,
    undeclared: &Gauge,
) {
    let streams = operator.cluster().streams();
    let mut is_reported = false;
    loop {
        while !operator.cluster().is_ready() {
            sleep(READY_POLL).await;
        }
        let generation = streams.generation();
        let definition = Arc::clone(&current.borrow_and_update());
        let known = streams.find(&definition.stream_name());
        let is_due = *done.borrow() != Some(definition.fingerprint);
        if known
            .as_ref()
            .is_none_or(|known| is_due && !definition.fits(known))
        {
            let mut declaration = definition.declaration.clone();
            if known.is_some() {
                // `grow` changes these, so that a refusal holds up no other key.
                declaration.partitions = None;
                // The node that runs the integration changes the key.
                declaration.is_keyed_by_topic = None;
            }
            if let Err(error) = streams.declare(&definition.stream_name(), declaration).await {
                undeclared.set(1);
                if !is_reported {
                    is_reported = true;
                    warn!(integration = definition.name, %error, "integration does not collect messages yet: retrying");
                }
                // An upgrade waits for this node's readiness, so that must not wait for the
                // upgrade.
                if known.is_none() && !matches!(error, StreamError::Unavailable(_)) {
                    done.send_replace(Some(definition.fingerprint));
                }
                sleep(DECLARE_RETRY_DELAY).await;
                continue;
            }
        }
        is_reported = false;
        undeclared.set(0);
        done.send_replace(Some(definition.fingerprint));
        tokio::select! {
            biased;
            Ok(()) = current.changed() => {}
            () = streams.changed(generation) => {}
        }
    }
}

/// Gives the backlog the configured number of partitions. A refusal may pass, as in an upgrade.
async fn grow(operator: &Operator, mut current: watch::Receiver<Arc<Definition>>) {
    let streams = operator.cluster().streams();
    let mut reported = None;
    loop {
        let definition = Arc::clone(&current.borrow_and_update());
        let mut pause = DECLARE_RETRY_DELAY;
        let name = definition.stream_name();
        let wanted = definition
            .declaration
            .partitions
            .filter(|_| !definition.has_one_order);
        let shards = u32::from(operator.cluster().shards().count());
        let mut refusal = wanted.filter(|count| *count > shards).map(|count| {
            format!("`partitions = {count}` is more than `storage.shards` allows: lower it to {shards}")
        });
        if let Some((wanted, known)) = wanted.zip(streams.find(&name))
            && wanted.min(shards) as usize != known.shards.len()
            && definition.fits(&known)
            && operator.cluster().is_ready()
        {
            let declaration = DeclareStream {
                is_keyed_by_topic: None,
                ..definition.declaration.clone()
            };
            if let Err(error) = streams.declare(&name, declaration).await {
                if reported.replace(wanted) != Some(wanted) {
                    warn!(integration = definition.name, %error, "`partitions` is not applied");
                }
                refusal = Some(format!("`partitions = {wanted}` is not applied: {error}"));
                pause = GROW_RETRY_DELAY;
            }
        }
        definition.hints.lock().refused_partitions = refusal;
        tokio::select! {
            biased;
            Ok(()) = current.changed() => {}
            () = sleep(pause) => {}
        }
    }
}

/// This node as a candidate for running the integration.
struct LocalCandidate {
    operator: Operator,
    definition: watch::Receiver<Arc<Definition>>,
    /// The end of this node's role as the runner, unless the election confirms it again.
    chosen_until: Option<Instant>,
    /// The number of other candidates.
    others: u32,
    /// The last epoch that this node got for a source, and the request that is under way.
    epoch: Option<u64>,
    epoch_request: Option<JoinHandle<Option<u64>>>,
    running: Option<(Arc<IntegrationRun>, JoinHandle<()>)>,
    /// It is kept only for a run that follows at once, with the same target.
    history: Arc<History>,
}

impl LocalCandidate {
    async fn stand(&mut self) {
        let streams = Arc::clone(self.operator.cluster().streams());
        loop {
            let generation = streams.generation();
            let definition = Arc::clone(&self.definition.borrow_and_update());
            let stream = streams.find(&definition.stream_name());
            let lacks_lease = self.lacks_lease(&definition);
            let leaves = self.others > 0 && (self.is_draining() || lacks_lease);
            let steps_down = leaves || self.others > 0 && self.is_failing();
            if steps_down || lacks_lease {
                self.end_run().await;
            }
            if steps_down || !self.is_chosen() {
                self.chosen_until = None;
            }
            if let Some(stream) = &stream {
                self.report(&definition, stream, leaves).await;
            }
            self.steer(&definition, stream);
            tokio::select! {
                biased;
                _ = wait_for(self.running.as_mut().map(|(_, task)| task)) => self.running = None,
                granted = wait_for(self.epoch_request.as_mut()) => {
                    self.epoch = granted.ok().flatten();
                    self.epoch_request = None;
                }
                Ok(()) = self.definition.changed() => {}
                () = streams.changed(generation) => {}
                () = sleep(REPORT_INTERVAL) => {}
            }
        }
    }

    fn is_chosen(&self) -> bool {
        self.chosen_until.is_some_and(|until| Instant::now() < until)
    }

    /// Whether a source may not run here. Like a client, it outlasts a short lapse of the lease.
    fn lacks_lease(&self, definition: &Definition) -> bool {
        let cluster = self.operator.cluster();
        fault!(cluster.faults(), runs_without_lease => return false);
        definition.is_source && !cluster.keeps_clients()
    }

    fn lacks_epoch(&self, definition: &Definition, stream: &Stream) -> bool {
        definition.is_source && self.epoch != Some(stream.runner_epoch)
    }

    fn begin_epoch_request(&mut self, name: String) {
        let streams = Arc::clone(self.operator.cluster().streams());
        self.epoch_request = Some(tokio::spawn(async move {
            let epoch = streams.request_epoch(&name).await;
            if epoch.is_none() {
                sleep(REPORT_INTERVAL).await;
            }
            epoch
        }));
    }

    fn is_draining(&self) -> bool {
        self.operator.drain_progress().0 != DrainPhase::Serving
    }

    /// A pause that the target has asked for holds for all nodes, and only this one knows it.
    fn is_failing(&self) -> bool {
        self.running.as_ref().is_some_and(|(run, _)| {
            !run.history.breaker.lock().is_throttled(Instant::now())
                && run.context.health.failing_for() >= FAILING_MAX
        })
    }

    async fn report(&mut self, definition: &Definition, stream: &Stream, leaves: bool) {
        let cluster = self.operator.cluster();
        let asked_at = Instant::now();
        let mut candidate = Candidate {
            node: cluster.node_id().0,
            node_name: self.operator.node_name(),
            kind: definition.kind.to_string(),
            target: definition.address.clone(),
            is_running: self.chosen_until.is_some(),
            leaves,
            ..Candidate::default()
        };
        if let Some((run, _)) = &self.running {
            candidate.set_state(run.context.health.state());
            candidate.received = run.context.health.counters.received.of_run();
            candidate.refused = run.context.health.counters.refused.of_run();
            candidate.received_per_second = run.context.health.received_per_second();
            candidate.lag_records = run.context.health.lag_records();
            candidate.retried = run.context.health.longest_retried();
            candidate.hints = definition.hints.lock().current(candidate.retried.as_ref());
            if let Some((error, at)) = run.context.health.last_error() {
                let age_ms = at.elapsed().as_millis() as u64;
                candidate.error = error;
                candidate.error_at_ms = self.operator.date().unix_ms().saturating_sub(age_ms);
            }
        }
        let asking = cluster.streams().ask(
            stream.shard(0),
            stream.id,
            Request::Candidate(Box::new(candidate)),
        );
        let answer = timeout(REPORT_TIMEOUT, asking).await.ok().flatten();
        if let Some(election) = answer.and_then(|answer| answer.election) {
            let is_chosen = election.runner == cluster.node_id().0;
            self.chosen_until = is_chosen.then_some(asked_at + CANDIDATE_TIMEOUT);
            self.others = election.candidates.saturating_sub(u32::from(!leaves));
        }
    }

    /// Starts or stops the run. A changed one starts again once it has ended.
    fn steer(&mut self, definition: &Arc<Definition>, stream: Option<Arc<Stream>>) {
        let is_open = !self.operator.cluster().awaits_restore() && !self.operator.awaits_streams();
        let may_run = is_open && self.is_chosen() && !self.lacks_lease(definition);
        let mut wanted = stream.filter(|stream| may_run && !stream.is_paused);
        if let Some(stream) = wanted.take_if(|stream| self.lacks_epoch(definition, stream))
            && self.running.is_none()
            && self.epoch_request.is_none()
        {
            self.begin_epoch_request(stream.name.clone());
        }
        match (&self.running, wanted) {
            (Some((run, _)), Some(stream))
                if Arc::ptr_eq(&run.definition, definition)
                    && run.stream.id == stream.id
                    && run.stream.runner_epoch == stream.runner_epoch
                    && run.stream.shards == stream.shards => {}
            (Some((run, _)), _) if self.is_chosen() && run.definition.address == definition.address => {
                run.stop.cancel()
            }
            (Some((run, _)), _) => {
                run.hurry.cancel();
                self.history = Arc::default();
            }
            (None, Some(stream)) => {
                info!(
                    integration = definition.name,
                    target = definition.address,
                    "integration runs on this node"
                );
                let run = Arc::new(IntegrationRun::new(
                    &self.operator,
                    definition,
                    stream,
                    Arc::clone(&self.history),
                ));
                self.running = Some((Arc::clone(&run), tokio::spawn(run.deliver())));
            }
            (None, None) => self.history = Arc::default(),
        }
    }

    async fn end_run(&mut self) {
        if let Some((run, task)) = &mut self.running {
            run.hurry.cancel();
            // A panic has ended the process.
            let _ = task.await;
        }
        self.running = None;
    }

    /// Ends the run, and lets another node take over at once.
    async fn withdraw(&mut self) {
        self.end_run().await;
        let definition = Arc::clone(&self.definition.borrow());
        if let Some(stream) = self.operator.cluster().streams().find(&definition.stream_name()) {
            self.report(&definition, &stream, true).await;
        }
    }
}
