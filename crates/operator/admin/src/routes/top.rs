//! The clients and topics with the most traffic, summed over all nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use api::{RankedItem, Ranking, Top, TopOrder, TopQuery, limit_of};
use broker::operator::TOP_MINUTES_MAX;
use cluster::proto::{self, Amount, Shares};

use crate::error::AdminError;
use crate::http::{Json, Query, Reply};
use crate::node::{MemberNames, ThisNode};

const MINUTES: u32 = 5;
/// Nodes that have started within so many seconds count as having started together.
const SAME_START_S: u64 = 2;

pub(crate) async fn top(this: ThisNode, Query(query): Query<TopQuery>) -> Reply<Top> {
    let minutes = query.minutes.unwrap_or(MINUTES);
    if !(1..=TOP_MINUTES_MAX).contains(&minutes) {
        let reason = format!("`minutes` must be from 1 to {TOP_MINUTES_MAX}");
        return Err(AdminError::Invalid(reason));
    }
    let operator = this.operator()?;
    let gathered = operator.cluster().ops().tops(minutes).await;
    let tops = gathered.found;
    let rank = |part: fn(&proto::Top) -> &Option<Shares>| {
        ranking(tops.iter().flat_map(|(_, top)| part(top)), &query)
    };
    let seconds = |top: &proto::Top| top.period_ms.div_ceil(1000);
    let period_s = tops.iter().map(|(_, top)| seconds(top)).max().unwrap_or(0);
    let names = MemberNames::of(&operator);
    let mut notes = names.silence_notes(gathered.missing, "its messages");
    for (node, top) in &tops {
        if seconds(top) + SAME_START_S < period_s.min(u64::from(minutes) * 60) {
            let name = names.get(*node);
            notes.push(format!(
                "{name} started {} s ago: its earlier messages are missing.",
                seconds(top)
            ));
        }
    }
    Ok(Json(Top {
        period_s,
        publishers: rank(|top| &top.publishers),
        topics: rank(|top| &top.topics),
        receivers: rank(|top| &top.receivers),
        notes,
    }))
}

fn ranking<'a>(nodes: impl Iterator<Item = &'a Shares>, query: &TopQuery) -> Ranking {
    let mut total = Amount::default();
    let mut sums = BTreeMap::<&str, Amount>::new();
    for shares in nodes {
        total = total + shares.total.unwrap_or_default();
        for named in &shares.largest {
            let sum = sums.entry(&named.name).or_default();
            *sum = *sum + named.amount.unwrap_or_default();
        }
    }
    let mut ranked = Vec::from_iter(sums);
    ranked.sort_by_key(|(_, amount)| match query.by {
        TopOrder::Messages => Reverse(amount.count),
        TopOrder::Bytes => Reverse(amount.bytes),
    });
    let items = ranked.into_iter().map(|(name, amount)| RankedItem {
        name: name.to_owned(),
        messages: amount.count,
        bytes: amount.bytes,
    });
    Ranking {
        messages: total.count,
        bytes: total.bytes,
        items: items.take(limit_of(query.limit)).collect(),
    }
}
