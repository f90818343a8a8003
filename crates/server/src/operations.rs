//! Implements the HTTP API for operators: translates between the types of the API and those of the
//! broker and the cluster.

mod access_lists;
mod alarms;
pub(crate) mod certificates;
mod clients;
mod messages;
mod overview;
mod refusals;
mod sessions;
mod topics;
mod trace;

use std::collections::HashMap;
use std::sync::{Arc, PoisonError};
use std::time::Instant;

use admin::access_lists::AccessLists;
use admin::views::{
    CertificateView, ClientDetail, ClientView, Covers, DrainCause, DrainView, Explanation, ListenerView,
    Message, NodeView, Outcome, Overview, Page, Refusals, ReloadView, Restore, RestoreOutcome, RetainedView,
    RouteView, SessionLines, Setting, ShareView, SubscriptionView, TraceLine, Watched,
};
use admin::{
    AdminError, Answer, ClientQuery, ExplainQuery, Operations, RefusalQuery, RetainedQuery, TopicQuery,
    TraceQuery,
};
use broker::Broker;
use broker::config::Config;
use broker::operator::{DrainPhase, Operator};
use cluster::{Cluster, LeaveState};
use tokio::sync::mpsc;

use crate::build;
use crate::cluster_admin::leave_state;
use crate::cluster_admin::{NodeAdmin, SharedBroker, format_node_id};
use crate::log::LogControl;
use crate::reload::Reloader;

/// Implements the API for this node.
pub(crate) struct NodeOperations {
    pub(crate) broker: SharedBroker,
    pub(crate) cluster: Arc<NodeAdmin>,
    pub(crate) config: Config,
    pub(crate) listeners: Vec<ListenerView>,
    pub(crate) log: Arc<LogControl>,
    pub(crate) reloader: Arc<Reloader>,
    pub(crate) started: Instant,
}

/// Names of the cluster members by node id, read once per request.
struct MemberNames(HashMap<u64, String>);

impl MemberNames {
    fn of(operator: &Operator) -> Self {
        let members = operator.cluster().status().members;
        let mut names: HashMap<u64, String> = members
            .into_iter()
            .map(|member| (member.node, member.name))
            .collect();
        // This node is not among the members before it has joined, and after it has left.
        names
            .entry(operator.cluster().node_id())
            .or_insert_with(|| operator.node_name());
        Self(names)
    }

    fn get(&self, node: u64) -> String {
        self.0.get(&node).cloned().unwrap_or_else(|| format_node_id(node))
    }

    /// Finds a member by its name or its formatted id.
    fn find(&self, wanted: &str) -> Option<u64> {
        let mut found = self
            .0
            .iter()
            .filter(|(node, name)| *name == wanted || format_node_id(**node) == wanted);
        found.next().map(|(node, _)| *node)
    }
}

impl NodeOperations {
    fn operator(&self) -> Result<Operator, AdminError> {
        let broker = self.broker.read().unwrap_or_else(PoisonError::into_inner);
        match broker.as_ref() {
            Some(broker) => Ok(broker.operator()),
            None => Err(AdminError::Unavailable("the node is stopping".to_owned())),
        }
    }

    fn name(&self) -> String {
        self.config.node.shown_name()
    }

    fn covers_all(&self, operator: &Operator) -> Covers {
        self.covers(operator, operator.cluster().shards().into())
    }

    fn covers(&self, operator: &Operator, shards: usize) -> Covers {
        Covers {
            node: self.name(),
            shards: shards as u32,
            of: u32::from(operator.cluster().shards()),
        }
    }
}

const DRAINED: &str = "drained";
const HAS_LEFT: &str = "the node has left the cluster for good: stop it. To add its machine again, start it with \
                        an empty data directory";

/// The error of a node that is not ready. A node that has left says that instead of `reason`.
fn not_ready(cluster: &Cluster, reason: &str) -> AdminError {
    let reason = match cluster.leaving() {
        LeaveState::Left => "this node has left the cluster: ask another node",
        LeaveState::Leaving | LeaveState::Staying => reason,
    };
    AdminError::Unavailable(reason.to_owned())
}

/// Progress of a drain. `None` while the node is in service.
fn drain_view(operator: &Operator) -> Option<DrainView> {
    let (phase, remaining) = operator.drain_progress();
    let phase = match phase {
        DrainPhase::Serving => return None,
        DrainPhase::Waiting => "waiting",
        DrainPhase::HandingOver => "handing over",
        DrainPhase::Asking => "asking",
        DrainPhase::Drained => DRAINED,
    };
    Some(DrainView {
        phase: phase.to_owned(),
        remaining_connections: remaining as u64,
        cause: match operator.cluster().leaving() {
            LeaveState::Leaving | LeaveState::Left => DrainCause::Leave,
            LeaveState::Staying if operator.is_stopping() => DrainCause::Shutdown,
            LeaveState::Staying => DrainCause::Operator,
        },
    })
}

impl Operations for NodeOperations {
    fn node(&self) -> NodeView {
        let broker = self.broker.read().unwrap_or_else(PoisonError::into_inner);
        let node = broker.as_ref().map_or(0, Broker::node_id);
        let drain = broker.as_ref().and_then(|broker| drain_view(&broker.operator()));
        let leave = broker.as_ref().map(|broker| broker.cluster().leaving());
        let state = match (broker.as_ref(), &drain) {
            (None, _) => "stopping",
            (Some(_), Some(drain)) if drain.phase == DRAINED => DRAINED,
            (Some(_), Some(_)) => "draining",
            (Some(broker), None) if broker.is_ready() => "ready",
            (Some(_), None) => "not ready",
        };
        NodeView {
            name: self.name(),
            node_id: format_node_id(node),
            version: build::VERSION.to_owned(),
            commit: build::COMMIT.to_owned(),
            uptime_s: self.started.elapsed().as_secs(),
            state: state.to_owned(),
            membership: leave_state(leave.unwrap_or(LeaveState::Staying)),
            overload_level: broker.as_ref().map_or(0, |broker| broker.overload_level()),
            drain,
            listeners: self.listeners.clone(),
        }
    }

    fn access_lists(&self) -> Result<Box<dyn AccessLists>, AdminError> {
        let cluster = self.operator()?.cluster().clone();
        if !cluster.is_ready() {
            let reason =
                "this node is not ready, so its users, rules and bans may be out of date: ask another node";
            return Err(not_ready(&cluster, reason));
        }
        let access = &self.config.access;
        let rules_file = access.rules.as_ref().or(access.mosquitto_acl.as_ref());
        Ok(Box::new(access_lists::ClusterLists {
            cluster,
            rules_file: rules_file.map(|path| path.display().to_string()),
        }))
    }

    fn overview(&self) -> Answer<'_, Overview> {
        Box::pin(self.cluster_overview())
    }

    fn clients(&self, query: ClientQuery) -> Answer<'_, Page<ClientView>> {
        Box::pin(self.list_clients(query))
    }

    fn client(&self, client: String) -> Answer<'_, ClientDetail> {
        Box::pin(self.show_client(client))
    }

    fn disconnect(&self, client: String, end_session: bool) -> Answer<'_, ()> {
        Box::pin(self.disconnect_client(client, end_session))
    }

    fn refusals(&self, query: RefusalQuery) -> Answer<'_, Refusals> {
        Box::pin(self.list_refusals(query))
    }

    fn subscriptions(&self, query: TopicQuery) -> Answer<'_, Page<SubscriptionView>> {
        Box::pin(self.list_subscriptions(query))
    }

    fn routes(&self, query: TopicQuery) -> Answer<'_, Page<RouteView>> {
        Box::pin(async move { self.list_routes(&query).await })
    }

    fn explain(&self, query: ExplainQuery) -> Answer<'_, Explanation> {
        Box::pin(self.explain_topic(query))
    }

    fn retained(&self, query: RetainedQuery) -> Answer<'_, Page<RetainedView>> {
        Box::pin(self.list_retained(query))
    }

    fn retained_message(&self, topic: String) -> Answer<'_, RetainedView> {
        Box::pin(self.show_retained(topic))
    }

    fn publish(&self, messages: Vec<Message>) -> Answer<'_, Vec<Outcome>> {
        Box::pin(self.publish_all(messages))
    }

    fn retain(&self, messages: Vec<Message>) -> Answer<'_, Vec<Outcome>> {
        Box::pin(self.retain_all(messages))
    }

    fn sessions(&self, after: String) -> Answer<'_, SessionLines> {
        Box::pin(self.save_sessions(after))
    }

    fn restore(&self, restore: Restore) -> Answer<'_, Vec<RestoreOutcome>> {
        Box::pin(self.restore_sessions(restore))
    }

    fn watch(&self, filter: String) -> Answer<'_, mpsc::Receiver<Watched>> {
        Box::pin(self.watch_messages(filter))
    }

    fn trace(&self, query: TraceQuery) -> Answer<'_, mpsc::Receiver<TraceLine>> {
        Box::pin(async move { self.start_trace(query) })
    }

    fn drain(&self, connections_per_second: Option<u32>) -> Result<(), AdminError> {
        self.operator()?.drain(connections_per_second);
        Ok(())
    }

    fn undrain(&self) -> Result<(), AdminError> {
        let operator = self.operator()?;
        let reason = match operator.cluster().leaving() {
            LeaveState::Left => HAS_LEFT,
            LeaveState::Leaving => "the node is leaving the cluster, which cannot be undone",
            LeaveState::Staying if operator.undrain() => return Ok(()),
            LeaveState::Staying => "the node is stopping, which cannot be undone: start it again",
        };
        Err(AdminError::Conflict(reason.to_owned()))
    }

    fn rebalance(&self, connections_per_second: Option<u32>) -> Answer<'_, Vec<ShareView>> {
        Box::pin(async move {
            let operator = self.operator()?;
            let names = MemberNames::of(&operator);
            let shares = operator.rebalance(connections_per_second).await.into_iter();
            let shown = shares.map(|share| ShareView {
                name: names.get(share.node),
                node_id: format_node_id(share.node),
                connections: share.connections,
                moving: share.excess,
            });
            Ok(shown.collect())
        })
    }

    fn log_level(&self) -> String {
        self.log.level()
    }

    fn set_log_level(&self, level: &str) -> Result<(), AdminError> {
        self.log.set(level).map_err(AdminError::Invalid)
    }

    fn settings(&self) -> Vec<Setting> {
        self.reloader.settings()
    }

    fn reload(&self) -> Answer<'_, ReloadView> {
        Box::pin(async move {
            let reloaded = self.reloader.reload("API request").await;
            reloaded.map_err(|problems| {
                AdminError::Conflict(format!("the previous settings stay in use: {problems}"))
            })
        })
    }

    fn certificates(&self) -> Answer<'_, Vec<CertificateView>> {
        let config = self.config.clone();
        Box::pin(async move {
            let now_s = (self.operator()?.wall_ms() / 1000) as i64;
            let reading = tokio::task::spawn_blocking(move || certificates::read_all(&config, now_s));
            reading
                .await
                .map_err(|error| AdminError::Unavailable(error.to_string()))
        })
    }
}
