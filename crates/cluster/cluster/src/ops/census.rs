//! The census: the numbers of all members and shards at one time. One node collects it and the
//! others ask that node, so the number of calls grows only in proportion to the nodes.
//!
//! The collector is the live member with the smallest id. If it does not answer, the next one
//! stands in. A node collects by itself if that fails too, or if it has no lease.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    AskCensus, CensusAnswer, CountsOf, MemberNumbers, NodeId, NodeNumbers, ShardCounts, ShardId, Stream,
    Totals, call_response,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Ops;
use crate::base::{Ask, sum};

/// Collectors that are asked before a node collects by itself.
const COLLECTORS: usize = 2;

/// The numbers of all members and shards at one time.
#[derive(Debug)]
pub struct Census {
    /// The time at which the collection began.
    pub at: Instant,
    /// The counters of every member. They are `None` for a member that did not answer within a
    /// second.
    pub members: Vec<(NodeId, Option<NodeNumbers>)>,
    /// The shards that answered.
    pub shards: Vec<ShardCounts>,
}

impl Census {
    /// Time between two periodic censuses.
    pub const INTERVAL: Duration = Duration::from_secs(5);

    /// Totals of the shards that answered.
    pub fn totals(&self) -> Totals {
        sum(self.shards.iter().filter_map(|shard| shard.totals))
    }

    /// Unfinished messages of a shared subscription. Returns `None` if the shard of a partition did
    /// not answer.
    pub fn backlog(&self, group: &Stream) -> Option<u64> {
        let backlogs = group.shards.iter().map(|shard| {
            let mut backlogs = self.shard(*shard)?.backlogs.iter();
            let own = backlogs.find(|backlog| backlog.stream == group.id);
            Some(own.map_or(0, |backlog| backlog.messages))
        });
        backlogs.sum()
    }

    fn shard(&self, shard: u32) -> Option<&ShardCounts> {
        self.shards.iter().find(|counts| counts.shard == shard)
    }

    fn encode(&self) -> CensusAnswer {
        let members = self.members.iter().map(|(node, numbers)| MemberNumbers {
            node: node.0,
            numbers: numbers.clone(),
        });
        CensusAnswer {
            age_ms: self.at.elapsed().as_millis() as u64,
            members: members.collect(),
            shards: self.shards.clone(),
        }
    }

    fn decode(answer: CensusAnswer) -> Option<Self> {
        let members = answer.members.into_iter();
        Some(Self {
            at: Instant::now().checked_sub(Duration::from_millis(answer.age_ms))?,
            members: members.map(|one| (NodeId(one.node), one.numbers)).collect(),
            shards: answer.shards,
        })
    }
}

#[derive(Default)]
pub(super) struct Censuses {
    /// The newest census that this node has collected or received.
    newest: Mutex<Option<Arc<Census>>>,
    /// The periodic census that this node has collected. Locked during the next collection.
    periodic: tokio::sync::Mutex<Option<Arc<Census>>>,
}

impl Ops {
    /// A census that begins now.
    pub async fn census(&self) -> Arc<Census> {
        self.obtain_census(AskCensus { is_periodic: false }).await
    }

    /// The census of the current interval, which is the same on all nodes. The next one is due
    /// [`Census::INTERVAL`] after its time.
    pub async fn periodic_census(&self) -> Arc<Census> {
        self.obtain_census(AskCensus { is_periodic: true }).await
    }

    /// The newest census that this node has, unless it has missed the last periodic one.
    pub fn recent_census(&self) -> Option<Arc<Census>> {
        let newest = self.censuses.newest.lock().clone();
        newest.filter(|census| census.at.elapsed() < 2 * Census::INTERVAL)
    }

    /// The leader of a shard according to the recent census, unless it is down.
    pub(super) fn reported_leader(&self, shard: ShardId) -> Option<NodeId> {
        let leader = NodeId::known(self.recent_census()?.shard(shard.into())?.leader);
        leader.filter(|leader| self.meta.is_live(*leader))
    }

    /// Answers a node that takes this one for the collector.
    pub(crate) async fn answer_census(&self, request: AskCensus) -> call_response::Body {
        call_response::Body::Census(self.census_here(request).await.encode())
    }

    async fn obtain_census(&self, request: AskCensus) -> Arc<Census> {
        let census = match self.ask_collector(request).await {
            Some(census) => Arc::new(census),
            None => self.census_here(request).await,
        };
        let mut newest = self.censuses.newest.lock();
        if newest.as_ref().is_none_or(|newest| newest.at <= census.at) {
            *newest = Some(census.clone());
        }
        census
    }

    /// Asks the collector for the census. Returns `None` if this node has to collect it.
    async fn ask_collector(&self, request: AskCensus) -> Option<Census> {
        let peers = self.local.links.peers.as_ref()?;
        let mut collectors = self.meta.live_members();
        collectors.retain(|node| *node < self.local.id);
        collectors.sort_unstable();
        for node in collectors.into_iter().take(COLLECTORS) {
            if !self.local.lease.is_held() {
                break;
            }
            if let Ok(answer) = peers.ask(node, request).await {
                return Census::decode(answer);
            }
        }
        None
    }

    async fn census_here(&self, request: AskCensus) -> Arc<Census> {
        if !request.is_periodic {
            return self.collect().await;
        }
        let mut periodic = self.censuses.periodic.lock().await;
        let is_current = |census: &Arc<Census>| census.at.elapsed() < Census::INTERVAL;
        match periodic.clone().filter(is_current) {
            Some(census) => census,
            None => periodic.insert(self.collect().await).clone(),
        }
    }

    async fn collect(&self) -> Arc<Census> {
        let at = Instant::now();
        let question = CountsOf {
            shards: (0..self.shards.count().into()).collect(),
            measures: Vec::new(),
            with_backlogs: true,
        };
        let (members, counted) = tokio::join!(self.numbers(), self.count(question));
        Arc::new(Census {
            at,
            members,
            shards: counted.shards,
        })
    }
}
