//! Subscriptions and routing for the API, including the explanation of where a message would be
//! delivered.

use api::{
    AccessView, ExplainedGroup, ExplainedMember, ExplainedNode, ExplainedShard, Explanation, Here, Page,
    Receiver, RouteNode, RouteView, SubscriptionView,
};
use api::{ExplainQuery, TopicQuery, limit_of};
use broker::operator::{MatchingGroup, MatchingShard, Member, Operator, PublisherIdentity};
use cluster::NodeId;
use cluster::proto::{ClientSubscription, Subscription, SubscriptionQuery};
use mqtt_topic::SubscriptionFilter;

use crate::error::AdminError;
use crate::http::{Json, Query, Reply, end_page};
use crate::node::{MemberNames, ThisNode};
use crate::scope::Scope;

pub(crate) async fn subscriptions(
    scope: Scope,
    this: ThisNode,
    Query(query): Query<TopicQuery>,
) -> Reply<Page<SubscriptionView>> {
    let operator = this.operator()?;
    let names = MemberNames::of(&operator);
    let limit = limit_of(query.limit);
    let (client, filter) = match query.after.as_str() {
        "" => ("", ""),
        after => parse_cursor(after).ok_or_else(|| AdminError::wrong_cursor("page"))?,
    };
    let prefix = scope.prefix();
    let (client, filter) = (client, filter).max((&prefix, ""));
    let asked = SubscriptionQuery {
        behind_client: client.to_owned(),
        behind_filter: filter.to_owned(),
        // One more than requested shows whether there is another page.
        limit: limit as u64 + 1,
        client_part: query.client.clone(),
        filter_part: query.filter.clone(),
        tenant: scope.tenant_name(),
    };
    let cluster = operator.cluster();
    // Shards store those of persistent sessions. The others are known only to their nodes.
    let (kept, connected) = tokio::join!(
        cluster.ops().subscriptions(&asked),
        cluster.ops().connected_subscriptions(&asked)
    );
    let shown = |one: ClientSubscription, node: Option<NodeId>| {
        let node_name = node.map(|node| names.get(node));
        let described = one.subscription.unwrap_or_default();
        subscription(one.client, &described, node.is_none(), node_name)
    };
    let covers = this.covers(&operator, kept.shards);
    let kept = kept.items.into_iter().map(|one| shown(one, None));
    let missing = connected.missing;
    let connected = connected
        .found
        .into_iter()
        .map(|(node, one)| shown(one, Some(node)));
    let mut items: Vec<SubscriptionView> = kept.chain(connected).collect();
    items.retain(|item| scope.has_client(&item.client_id));
    items.sort_by(|a, b| (&a.client_id, &a.filter).cmp(&(&b.client_id, &b.filter)));
    let next = end_page(&mut items, limit, |last| cursor(&last.client_id, &last.filter));
    Ok(Json(Page {
        items,
        covers,
        next,
        notes: names.silence_notes(missing, "subscriptions of its non-persistent connections"),
    }))
}

pub(crate) async fn routes(this: ThisNode, Query(query): Query<TopicQuery>) -> Reply<Page<RouteView>> {
    let operator = this.operator()?;
    let names = MemberNames::of(&operator);
    let limit = limit_of(query.limit);
    let cluster = operator.cluster();
    let (table, silent) = cluster
        .ops()
        .route_table(&query.after, limit + 1, &query.filter)
        .await;
    let patterns = cluster.routes().patterns();
    let node_view = |node: &cluster::NodeRoute| RouteNode {
        name: names.get(node.node),
        node_id: node.node.to_string(),
        qos_0_only: node.qos_0_only,
    };
    let routes = table.into_iter().map(|(filter, route)| RouteView {
        pattern: patterns.of_filter(&filter).map(ToString::to_string),
        filter,
        nodes: route.nodes.iter().map(node_view).collect(),
        shards: route.shards.into_iter().map(u32::from).collect(),
        connections_here: route.connections_here as u64,
        members: route.members as u64,
    });
    let mut items: Vec<RouteView> = routes.collect();
    let next = end_page(&mut items, limit, |last| last.filter.clone());
    let notes = silent.into_iter().map(|shard| {
        format!("The nodes of shard {shard} did not respond: some routes that fit a pattern are missing.")
    });
    Ok(Json(Page {
        notes: notes.collect(),
        ..this.page(&operator, items, next)
    }))
}

pub(crate) async fn explain(this: ThisNode, Query(query): Query<ExplainQuery>) -> Reply<Explanation> {
    if query.qos > 2 {
        return Err(AdminError::invalid("`qos` must be 0, 1 or 2"));
    }
    if query.client.is_some() && query.user.is_some() {
        return Err(AdminError::invalid("specify either `client` or `user`, not both"));
    }
    let operator = this.operator()?;
    let (topic, qos) = (query.topic, query.qos);
    let node = this.name();
    let explained = match operator.explain(&topic, qos).await {
        Ok(explained) => explained,
        Err(problem) => {
            return Ok(Json(Explanation {
                topic,
                qos,
                node,
                problem: Some(problem),
                ..Explanation::default()
            }));
        }
    };
    let client = query.client.as_deref().map(PublisherIdentity::Client);
    let user = query.user.as_deref().map(PublisherIdentity::User);
    let access = match client.or(user) {
        Some(who) => Some(access_view(&operator, &topic, who).await?),
        None => None,
    };
    let names = MemberNames::of(&operator);
    let here = explained.here.into_iter().map(|one| Receiver {
        client_id: one.client,
        qos: one.qos,
        persistent: one.persistent,
    });
    let nodes = explained.nodes.into_iter().map(|node| ExplainedNode {
        name: names.get(node.node),
        node_id: node.node.to_string(),
        qos_0_only: node.qos_0_only,
        skipped: qos > 0 && node.qos_0_only,
    });
    let streams = explained.streams.iter().filter(|stream| !stream.is_group());
    let integrations = explained.streams.iter().filter_map(|stream| stream.integration());
    Ok(Json(Explanation {
        topic,
        qos,
        problem: None,
        streams: streams.map(|stream| stream.name.clone()).collect(),
        integrations: integrations.map(str::to_owned).collect(),
        node,
        matched: explained.matched,
        here: Here {
            count: explained.here_count,
            items: here.collect(),
        },
        nodes: nodes.collect(),
        shards: shard_views(explained.shards, &operator),
        groups: group_views(explained.groups, &names, explained.strategy.as_str()),
        retained_shard: u32::from(explained.retained_shard),
        access,
    }))
}

/// Whether the access rules permit the client or user to publish to a topic.
async fn access_view(
    operator: &Operator,
    topic: &str,
    who: PublisherIdentity<'_>,
) -> Result<AccessView, AdminError> {
    let ruling = operator.ruling(topic, who).await.map_err(AdminError::NotFound)?;
    Ok(AccessView {
        allowed: ruling.is_allowed,
        rule_line: ruling.line,
        exact: ruling.is_exact,
        reason: ruling.reason,
    })
}

fn shard_views(keepers: Vec<MatchingShard>, operator: &Operator) -> Vec<ExplainedShard> {
    let status = operator.cluster().ops().status().shards;
    let leader = |shard: u16| {
        status
            .get(usize::from(shard))?
            .leader
            .map(|node| node.to_string())
    };
    let views = keepers.into_iter().map(|keeper| ExplainedShard {
        shard: u32::from(keeper.shard),
        leader: leader(keeper.shard.0),
        sessions: keeper.sessions.as_ref().map(|sessions| sessions.count),
        items: keeper.sessions.map(|sessions| sessions.first).unwrap_or_default(),
        skipped: !keeper.takes,
    });
    views.collect()
}

fn group_views(groups: Vec<MatchingGroup>, names: &MemberNames, strategy: &str) -> Vec<ExplainedGroup> {
    let member_view = |member: Member| ExplainedMember {
        client_id: member.client,
        node: member.node.map(|node| names.get(node)),
        kept: member.kept,
    };
    let views = groups.into_iter().map(|group| ExplainedGroup {
        filter: group.filter,
        is_stored: group.is_stored,
        strategy: strategy.to_owned(),
        members: group.members.into_iter().map(member_view).collect(),
    });
    views.collect()
}

pub(super) fn subscription(
    client_id: String,
    subscription: &Subscription,
    kept: bool,
    node: Option<String>,
) -> SubscriptionView {
    let parsed = SubscriptionFilter::parse(subscription.filter.as_str().into()).ok();
    SubscriptionView {
        client_id,
        group: parsed.and_then(|parsed| Some(parsed.share()?.as_str().to_owned())),
        filter: subscription.filter.clone(),
        qos: subscription.qos as u8,
        no_local: subscription.no_local,
        retain_as_published: subscription.retain_as_published,
        subscription_id: subscription.subscription_id,
        kept,
        node,
    }
}

/// The position behind the last subscription of a page. Starts with the length of the client id,
/// which shows where the filter begins.
fn cursor(client: &str, filter: &str) -> String {
    format!("{}:{client}{filter}", client.len())
}

fn parse_cursor(cursor: &str) -> Option<(&str, &str)> {
    let (length, rest) = cursor.split_once(':')?;
    rest.split_at_checked(length.parse().ok()?)
}

/// Whether two filters can match the same topic, apart from the rule for a leading `$`.
pub(super) fn may_overlap(one: &str, other: &str) -> bool {
    let (mut ones, mut others) = (one.split('/'), other.split('/'));
    loop {
        match (ones.next(), others.next()) {
            (None, None) | (Some("#"), _) | (_, Some("#")) => return true,
            (Some(one), Some(other)) if one == other || one == "+" || other == "+" => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_round_trips() {
        for (client, filter) in [("a:b", "c/#"), ("", "x"), ("häfen", "+")] {
            assert_eq!(parse_cursor(&cursor(client, filter)), Some((client, filter)));
        }
        for broken in ["", "x:y", "9:ab", "1:ä"] {
            assert_eq!(parse_cursor(broken), None, "{broken}");
        }
    }
}
