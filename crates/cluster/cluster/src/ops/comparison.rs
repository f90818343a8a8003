//! Compares the settings and access files of all nodes.
//!
//! The census has a digest of each node's settings. A node asks another one for the values only
//! when that digest changes. Nothing of this is replicated.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasher;
use std::sync::Arc;

use cluster_proto::inspect::Question;
use cluster_proto::inspected::Answer;
use cluster_proto::{AskSettings, NodeId, SharedSetting, SharedSettings};
use futures_util::future::join_all;
use hash_maps::quality::FixedState;
use prost::Message;
use tokio::time::Instant;

use super::{Census, Ops};

/// The result of comparing the nodes.
#[derive(Debug, Default)]
pub struct Comparison {
    /// The settings of each node that was compared.
    pub nodes: BTreeMap<NodeId, Arc<SharedSettings>>,
    /// The keys with more than one value, in order.
    pub differences: Vec<KeyDifference>,
}

/// A key whose value or file differs between nodes.
#[derive(Debug)]
pub struct KeyDifference {
    /// The key, such as `access.rules` or `listeners.mqtt.allow_anonymous`.
    pub key: String,
    /// Each value with its nodes, the most common first. `None` is the default.
    pub values: Vec<(Option<SharedSetting>, Vec<NodeId>)>,
    /// Whether `cluster.may_differ` of any node lists it.
    pub is_exempt: bool,
    /// The time since which no value has changed. A rollout in progress renews it with each node.
    pub since: Instant,
}

#[derive(Default)]
pub(super) struct KnownSettings {
    own: SharedSettings,
    own_digest: u64,
    /// The digests that belong to the settings in `comparison`.
    digests: BTreeMap<NodeId, u64>,
    comparison: Arc<Comparison>,
}

impl Ops {
    /// Sets the values that this node shows to the others.
    pub fn share_settings(&self, settings: SharedSettings) {
        // Only changes of the digest matter, so versions need not agree on the hash.
        let digest = FixedState::default().hash_one(settings.encode_to_vec()).max(1);
        let mut known = self.settings.lock();
        known.own = settings;
        known.own_digest = digest;
    }

    /// Shows the other nodes that this one has kept its settings, although its files have changed.
    pub fn share_failed_reload(&self) {
        self.share_settings(SharedSettings {
            has_failed_reload: true,
            ..self.shared_settings()
        });
    }

    /// The digest of this node's settings. 0 until they are shared.
    pub fn settings_digest(&self) -> u64 {
        self.settings.lock().own_digest
    }

    /// Whether this node has kept its settings, although its files have changed.
    pub fn has_failed_reload(&self) -> bool {
        self.settings.lock().own.has_failed_reload
    }

    pub(super) fn shared_settings(&self) -> SharedSettings {
        self.settings.lock().own.clone()
    }

    /// The result of the last `compare_settings`.
    pub fn comparison(&self) -> Arc<Comparison> {
        Arc::clone(&self.settings.lock().comparison)
    }

    /// Brings the comparison up to date. A silent member counts with its last values until it is
    /// declared down.
    pub async fn compare_settings(&self, census: &Census) -> Arc<Comparison> {
        let known = self.settings.lock().digests.clone();
        let digests = census.members.iter();
        let changed = digests
            .filter(|(node, _)| *node != self.local.id)
            .filter_map(|(node, numbers)| Some((*node, numbers.as_ref()?.settings_digest)))
            .chain([(self.local.id, self.settings_digest())])
            .filter(|(node, digest)| *digest != 0 && known.get(node) != Some(digest));
        let question = Question::Settings(AskSettings {});
        let asked =
            changed.map(
                async |(node, digest)| match self.ask_node(node, &question).await?.answer? {
                    Answer::Settings(settings) => Some((node, digest, settings)),
                    _ => None,
                },
            );
        let answers = join_all(asked).await;
        let members = self.members();
        let is_up = |node: &NodeId| members.contains(&(*node, false));

        let mut known = self.settings.lock();
        let mut nodes = known.comparison.nodes.clone();
        for (node, digest, settings) in answers.into_iter().flatten() {
            known.digests.insert(node, digest);
            nodes.insert(node, settings.into());
        }
        known.digests.retain(|node, _| is_up(node));
        nodes.retain(|node, _| is_up(node));
        if nodes != known.comparison.nodes {
            known.comparison = Arc::new(known.comparison.followed_by(nodes, Instant::now()));
        }
        Arc::clone(&known.comparison)
    }
}

impl Comparison {
    fn followed_by(&self, nodes: BTreeMap<NodeId, Arc<SharedSettings>>, now: Instant) -> Self {
        let mut keys = BTreeMap::<&str, BTreeMap<NodeId, &SharedSetting>>::new();
        for (node, settings) in &nodes {
            for setting in &settings.values {
                keys.entry(&setting.key).or_default().insert(*node, setting);
            }
        }
        let exempt: BTreeSet<&String> = nodes.values().flat_map(|node| &node.may_differ).collect();
        let mut differences = Vec::new();
        for (key, set) in keys {
            let values = grouped(nodes.keys().map(|node| (*node, set.get(node).copied())));
            if values.len() < 2 {
                continue;
            }
            let earlier = self.difference(key).filter(|earlier| earlier.values == values);
            differences.push(KeyDifference {
                key: key.to_owned(),
                is_exempt: exempt.iter().any(|path| is_within(key, path)),
                since: earlier.map_or(now, |earlier| earlier.since),
                values,
            });
        }
        Self { nodes, differences }
    }

    fn difference(&self, key: &str) -> Option<&KeyDifference> {
        let place = self.differences.binary_search_by_key(&key, |one| &one.key);
        self.differences.get(place.ok()?)
    }

    /// The nodes that have an integration, but with another section than the node that runs it.
    pub fn nodes_unlike(&self, runner: NodeId, integration: &str) -> BTreeSet<NodeId> {
        let section = format!("integrations.{integration}");
        let mut unlike = BTreeSet::new();
        let differences = self.differences.iter();
        for difference in differences.filter(|one| !one.is_exempt && is_within(&one.key, &section)) {
            let groups = difference.values.iter().map(|(_, nodes)| nodes);
            unlike.extend(groups.filter(|nodes| !nodes.contains(&runner)).flatten());
        }
        let has_section = |node: &NodeId| {
            let mut values = self
                .nodes
                .get(node)
                .into_iter()
                .flat_map(|settings| &settings.values);
            values.any(|setting| is_within(&setting.key, &section))
        };
        unlike.retain(|node| has_section(&runner) && has_section(node));
        unlike
    }
}

/// Joins the nodes with equal digests, the largest group first.
fn grouped<'a>(
    values: impl Iterator<Item = (NodeId, Option<&'a SharedSetting>)>,
) -> Vec<(Option<SharedSetting>, Vec<NodeId>)> {
    let mut groups = BTreeMap::new();
    for (node, value) in values {
        let group = groups.entry(value.map(|value| value.digest));
        group.or_insert_with(|| (value.cloned(), Vec::new())).1.push(node);
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    // The order of the digests would tell something about secrets.
    groups.sort_by_key(|(_, nodes)| (std::cmp::Reverse(nodes.len()), nodes[0]));
    groups
}

/// Whether a key is this one, or belongs to this section or block.
fn is_within(key: &str, path: &str) -> bool {
    key.strip_prefix(path)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Nodes 1, 2 and so on, each with its keys and their digests.
    fn nodes(all: &[&[(&str, u64)]], may_differ: &[&str]) -> BTreeMap<NodeId, Arc<SharedSettings>> {
        let settings = all.iter().map(|values| {
            let values = values.iter().map(|(key, digest)| SharedSetting {
                key: (*key).to_owned(),
                digest: *digest,
                ..SharedSetting::default()
            });
            Arc::new(SharedSettings {
                values: values.collect(),
                may_differ: may_differ.iter().map(ToString::to_string).collect(),
                ..SharedSettings::default()
            })
        });
        (1..).map(NodeId).zip(settings).collect()
    }

    #[test]
    fn a_difference_ages_only_while_its_rollout_stands_still() {
        let began = Instant::now();
        let later = began + Duration::from_secs(60);
        let rules = |digest| ("access.rules", digest);
        let first = Comparison::default().followed_by(nodes(&[&[rules(2)], &[rules(1)], &[]], &[]), began);
        let other_key = [rules(2), ("log.level", 1)];
        let second = first.followed_by(nodes(&[&other_key, &[rules(1)], &[]], &[]), later);
        assert_eq!(second.difference("access.rules").unwrap().since, began);
        let third = second.followed_by(nodes(&[&[rules(2)], &[rules(2)], &[]], &[]), later);
        assert_eq!(third.differences.len(), 1);
        assert_eq!(third.differences[0].since, later);
        assert_eq!(third.differences[0].values[1], (None, vec![NodeId(3)]));
    }

    #[test]
    fn an_exemption_covers_whole_parts_of_a_key() {
        let keys = [("listeners.in.path", 1), ("listeners.inner.path", 1)];
        let compared =
            Comparison::default().followed_by(nodes(&[&keys, &[]], &["listeners.in"]), Instant::now());
        let exempt: Vec<bool> = compared.differences.iter().map(|one| one.is_exempt).collect();
        assert_eq!(exempt, [true, false]);
    }

    #[test]
    fn a_node_without_an_integration_has_no_other_section() {
        let kind = ("integrations.out.kind", 1);
        let all = nodes(&[&[kind], &[kind, ("integrations.out.qos", 1)], &[]], &[]);
        let compared = Comparison::default().followed_by(all, Instant::now());
        assert_eq!(compared.nodes_unlike(NodeId(1), "out"), [NodeId(2)].into());
        assert!(compared.nodes_unlike(NodeId(0), "out").is_empty());
    }
}
