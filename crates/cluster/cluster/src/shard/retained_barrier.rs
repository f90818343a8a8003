//! Ensures that a new subscription sees every retained message acknowledged before its SUBSCRIBE,
//! although this node's replicas may lag.
//!
//! The node sends each leader one *survey* for all its shards. For each shard, the leader answers
//! with a Raft read index and with the filters that may match. These answers are the *barrier*. For
//! example, if `device/7/#` matches only in shard 3, the node waits for that replica alone, and
//! skips the other shards. Concurrent SUBSCRIBEs share a survey.
//!
//! A survey may report a match that does not exist, but it never misses one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{LogIndex, NodeId, RetainedSurvey, ShardSurvey, SurveyRetained, call_response};
use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::Shards;
use super::reads::{PAUSE, READ_TIMEOUT};
use super::retained_pages::RetainedRead;
use super::retained_questions::{Question, Surveyed};
use super::slot::Slot;
use crate::base::{Ask, Call, ProposeError, fault};
use crate::raft::Readers;
use crate::time::Clock;

/// Number of filters of a SUBSCRIBE that the leaders search for. The others may match anywhere.
const FILTERS_MAX: usize = u32::BITS as usize;
/// Maximum length of such a filter.
const FILTER_BYTES_MAX: usize = 1024;
/// Maximum number of filters in a request.
const REQUEST_FILTERS_MAX: usize = 512;
/// A search that has looked at this many topics ends with "may match".
const LOOKS_MAX: usize = 64;
/// Number of searches before other tasks may run.
const SEARCHES_PER_BATCH: usize = 64;
/// A leader that has not applied its read index within this time answers without a search, so that
/// it does not delay the node's other shards.
const APPLY_TIMEOUT: Duration = Duration::from_millis(20);

/// The read indexes that cover all retained messages acknowledged before a SUBSCRIBE. The default
/// is empty, because a single node is always up to date.
#[derive(Clone, Debug, Default)]
pub struct RetainedBarrier(Option<Arc<Answers>>);

#[derive(Debug)]
struct Answers {
    /// The filters that the leaders have searched for.
    filters: Arc<[String]>,
    /// The answer for each shard, or `None` if no leader with a quorum has answered.
    shards: Vec<Option<Surveyed>>,
}

impl Surveyed {
    fn unsearched(index: LogIndex) -> Self {
        Self {
            index,
            matching: u32::MAX,
        }
    }
}

impl RetainedBarrier {
    /// Checks that all shards of a read have answered.
    ///
    /// # Errors
    /// A shard has no leader with a quorum.
    pub fn check(&self, read: &RetainedRead) -> Result<(), ProposeError> {
        let has_all = read.shards().all(|shard| self.index(shard).is_some());
        has_all.then_some(()).ok_or(ProposeError::NoQuorum)
    }

    pub(super) fn index(&self, shard: u16) -> Option<LogIndex> {
        match &self.0 {
            Some(answers) => Some(answers.shards[usize::from(shard)]?.index),
            None => Some(LogIndex(0)),
        }
    }

    /// Returns a test for the shards that had no message for a filter. A message that is retained
    /// after the survey reaches the subscriber as a live message.
    pub(super) fn empty_shards(&self, filter: &str) -> impl Fn(u16) -> bool + use<'_> {
        let searched = self.0.as_ref().and_then(|answers| {
            let bit = answers.filters.iter().position(|known| known == filter)?;
            Some((&answers.shards, bit))
        });
        move |shard| {
            searched.is_some_and(|(shards, bit)| {
                shards[usize::from(shard)].is_some_and(|answer| answer.matching & (1 << bit) == 0)
            })
        }
    }
}

impl Shards {
    /// Waits until this node's replicas have the retained messages that were acknowledged so far,
    /// as far as they match these reads. Shards whose replica stays behind are read from their leader.
    pub async fn retained_barrier(self: &Arc<Self>, reads: &[RetainedRead]) -> RetainedBarrier {
        if self.local.is_alone() || reads.is_empty() {
            return RetainedBarrier::default();
        }
        let filters = reads.iter().map(RetainedRead::filter);
        let filters = filters.filter(|filter| filter.len() <= FILTER_BYTES_MAX);
        let mut answers = Answers {
            filters: filters.take(FILTERS_MAX).map(str::to_owned).collect(),
            shards: vec![Some(Surveyed::unsearched(LogIndex(0))); self.slots.len()],
        };
        for read in reads {
            let shards = read.shards();
            answers.shards[usize::from(shards.start)..usize::from(shards.end)].fill(None);
        }
        let are_all_searched = answers.filters.len() == reads.len();
        self.ask_leaders(&mut answers, are_all_searched).await;
        let to_read = self.slots.iter().zip(&mut answers.shards);
        let to_read =
            to_read.filter(|(_, answer)| !are_all_searched || answer.is_some_and(|a| a.matching != 0));
        let applying = to_read.map(|(slot, answer)| async move {
            let Some(Surveyed { index, .. }) = *answer else {
                return;
            };
            if slot.replica().is_some() {
                let caught_up = self.replica_at(slot, index).await;
                fault!(self.local.config.faults, reads_only_here => if caught_up.is_none() { *answer = None });
            }
        });
        join_all(applying.collect::<Vec<_>>()).await;
        RetainedBarrier(Some(Arc::new(answers)))
    }

    /// Gets the missing answers with a question to each leader.
    async fn ask_leaders(self: &Arc<Self>, answers: &mut Answers, are_all_searched: bool) {
        let begun = Instant::now();
        loop {
            let mut by_leader: BTreeMap<NodeId, Vec<u16>> = BTreeMap::new();
            for (slot, answer) in self.slots.iter().zip(&answers.shards) {
                if answer.is_none()
                    && let Some(leader) = self.leader_to_ask(slot)
                {
                    by_leader.entry(leader).or_default().push(slot.id.0);
                }
            }
            let ask = |(leader, shards)| self.ask(leader, shards, &answers.filters, are_all_searched);
            let asked: Vec<_> = by_leader.into_iter().map(ask).collect();
            for answered in asked {
                for (shard, answer) in answered.await.unwrap_or_default() {
                    answers.shards[usize::from(shard)] = Some(answer);
                }
            }
            if answers.shards.iter().all(Option::is_some) || begun.elapsed() > READ_TIMEOUT {
                return;
            }
            sleep(PAUSE).await;
        }
    }

    /// The presumed leader of a shard, or another node that may know it.
    pub(super) fn leader_to_ask(&self, slot: &Slot) -> Option<NodeId> {
        if slot.led_here().is_some() {
            return Some(self.local.id);
        }
        let leader = slot.leader()?;
        if leader == self.local.id {
            // The hint is out of date.
            slot.learn_leader(None);
            return None;
        }
        Some(leader)
    }

    /// Queues a question. The receiver fails if the node does not answer.
    fn ask(
        self: &Arc<Self>,
        node: NodeId,
        shards: Vec<u16>,
        filters: &Arc<[String]>,
        are_all_searched: bool,
    ) -> oneshot::Receiver<Vec<(u16, Surveyed)>> {
        let (answer, answered) = oneshot::channel();
        let question = Question {
            shards,
            filters: Arc::clone(filters),
            are_all_searched,
            answer,
        };
        if self.retained_questions.add(node, question) {
            tokio::spawn(Arc::clone(self).send_questions(node));
        }
        answered
    }

    /// Sends a node's questions until none is left.
    async fn send_questions(self: Arc<Self>, node: NodeId) {
        let size = |question: &Question| question.filters.len().max(1);
        while let Some(questions) = self.retained_questions.take(node, REQUEST_FILTERS_MAX, size) {
            let shards: BTreeSet<u16> = questions.iter().flat_map(|one| &one.shards).copied().collect();
            let request = SurveyRetained {
                reads_only_matches: questions.iter().all(|one| one.are_all_searched),
                shards: shards.iter().copied().map(u32::from).collect(),
                filters: questions
                    .iter()
                    .flat_map(|one| one.filters.iter())
                    .cloned()
                    .collect(),
            };
            let survey = self.send_survey(node, request).await;
            let is_answered = survey.is_some();
            let surveys: BTreeMap<_, _> = shards
                .iter()
                .copied()
                .zip(survey.unwrap_or_default().shards)
                .collect();
            for shard in shards {
                let survey = surveys.get(&shard);
                if survey.is_none_or(|survey| survey.index.is_none()) {
                    let leader = survey.and_then(|survey| NodeId::known(survey.leader));
                    self.slots[usize::from(shard)].learn_leader(leader);
                }
            }
            if !is_answered {
                return self.retained_questions.abandon(node);
            }
            answer_questions(questions, &surveys);
        }
    }

    async fn send_survey(&self, node: NodeId, request: SurveyRetained) -> Option<RetainedSurvey> {
        if node == self.local.id {
            return SurveyRetained::answer_in(self.answer_survey(request).await);
        }
        self.local.links.peers.as_ref()?.ask(node, request).await.ok()
    }

    /// Answers for the shards that this node leads.
    pub(crate) async fn answer_survey(&self, request: SurveyRetained) -> call_response::Body {
        let surveying = request
            .shards
            .iter()
            .map(|shard| self.survey_shard(*shard, &request.filters));
        let shards = join_all(surveying).await;
        for (shard, survey) in request.shards.iter().zip(&shards) {
            let is_read = !request.reads_only_matches || survey.is_unsearched || !survey.matching.is_empty();
            if is_read
                && let Some(index) = survey.index
                && let Some(replica) = self.slot_of_number(*shard).and_then(|slot| slot.replica())
            {
                replica.notices.send(index, &Readers::All);
            }
        }
        call_response::Body::RetainedSurvey(RetainedSurvey { shards })
    }

    async fn survey_shard(&self, shard: u32, filters: &[String]) -> ShardSurvey {
        let mut survey = ShardSurvey::default();
        let Some((slot, replica)) = self
            .slot_of_number(shard)
            .and_then(|slot| Some((slot, slot.replica()?)))
        else {
            return survey;
        };
        // Boxed, because the callers' futures would be nested too deeply for the compiler.
        let index = match Box::pin(replica.read_index()).await {
            Ok(index) => index,
            Err(leader) => {
                survey.leader = leader.map_or(0, |leader| leader.0);
                return survey;
            }
        };
        survey.index = Some(index.0);
        if !replica.wait_applied(index, APPLY_TIMEOUT).await {
            survey.is_unsearched = true;
            return survey;
        }
        let now_ms = self.local.clock.now_ms();
        for (position, filter) in filters.iter().enumerate() {
            if (position + 1) % SEARCHES_PER_BATCH == 0 {
                tokio::task::yield_now().await;
            }
            let may_match = |state: &cluster_state::shard::ShardState| {
                let mut is_found = false;
                let mut visit = |_: &_| {
                    is_found = true;
                    ControlFlow::Break(())
                };
                let rest = state.retained_part(filter, "", now_ms, LOOKS_MAX, &mut visit);
                is_found || rest.is_some()
            };
            if self.shards_of_filter(filter).contains(&slot.id.0) && replica.machine.read(may_match) {
                survey.matching.push(position as u32);
            }
        }
        survey
    }
}

/// Gives each question its part of a node's answer. The request had their filters in this order.
fn answer_questions(questions: Vec<Question>, surveys: &BTreeMap<u16, ShardSurvey>) {
    let mut first = 0;
    for question in questions {
        let end = first + question.filters.len() as u32;
        let part = |shard: &u16| {
            let survey = surveys.get(shard)?;
            let index = LogIndex(survey.index?);
            if survey.is_unsearched {
                return Some((*shard, Surveyed::unsearched(index)));
            }
            let own = survey
                .matching
                .iter()
                .filter(|position| (first..end).contains(position));
            let matching = own.fold(0, |bits, position| bits | (1 << (position - first)));
            Some((*shard, Surveyed { index, matching }))
        };
        // The connection may have ended.
        let _ = question
            .answer
            .send(question.shards.iter().filter_map(part).collect());
        first = end;
    }
}
