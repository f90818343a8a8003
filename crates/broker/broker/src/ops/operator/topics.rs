//! Explains which clients would receive a message, and whether the access rules allow publishing
//! it.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use access::Principal;
use access::rules::Permissions;
use cluster::proto::{Keepers, Stream};
use cluster::{NodeId, NodeRoute, ShardId};
use config::{Listener, SharedStrategy};
use futures_util::future::join_all;
use mqtt_codec::QoS;
use mqtt_topic::TopicName;

use super::Operator;
use crate::auth::bans;
use crate::routing::backlog::GroupRoute;
use crate::routing::lookup::look_up;
use crate::routing::message::qos_of;

/// Maximum number of names listed of each kind; all of them are counted.
const LISTED_MAX: usize = 100;
const NO_RULES: &str = "no access rules are configured";

/// Destinations of a message.
#[derive(Clone, Debug)]
pub struct Explained {
    /// Connections of this node that receive the message directly, limited to the first 100.
    pub here: Vec<Receiver>,
    /// Number of these connections.
    pub here_count: u64,
    /// Other nodes with connected subscribers.
    pub nodes: Vec<NodeRoute>,
    /// Shards with persistent sessions that match.
    pub shards: Vec<MatchingShard>,
    /// Matching shared subscriptions; one member of each receives the message.
    pub groups: Vec<MatchingGroup>,
    /// The streams and integrations that store the message.
    pub streams: Vec<Arc<Stream>>,
    /// Strategy that selects the member.
    pub strategy: SharedStrategy,
    /// Whether there is any subscriber.
    pub matched: bool,
    /// Shard that stores the topic's retained message.
    pub retained_shard: ShardId,
}

/// A connection that receives a message.
#[derive(Clone, Debug)]
pub struct Receiver {
    /// Client id.
    pub client: String,
    /// QoS of the delivery.
    pub qos: u8,
    /// Whether the session is stored in a shard.
    pub persistent: bool,
}

/// A shard with matching persistent sessions.
#[derive(Clone, Debug)]
pub struct MatchingShard {
    /// Shard number.
    pub shard: ShardId,
    /// Whether the message is stored there; QoS 0 messages are not.
    pub takes: bool,
    /// The number of matching sessions, and the first of them; `None` if no replica of the shard
    /// answered.
    pub sessions: Option<Keepers>,
}

/// A shared subscription.
#[derive(Clone, Debug)]
pub struct MatchingGroup {
    /// Complete filter, `$share/name/filter`.
    pub filter: String,
    /// Members, limited to the first 100.
    pub members: Vec<Member>,
    /// Whether the message goes to the group's backlog.
    pub is_stored: bool,
}

/// A member of a shared subscription.
#[derive(Clone, Debug)]
pub struct Member {
    /// Client id.
    pub client: String,
    /// Node that the client is connected to.
    pub node: Option<NodeId>,
    /// Whether the session is stored in a shard.
    pub kept: bool,
}

/// Publisher whose permission is checked.
#[derive(Clone, Copy, Debug)]
pub enum PublisherIdentity<'a> {
    /// A client id, tenant prefix included.
    Client(&'a str),
    /// A user name, without any client.
    User(&'a str),
}

/// Decision of the bans and access rules on a publish.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AccessDecision {
    /// Whether publishing is allowed.
    pub is_allowed: bool,
    /// Line number of the rule that decided; `None` if no rule matched, or there are none.
    pub line: Option<u32>,
    /// Whether all rules could be checked. Rules that depend on a certificate, a token or an
    /// address are skipped if these are not known.
    pub is_exact: bool,
    /// Explanation of the decision.
    pub reason: String,
}

impl AccessDecision {
    /// A decision that depends on no rule.
    fn exact(is_allowed: bool, reason: &str) -> Self {
        Self {
            is_allowed,
            line: None,
            is_exact: true,
            reason: reason.to_owned(),
        }
    }
}

/// The decision on a message. The reason also names the denied uses of its topic.
fn decision(rules: &Permissions, topic: &TopicName, is_timer: bool, is_exact: bool) -> AccessDecision {
    let denial = rules.denial_to_store(topic, false, is_timer);
    let verdict = denial.unwrap_or_else(|| rules.publish(topic));
    let mut reason = verdict.reason();
    for (action, denial) in rules.denied_features(topic) {
        reason += &format!("; `{action}` is {}", denial.reason());
    }
    AccessDecision {
        is_allowed: verdict.is_allowed,
        line: verdict.line,
        is_exact,
        reason,
    }
}

impl Operator {
    /// Describes the ban of a user, of a client id, or of the user of that client's session.
    async fn ban_of(&self, who: PublisherIdentity<'_>) -> Option<String> {
        let cluster = &self.node.cluster;
        if cluster.read_access(|state| state.bans().is_empty()) {
            return None;
        }
        match who {
            PublisherIdentity::User(user) => bans::find(cluster, None, Some(user), None),
            PublisherIdentity::Client(client) => {
                let session = cluster.ops().session(client, 0).await.ok().flatten();
                let user = session.map(|session| session.facts.user);
                bans::find(cluster, None, user.as_deref(), Some(client))
            }
        }
    }

    /// Checks whether the bans and access rules allow a client or a user to publish to a topic.
    ///
    /// # Errors
    /// A description of the problem: the topic is invalid, the client does not exist, or no node
    /// that knows it answered.
    pub async fn ruling(&self, topic: &str, who: PublisherIdentity<'_>) -> Result<AccessDecision, String> {
        let is_timer = self.final_topic(topic) != topic;
        let node = &self.node;
        let name = TopicName::parse(self.final_topic(topic).into()).map_err(|error| error.to_string())?;
        if let Some(reason) = self.ban_of(who).await {
            return Ok(AccessDecision::exact(false, &reason));
        }
        // A connected client may have rules of its own, from the `acl` of its login.
        let is_here = matches!(who, PublisherIdentity::Client(client) if node.registry.get(client).is_some_and(|connected| connected.facts.principal.is_some()));
        if !is_here && !node.authenticator.has_rules() {
            return Ok(AccessDecision::exact(true, NO_RULES));
        }
        let unspecified = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let (principal, is_exact, name) = match who {
            PublisherIdentity::User(user) => (Principal::named(user, "", unspecified), false, name),
            PublisherIdentity::Client(client) => {
                let (tenant, client_id, seen) = node.tenants().as_written(client, name);
                if tenant.is_none() && node.tenants().is_of_a_tenant(client) {
                    let reason = "the topic does not belong to the client's tenant";
                    return Ok(AccessDecision::exact(false, reason));
                }
                let here = node.registry.get(client);
                match here.and_then(|connected| connected.facts.principal.clone()) {
                    Some(principal) => (*principal, true, seen),
                    None => {
                        let session = node.cluster.ops().session(client, 0).await;
                        let session = session.map_err(|_| "no replica of the client's shard answered")?;
                        let session = session.ok_or("unknown client")?;
                        let principal = Principal {
                            user: Some(session.facts.user).filter(|user| !user.is_empty()),
                            tenant,
                            ..Principal::anonymous(client_id, unspecified)
                        };
                        (principal, false, seen)
                    }
                }
            }
        };
        let have_different_rules = || node.config.listeners.iter().any(Listener::has_own_rules);
        if principal.listener.is_none() && have_different_rules() {
            return Err(
                "listeners have different access rules: ask about a connected client instead".to_owned(),
            );
        }
        let Some(permissions) = node.authenticator.permissions(&principal) else {
            return Ok(AccessDecision::exact(true, NO_RULES));
        };
        Ok(decision(&permissions, &name, is_timer, is_exact))
    }

    /// Lists the destinations of a message published on this node.
    ///
    /// # Errors
    /// A description of what is wrong with the topic.
    pub async fn explain(&self, topic: &str, qos: u8) -> Result<Explained, String> {
        let topic = self.final_topic(topic);
        let name = TopicName::parse(topic.into()).map_err(|error| error.to_string())?;
        if name.is_reserved() {
            return Err(format!(
                "{name} is reserved: clients must not publish below $SYS, $share and $queue"
            ));
        }
        let node = &self.node;
        let route = look_up(&node.dispatcher, vec![name.clone()]).await.get(&name);
        let route = route.ok_or(
            "no node that holds the routes of this topic has answered: check `flotilla ctl overview`",
        )?;
        let is_stored = qos > 0;
        let direct = |persistent: bool, granted: QoS| !(persistent && is_stored && granted > QoS::AtMostOnce);
        let lowest = if is_stored {
            QoS::AtLeastOnce
        } else {
            QoS::AtMostOnce
        };
        let local = node.dispatcher.router.for_message(route.clone(), &name, lowest);
        let receivers = local
            .subscribers
            .iter()
            .filter(|subscriber| direct(subscriber.persistent, subscriber.grant.qos));
        let listed = receivers.clone().take(LISTED_MAX).map(|subscriber| Receiver {
            client: subscriber.mailbox.client.to_string(),
            qos: qos.min(subscriber.grant.qos as u8),
            persistent: subscriber.persistent,
        });
        let keeper = async |shard: &ShardId| MatchingShard {
            shard: *shard,
            takes: is_stored,
            sessions: node.cluster.ops().keepers(*shard, topic, "", LISTED_MAX).await,
        };
        let this_node = node.cluster.node_id();
        let group = |route: &GroupRoute| {
            let group = &route.members;
            let members = group.list(this_node).into_iter().take(LISTED_MAX);
            let member = |(client, node, kept): (bytestring::ByteString, Option<NodeId>, bool)| Member {
                client: client.to_string(),
                node,
                kept,
            };
            MatchingGroup {
                filter: group.name.to_string(),
                members: members.map(member).collect(),
                is_stored: route.backlog_for(qos_of(qos.into())).is_some(),
            }
        };
        Ok(Explained {
            here: listed.collect(),
            here_count: receivers.count() as u64,
            nodes: route.nodes.clone(),
            shards: join_all(route.shards.iter().map(keeper)).await,
            groups: route.groups.iter().map(group).collect(),
            streams: route.streams.clone(),
            strategy: node.config.mqtt.shared_strategy,
            matched: !route.is_empty(),
            retained_shard: node.cluster.shards().shard_of_topic(topic),
        })
    }
}
