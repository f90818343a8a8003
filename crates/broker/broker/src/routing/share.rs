//! Shared subscriptions: one member of a group gets each message (MQTT 5.0 section 4.8.2). The
//! publisher's node chooses among the members of the whole cluster, unless the group has a backlog.
//!
//! A backlog is a replicated queue from which the members take their messages instead.
//!
//! This node knows a member from its own connections, from the cluster's announcements, or both.
//! Announcements come late, so the connection wins. For example, a worker that has just moved here
//! is served here, although the cluster still names its old node.

use std::sync::Arc;

use bytestring::ByteString;
use cluster::{NodeId, ShardId, key_of, proto, rank};
use config::SharedStrategy;
use mqtt_codec::QoS;
use mqtt_topic::TopicName;
use parking_lot::Mutex;
use rand::RngExt;
use smallvec::SmallVec;

use crate::routing::mailbox::{DeliveryOptions, Mailbox};
use crate::routing::message::qos_of;

/// A member that is connected to this node.
#[derive(Clone, Debug)]
pub(crate) struct LocalMember {
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) grant: Arc<DeliveryOptions>,
    /// The shard that keeps the member's session, if that is persistent.
    pub(crate) shard: Option<ShardId>,
}

/// A member as announced by the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ClusterMember {
    pub(crate) qos: QoS,
    pub(crate) shard: Option<ShardId>,
    /// The node that the member is connected to, or 0 if it is disconnected.
    pub(crate) node: NodeId,
}

impl From<&proto::ShareMember> for ClusterMember {
    fn from(member: &proto::ShareMember) -> Self {
        Self {
            qos: qos_of(member.qos),
            shard: member.shard.and_then(ShardId::decode),
            node: member.node_id(),
        }
    }
}

#[derive(Debug)]
struct Member {
    client: ByteString,
    /// The hash of `client`.
    key: u32,
    here: Option<LocalMember>,
    known: Option<ClusterMember>,
}

/// How a message reaches the chosen member.
#[derive(Clone, Debug)]
pub(crate) enum MemberRoute {
    Local {
        mailbox: Arc<Mailbox>,
        grant: Arc<DeliveryOptions>,
    },
    /// Through the queue of its session in this shard.
    Shard(ShardId),
    /// Through the other node that the member is connected to.
    Node(NodeId),
}

/// The member that was chosen for a message.
#[derive(Clone, Debug)]
pub(crate) struct Chosen {
    pub(crate) client: ByteString,
    pub(crate) route: MemberRoute,
}

impl Member {
    /// How a message of this QoS can reach the member.
    fn route(&self, qos: QoS, this_node: NodeId) -> Option<MemberRoute> {
        let (granted, shard) = match (&self.here, &self.known) {
            (Some(here), _) => (here.grant.qos, here.shard),
            (None, Some(known)) => (known.qos, known.shard),
            (None, None) => return None,
        };
        if let Some(shard) = shard
            && qos.min(granted) > QoS::AtMostOnce
        {
            return Some(MemberRoute::Shard(shard));
        }
        if let Some(LocalMember { mailbox, grant, .. }) = &self.here {
            return Some(MemberRoute::Local {
                mailbox: Arc::clone(mailbox),
                grant: Arc::clone(grant),
            });
        }
        self.elsewhere(this_node).map(MemberRoute::Node)
    }

    /// Returns the other node that the member is connected to. An announcement that names this node
    /// is ignored, since `here` is more recent.
    fn elsewhere(&self, this_node: NodeId) -> Option<NodeId> {
        let node = self.known.as_ref()?.node;
        NodeId::known(node.0).filter(|node| *node != this_node)
    }

    fn can_take(&self, qos: QoS, this_node: NodeId) -> bool {
        let above_0 = |granted: QoS| qos.min(granted) > QoS::AtMostOnce;
        self.is_connected(this_node)
            || self
                .known
                .as_ref()
                .is_some_and(|known| known.shard.is_some() && above_0(known.qos))
    }

    /// Whether its rules allow a topic. Other nodes check this for their own members.
    fn may_receive(&self, topic: &TopicName) -> bool {
        let here = self.here.as_ref();
        here.is_none_or(|here| here.mailbox.receive_filter.allows(topic))
    }

    /// The granted QoS, if its session is persistent.
    fn persistent_qos(&self) -> Option<QoS> {
        match &self.here {
            Some(here) => here.shard.map(|_| here.grant.qos),
            None => self.known.and_then(|known| known.shard.map(|_| known.qos)),
        }
    }

    /// Whether messages pile up for it. Other nodes check this for their own members.
    fn is_behind(&self) -> bool {
        self.here.as_ref().is_some_and(|here| here.mailbox.is_behind())
    }

    fn is_connected(&self, this_node: NodeId) -> bool {
        self.here.is_some() || self.elsewhere(this_node).is_some()
    }
}

#[derive(Default, Debug)]
struct Members {
    /// Sorted by client id.
    list: Vec<Member>,
    next: usize,
    sticky: Option<ByteString>,
}

impl Members {
    fn entry(&mut self, client: &str) -> &mut Member {
        let place = match self.list.binary_search_by(|known| (*known.client).cmp(client)) {
            Ok(found) => found,
            Err(place) => {
                let member = Member {
                    client: client.into(),
                    key: key_of(client),
                    here: None,
                    known: None,
                };
                self.list.insert(place, member);
                place
            }
        };
        &mut self.list[place]
    }

    fn change(&mut self, client: &str, change: impl FnOnce(&mut Member)) {
        let Ok(place) = self.list.binary_search_by(|known| (*known.client).cmp(client)) else {
            return;
        };
        let member = &mut self.list[place];
        change(member);
        if member.here.is_none() && member.known.is_none() {
            self.list.remove(place);
        }
    }
}

/// The members of one `$share/name/filter`.
#[derive(Debug)]
pub(crate) struct ShareGroup {
    /// The whole `$share/name/filter`.
    pub(crate) name: Arc<str>,
    members: Mutex<Members>,
}

/// The settings and the message for which a member is chosen.
pub(crate) struct Choice<'a> {
    pub(crate) strategy: SharedStrategy,
    pub(crate) prefer_connected: bool,
    pub(crate) prefer_local: bool,
    pub(crate) this_node: NodeId,
    pub(crate) publisher: &'a str,
    pub(crate) topic: &'a TopicName,
    pub(crate) qos: QoS,
    /// Members that failed to take the message.
    pub(crate) except: &'a [ByteString],
}

/// Why a member's connection to this node leaves the group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Leaving {
    Unsubscribed,
    /// The session ended with its connection.
    Ended,
    /// The client has disconnected, but its persistent session stays a member.
    Away,
}

impl ShareGroup {
    pub(crate) fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            members: Mutex::default(),
        }
    }

    /// Adds a connection of this node, or changes its options.
    pub(crate) fn join(&self, here: LocalMember) {
        let client = here.mailbox.client.clone();
        self.members.lock().entry(&client).here = Some(here);
    }

    /// Removes a connection of this node. Returns true if it was a member.
    pub(crate) fn leave(&self, mailbox: &Mailbox, leaving: Leaving, this_node: NodeId) -> bool {
        let mut left = false;
        self.members.lock().change(&mailbox.client, |member| {
            let Some(here) = member.here.take_if(|here| here.mailbox.id == mailbox.id) else {
                return;
            };
            left = true;
            let moved = member.elsewhere(this_node).is_some();
            match leaving {
                Leaving::Unsubscribed => member.known = None,
                // It has connected to another node, as announced by the cluster.
                _ if moved => {}
                Leaving::Ended => member.known = None,
                Leaving::Away => {
                    member.known = Some(ClusterMember {
                        qos: here.grant.qos,
                        shard: here.shard,
                        node: NodeId(0),
                    });
                }
            }
        });
        left
    }

    /// Records a member that the cluster has announced.
    pub(crate) fn learn(&self, client: &str, known: ClusterMember) {
        self.members.lock().entry(client).known = Some(known);
    }

    /// Removes a member that the cluster has removed.
    pub(crate) fn forget(&self, client: &str) {
        self.members.lock().change(client, |member| member.known = None);
    }

    /// The member's connection to this node.
    pub(crate) fn here(&self, client: &str) -> Option<LocalMember> {
        let members = self.members.lock();
        let place = members.list.binary_search_by(|known| (*known.client).cmp(client));
        members.list[place.ok()?].here.clone()
    }

    /// Visits the members on this node whose sessions end with their connections.
    pub(crate) fn for_each_non_persistent(&self, visit: impl FnMut(&LocalMember)) {
        let members = self.members.lock();
        let here = members.list.iter().filter_map(|member| member.here.as_ref());
        here.filter(|here| here.shard.is_none()).for_each(visit);
    }

    /// Returns the members that are announced as connected, although their sessions in `shard` say
    /// otherwise. Returns none if no other member is connected.
    pub(crate) fn gone(
        &self,
        shard: ShardId,
        this_node: NodeId,
        is_connected: impl Fn(&str) -> bool,
    ) -> SmallVec<ByteString, 1> {
        let members = self.members.lock();
        let mut gone = SmallVec::new();
        let mut has_other = false;
        for member in members
            .list
            .iter()
            .filter(|member| member.is_connected(this_node))
        {
            let is_stored_here = member.known.is_some_and(|known| known.shard == Some(shard));
            if is_stored_here && member.here.is_none() && !is_connected(&member.client) {
                gone.push(member.client.clone());
            } else {
                has_other = true;
            }
        }
        if !has_other {
            gone.clear();
        }
        gone
    }

    /// Whether a disconnected member's session in this shard may have messages that a connected
    /// member could take. Members on the dead node `down` count as disconnected.
    pub(crate) fn is_left_behind(&self, shard: ShardId, down: NodeId, this_node: NodeId) -> bool {
        let members = self.members.lock();
        let mut persistent = false;
        let mut connected = false;
        for member in &members.list {
            let elsewhere = member.elsewhere(this_node).filter(|node| *node != down);
            if member.here.is_some() || elsewhere.is_some() {
                connected = true;
            } else {
                persistent |= member.known.is_some_and(|known| known.shard == Some(shard));
            }
        }
        persistent && connected
    }

    /// Whether the group has a member besides `client`. With `connected`, only connected ones
    /// count.
    pub(crate) fn has_other(&self, client: &str, connected: bool, this_node: NodeId) -> bool {
        let members = self.members.lock();
        let mut others = members.list.iter().filter(|member| *member.client != *client);
        others.any(|member| !connected || member.is_connected(this_node))
    }

    /// Whether a connected member has room, as far as this node knows.
    pub(crate) fn has_room(&self, this_node: NodeId) -> bool {
        let members = self.members.lock();
        members
            .list
            .iter()
            .any(|member| member.is_connected(this_node) && !member.is_behind())
    }

    /// Number of members with a persistent session and QoS 1 or 2.
    pub(crate) fn persistent(&self) -> usize {
        let members = self.members.lock();
        members
            .list
            .iter()
            .filter(|member| member.persistent_qos() > Some(QoS::AtMostOnce))
            .count()
    }

    /// All members: client id, node, and whether a shard keeps the session.
    pub(crate) fn list(&self, this_node: NodeId) -> Vec<(ByteString, Option<NodeId>, bool)> {
        let members = self.members.lock();
        let member = |member: &Member| {
            let node = if member.here.is_some() {
                Some(this_node)
            } else {
                member.elsewhere(this_node)
            };
            let shard = member.here.as_ref().and_then(|here| here.shard);
            let persistent = shard.or(member.known.and_then(|known| known.shard)).is_some();
            (member.client.clone(), node, persistent)
        };
        members.list.iter().map(member).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.lock().list.is_empty()
    }

    /// Returns the route to a member whose choice was committed earlier, or `None` if another has
    /// to be chosen. A persistent session is tried even if it has left the group, since its shard
    /// knows whether it has the message.
    pub(crate) fn assigned(
        &self,
        assignment: proto::Assignment,
        qos: QoS,
        this_node: NodeId,
    ) -> Option<Chosen> {
        let route = match assignment.shard {
            Some(shard) => MemberRoute::Shard(ShardId::decode(shard)?),
            None => {
                let members = self.members.lock();
                let member = members
                    .list
                    .iter()
                    .find(|member| member.client == assignment.client)?;
                member.route(qos, this_node)?
            }
        };
        let client = assignment.client.into();
        Some(Chosen { client, route })
    }

    /// Chooses the member that gets a message, if any can take it.
    pub(crate) fn choose(&self, choice: &Choice<'_>) -> Option<Chosen> {
        let mut members = self.members.lock();
        let node = choice.this_node;
        let able = |member: &&Member| {
            member.can_take(choice.qos, node)
                && !choice.except.contains(&member.client)
                && member.may_receive(choice.topic)
        };
        let mut candidates: SmallVec<&Member, 16> = members.list.iter().filter(able).collect();
        if choice.prefer_connected && candidates.iter().any(|member| member.is_connected(node)) {
            candidates.retain(|member| member.is_connected(node));
        }
        if candidates
            .iter()
            .any(|member| member.is_connected(node) && !member.is_behind())
        {
            candidates.retain(|member| !member.is_behind());
        }
        if choice.prefer_local && candidates.iter().any(|member| member.here.is_some()) {
            candidates.retain(|member| member.here.is_some());
        }
        if candidates.is_empty() {
            return None;
        }
        let count = candidates.len();
        let index = match choice.strategy {
            SharedStrategy::RoundRobin => members.next % count,
            SharedStrategy::Random => rand::rng().random_range(0..count),
            SharedStrategy::Sticky => {
                let known = members.sticky.as_ref();
                known
                    .and_then(|sticky| candidates.iter().position(|m| m.client == *sticky))
                    .unwrap_or(0)
            }
            SharedStrategy::HashClient => owner(&candidates, choice.publisher),
            SharedStrategy::HashTopic => owner(&candidates, choice.topic.as_str()),
        };
        let member = candidates[index];
        let chosen = Chosen {
            client: member.client.clone(),
            route: member.route(choice.qos, node)?,
        };
        drop(candidates);
        members.next = members.next.wrapping_add(1);
        if choice.strategy == SharedStrategy::Sticky {
            members.sticky = Some(chosen.client.clone());
        }
        Some(chosen)
    }
}

/// Returns the index of the member for `text`, by rendezvous hashing. A backlog chooses the same.
fn owner(candidates: &[&Member], text: &str) -> usize {
    let key = key_of(text);
    let ranked = (0..candidates.len()).max_by_key(|place| rank(candidates[*place].key, key));
    ranked.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;
    use crate::limits::queue_memory::QueueReservation;

    const THIS: u64 = 1;
    const OTHER: u64 = 2;
    static TOPIC: LazyLock<TopicName> = LazyLock::new(|| TopicName::parse("t".into()).unwrap());

    fn here(client: &str, id: u64, shard: Option<ShardId>) -> LocalMember {
        LocalMember {
            mailbox: Mailbox::new(id, client.into(), 100, 100, &QueueReservation::unlimited()),
            grant: Arc::new(DeliveryOptions {
                qos: QoS::AtLeastOnce,
                no_local: false,
                retain_as_published: false,
                subscription_ids: SmallVec::new(),
            }),
            shard,
        }
    }

    fn known(node: NodeId, shard: Option<ShardId>) -> ClusterMember {
        ClusterMember {
            qos: QoS::AtLeastOnce,
            shard,
            node,
        }
    }

    fn group(clients: &[&str]) -> ShareGroup {
        let group = ShareGroup::new("$share/g/t");
        for (id, client) in (0..).zip(clients) {
            group.join(here(client, id, None));
        }
        group
    }

    #[test]
    fn a_member_that_its_shard_knows_to_have_gone_is_passed_over_while_another_is_connected() {
        let group = group(&[]);
        group.learn("gone", known(NodeId(OTHER), Some(ShardId(3))));
        group.learn("elsewhere", known(NodeId(OTHER), Some(ShardId(4))));
        let gone = |is_connected: bool| group.gone(ShardId(3), NodeId(THIS), |_| is_connected).to_vec();
        assert_eq!(gone(false), ["gone"], "of the other one the shard knows nothing");
        assert!(gone(true).is_empty());
        group.learn("elsewhere", known(NodeId(0), Some(ShardId(4))));
        assert!(gone(false).is_empty(), "nobody else is connected");
    }

    fn choice<'a>(strategy: SharedStrategy, publisher: &'a str) -> Choice<'a> {
        Choice {
            strategy,
            prefer_connected: true,
            prefer_local: false,
            this_node: NodeId(THIS),
            publisher,
            topic: &TOPIC,
            qos: QoS::AtLeastOnce,
            except: &[],
        }
    }

    fn choices(group: &ShareGroup, strategy: SharedStrategy, publishers: &[&str]) -> Vec<String> {
        let choose = |publisher: &&str| {
            let chosen = group.choose(&choice(strategy, publisher)).unwrap();
            chosen.client.to_string()
        };
        publishers.iter().map(choose).collect()
    }

    #[test]
    fn round_robin_goes_through_all_members() {
        let group = group(&["a", "b", "c"]);
        let chosen = choices(&group, SharedStrategy::RoundRobin, &["p"; 6]);
        assert_eq!(chosen, ["a", "b", "c", "a", "b", "c"]);
    }

    #[test]
    fn sticky_stays_until_the_member_leaves() {
        let group = group(&["b"]);
        let leaver = here("a", 7, None);
        group.join(leaver.clone());
        assert_eq!(
            choices(&group, SharedStrategy::Sticky, &["p"; 3]),
            ["a", "a", "a"]
        );
        group.leave(&leaver.mailbox, Leaving::Unsubscribed, NodeId(THIS));
        assert_eq!(choices(&group, SharedStrategy::Sticky, &["p"; 2]), ["b", "b"]);
    }

    #[test]
    fn one_publisher_always_hashes_to_one_member_and_many_use_all() {
        let group = group(&["a", "b", "c"]);
        let same = choices(&group, SharedStrategy::HashClient, &["p"; 5]);
        assert!(same.iter().all(|client| *client == same[0]));
        let names: Vec<String> = (0..64).map(|n| format!("publisher-{n}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let used: std::collections::BTreeSet<_> = choices(&group, SharedStrategy::HashClient, &names)
            .into_iter()
            .collect();
        assert_eq!(used.len(), 3);
    }

    #[test]
    fn one_topic_always_hashes_to_one_member_and_many_use_all() {
        let group = group(&["a", "b", "c"]);
        let choose = |topic: &str, publisher: &str| {
            let topic = TopicName::parse(topic.into()).unwrap();
            let choice = Choice {
                topic: &topic,
                ..choice(SharedStrategy::HashTopic, publisher)
            };
            group.choose(&choice).unwrap().client.to_string()
        };
        let first = choose("t", "p");
        for publisher in (0..16).map(|n| format!("publisher-{n}")) {
            assert_eq!(choose("t", &publisher), first);
        }
        let topics = (0..64).map(|n| format!("topic/{n}"));
        let used: std::collections::BTreeSet<_> = topics.map(|topic| choose(&topic, "p")).collect();
        assert_eq!(used.len(), 3);
    }

    #[test]
    fn random_asks_all_members_and_in_no_order() {
        let group = group(&["a", "b", "c"]);
        let chosen = choices(&group, SharedStrategy::Random, &["p"; 300]);
        // A third each on the average: fewer than a tenth is no chance, it is a mistake.
        for member in ["a", "b", "c"] {
            let share = chosen.iter().filter(|client| *client == member).count();
            assert!(share > 30, "{member}: {share} of 300");
        }
        let repeats = (3..300).filter(|n| chosen[*n] == chosen[n - 3]).count();
        assert!(repeats < 200, "one after the other: {repeats}");
    }

    #[test]
    fn two_nodes_hash_to_the_same_member_whoever_it_is_connected_to() {
        let (first, second) = (group(&["a", "c"]), group(&["b"]));
        first.learn("b", known(NodeId(OTHER), None));
        second.learn("c", known(NodeId(THIS), None));
        second.learn("a", known(NodeId(THIS), None));
        for publisher in (0..64).map(|n| format!("publisher-{n}")) {
            let here = choice(SharedStrategy::HashClient, &publisher);
            let there = Choice {
                this_node: NodeId(OTHER),
                ..choice(SharedStrategy::HashClient, &publisher)
            };
            assert_eq!(
                first.choose(&here).unwrap().client,
                second.choose(&there).unwrap().client
            );
        }
    }

    #[test]
    fn a_connected_member_comes_before_one_that_is_away() {
        let group = ShareGroup::new("$share/g/t");
        let connected = here("b", 1, None);
        group.join(connected.clone());
        group.learn("a", known(NodeId(0), Some(ShardId(1))));
        assert_eq!(
            choices(&group, SharedStrategy::RoundRobin, &["p"; 3]),
            ["b", "b", "b"]
        );
        group.leave(&connected.mailbox, Leaving::Ended, NodeId(THIS));
        assert_eq!(choices(&group, SharedStrategy::RoundRobin, &["p"]), ["a"]);
    }

    #[test]
    fn members_of_this_node_come_first_where_that_is_wished() {
        let group = group(&["b"]);
        group.learn("a", known(NodeId(OTHER), None));
        let local = Choice {
            prefer_local: true,
            ..choice(SharedStrategy::RoundRobin, "p")
        };
        for _ in 0..3 {
            assert_eq!(group.choose(&local).unwrap().client, "b");
        }
        let chosen = choices(&group, SharedStrategy::RoundRobin, &["p"; 2]);
        assert!(chosen.contains(&"a".to_owned()) && chosen.contains(&"b".to_owned()));
    }

    #[test]
    fn what_the_cluster_knows_does_not_replace_a_connection_of_this_node() {
        let group = group(&["a"]);
        group.learn("a", known(NodeId(OTHER), None));
        let chosen = group.choose(&choice(SharedStrategy::RoundRobin, "p")).unwrap();
        assert!(matches!(chosen.route, MemberRoute::Local { .. }));
    }

    #[test]
    fn a_member_of_another_node_is_reached_there_and_a_persistent_one_in_its_shard() {
        let group = ShareGroup::new("$share/g/t");
        group.learn("a", known(NodeId(OTHER), Some(ShardId(3))));
        let above_0 = choice(SharedStrategy::RoundRobin, "p");
        assert!(matches!(
            group.choose(&above_0).unwrap().route,
            MemberRoute::Shard(ShardId(3))
        ));
        let qos_0 = Choice {
            qos: QoS::AtMostOnce,
            ..choice(SharedStrategy::RoundRobin, "p")
        };
        assert!(matches!(
            group.choose(&qos_0).unwrap().route,
            MemberRoute::Node(NodeId(OTHER))
        ));
    }

    #[test]
    fn a_clean_member_that_left_this_node_is_not_chosen_while_the_cluster_still_knows_it() {
        let group = group(&["b"]);
        let gone = here("a", 9, None);
        group.join(gone.clone());
        group.learn("a", known(NodeId(THIS), None));
        group.leave(&gone.mailbox, Leaving::Ended, NodeId(THIS));
        // Told late, of the time when it was connected.
        group.learn("a", known(NodeId(THIS), None));
        assert_eq!(choices(&group, SharedStrategy::RoundRobin, &["p"; 2]), ["b", "b"]);
        group.forget("a");
    }

    #[test]
    fn a_session_that_moved_to_another_node_stays_where_it_is_when_its_old_connection_ends() {
        let group = ShareGroup::new("$share/g/t");
        let old = here("a", 1, Some(ShardId(3)));
        group.join(old.clone());
        group.learn("a", known(NodeId(OTHER), Some(ShardId(3))));
        group.leave(&old.mailbox, Leaving::Away, NodeId(THIS));
        let qos_0 = Choice {
            qos: QoS::AtMostOnce,
            ..choice(SharedStrategy::RoundRobin, "p")
        };
        assert!(matches!(
            group.choose(&qos_0).unwrap().route,
            MemberRoute::Node(NodeId(OTHER))
        ));
    }

    #[test]
    fn a_member_that_failed_to_take_a_message_is_not_asked_again() {
        let group = group(&["a", "b"]);
        let except = ["a".into()];
        let again = Choice {
            except: &except,
            ..choice(SharedStrategy::RoundRobin, "p")
        };
        assert_eq!(group.choose(&again).unwrap().client, "b");
    }
}
