//! Settings that must agree between nodes. Each member declares its values. While they differ, as
//! in a rolling restart, all nodes use the same safe combination of them.

use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::{DeclareSettings, NodeSettings, TenantSettings};

use super::{MetaEffect, MetaState};

/// The value of `durability.ack` that needs synced logs on all replicas.
const SYNCED: &str = "quorum-synced";

/// A configuration key whose value differs between members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingDifference {
    /// The key, such as `cluster.lease_timeout`.
    pub key: &'static str,
    /// The names of the members with each value.
    pub values: BTreeMap<String, Vec<String>>,
}

impl MetaState {
    pub(super) fn declare_settings(
        &mut self,
        command: DeclareSettings,
        effects: &mut Vec<MetaEffect>,
    ) -> Result<(), &'static str> {
        self.check_incarnation(command.node, command.incarnation)?;
        let settings = command.settings.ok_or("the command has no settings")?;
        let member = self.members.get_mut(&command.node).ok_or("unknown node")?;
        member.settings = Some(settings);
        self.dirty.members.insert(command.node);
        self.agree_on_tenants(effects);
        Ok(())
    }

    /// Decides on the tenant settings. Tenants are turned on by the first member that has them, so
    /// that no node lets clients past the isolation. Every other change needs all members.
    pub(super) fn agree_on_tenants(&mut self, effects: &mut Vec<MetaEffect>) {
        let is_on = |tenants: &&TenantSettings| !tenants.from.is_empty();
        let declared: Vec<Option<&TenantSettings>> = self
            .members()
            .map(|member| member.settings.as_ref()?.tenants.as_ref())
            .collect();
        let first = declared.first().copied().flatten();
        let unanimous = first.filter(|first| declared.iter().all(|tenants| *tenants == Some(*first)));
        let agreed = unanimous
            .or(self.tenants.as_ref().filter(is_on))
            .or_else(|| declared.iter().copied().flatten().find(is_on));
        if let Some(agreed) = agreed.filter(|agreed| Some(*agreed) != self.tenants.as_ref()) {
            self.tenants = Some(agreed.clone());
            self.dirty.cluster = true;
            effects.push(MetaEffect::AccessChanged);
        }
    }

    /// The tenant settings that all nodes use. Until the members have declared theirs, this is
    /// `None`, and each node uses its own.
    pub fn tenants(&self) -> Option<&TenantSettings> {
        self.tenants.as_ref()
    }

    /// The highest value of a setting among a node's own settings and those of all members. It is
    /// the safe one for numbers of copies, and for times after which a node is given up.
    pub fn highest<T: Ord>(&self, own: &NodeSettings, setting: impl Fn(&NodeSettings) -> T) -> T {
        let declared = self.members().filter_map(|member| member.settings.as_ref());
        declared.map(&setting).fold(setting(own), Ord::max)
    }

    /// Whether any node promises its publishers that a quorum has synced their messages.
    pub fn needs_synced_logs(&self, own: &NodeSettings) -> bool {
        self.highest(own, |settings| settings.ack == SYNCED)
    }

    /// The keys whose values differ between members.
    pub fn setting_differences(&self) -> Vec<SettingDifference> {
        let mut keys: BTreeMap<&'static str, BTreeMap<String, Vec<String>>> = BTreeMap::new();
        for member in self.members() {
            for (key, value) in member.settings.iter().flat_map(shown) {
                let names = keys.entry(key).or_default().entry(value).or_default();
                names.push(member.name.clone());
                names.sort();
            }
        }
        keys.into_iter()
            .filter(|(_, values)| values.len() > 1)
            .map(|(key, values)| SettingDifference { key, values })
            .collect()
    }
}

/// Each key with its value, as in a configuration file. Without tenants, the other keys of
/// `[tenants]` have no effect and are left out.
fn shown(settings: &NodeSettings) -> Vec<(&'static str, String)> {
    let time = |milliseconds: u64| match milliseconds % 1000 {
        0 => format!("\"{}s\"", milliseconds / 1000),
        _ => format!("\"{milliseconds}ms\""),
    };
    let tenants = settings.tenants.clone().unwrap_or_default();
    let mut shown = vec![
        (
            "cluster.replication_factor",
            settings.replication_factor.to_string(),
        ),
        ("cluster.meta_voters_max", settings.meta_voters_max.to_string()),
        ("cluster.lease_timeout", time(settings.lease_ms)),
        ("cluster.down_after", time(settings.down_after_ms)),
        ("cluster.replace_after", time(settings.replace_after_ms)),
        ("durability.ack", format!("{:?}", settings.ack)),
        ("tenants.from", format!("{:?}", tenants.from)),
    ];
    if let Some(messages) = &settings.messages {
        let sorted = |filters: &[String]| format!("{:?}", Vec::from_iter(BTreeSet::from_iter(filters)));
        shown.extend([
            ("mqtt.delayed_messages", messages.delayed_messages.to_string()),
            ("mqtt.receipts", sorted(&messages.receipts)),
            ("mqtt.sender_properties", sorted(&messages.sender_properties)),
        ]);
    }
    if !tenants.from.is_empty() {
        shown.extend([
            (
                "tenants.certificate_name",
                format!("{:?}", tenants.certificate_name),
            ),
            ("tenants.claim", format!("{:?}", tenants.claim)),
            ("tenants.user_separator", format!("{:?}", tenants.user_separator)),
            ("tenants.without", format!("{:?}", tenants.without)),
        ]);
    }
    shown
}
