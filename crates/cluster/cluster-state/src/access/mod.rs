//! Users, groups, access rules and bans: the part of the meta group's state that operators change.
//! Hashes and rules are opaque texts here. The proposing node validates them.

mod bans;
mod checkpoint;
mod claims;
mod deletions;
mod history;
mod users;

use std::collections::VecDeque;

use cluster_proto::{ChangeAccess, EarlierRules, RulesRecord};

use crate::protocol::CONDITIONS;
use crate::{MetaEffect, tag};
pub use bans::{Bans, outlasts};
pub use claim_values::{ClaimValues, fits_level};
pub use claims::Claims;
use deletions::Deletions;
use history::History;
pub use history::VERSIONS_MAX;
pub use users::{User, Users};

/// Reasons for refusing a `ChangeAccess`.
pub mod refusal {
    /// A new user has the name of an existing one.
    pub const USER_EXISTS: &str = "the user exists already";
    /// A user that should be changed or removed does not exist.
    pub const NO_USER: &str = "no such user";
    /// A ban that should be lifted does not exist.
    pub const NO_BAN: &str = "no such ban";
    /// The rules have another revision.
    pub const STALE_RULES: &str = "the rules were changed in the meantime: read them again";
    /// The limit on users is reached.
    pub const TOO_MANY_USERS: &str = "a cluster holds at most 2,000,000 users: remove some";
    /// The limit on the groups of a user is reached.
    pub const TOO_MANY_GROUPS: &str = "a user can be in at most 16 groups";
    /// A limit on the claims of a user is reached.
    pub const TOO_MANY_VALUES: &str = "a user can have at most 16 claims, with 20,000 values together";
    /// Values should be removed from a claim that is not stored.
    pub const NO_CLAIM: &str = "the user has no stored claim of this name, so that of its token counts: \
                                store the claim with the values that remain";
    /// The limit on bans is reached.
    pub const TOO_MANY_BANS: &str = "a cluster holds at most 100,000 bans: lift some";
}

/// Maximum number of users. Every node holds all of them in memory.
pub const USERS_MAX: usize = 2_000_000;
/// Maximum number of groups of one user.
pub const GROUPS_MAX: usize = 16;
/// Maximum number of claims of one user.
pub const CLAIMS_MAX: usize = 16;
/// Maximum number of values in all claims of one user. They fit into one request of an import.
pub const VALUES_MAX: usize = 20_000;
/// Maximum number of bans.
pub const BANS_MAX: usize = 100_000;
/// Number of accepted requests whose repetition is recognized.
const REQUESTS_KEPT: usize = 1024;

/// The users, rules and bans of a cluster.
#[derive(Default, Debug)]
pub struct AccessState {
    users: Users,
    rules: RulesRecord,
    history: History,
    bans: Bans,
    deletions: Deletions,
    has_passwords: bool,
    /// The ids of the latest accepted requests. A retried request succeeds without a change.
    requests: VecDeque<u64>,
    is_summary_dirty: bool,
    are_rules_dirty: bool,
}

impl AccessState {
    /// The users and their groups.
    pub fn users(&self) -> &Users {
        &self.users
    }

    /// The stored claims of the users.
    pub fn claims(&self) -> &Claims {
        &self.users.claims
    }

    /// The access rules.
    pub fn rules(&self) -> &RulesRecord {
        &self.rules
    }

    /// The earlier versions of the rules, the newest first.
    pub fn earlier_rules(&self) -> impl Iterator<Item = &EarlierRules> {
        self.history.by_revision.values().rev()
    }

    /// The bans.
    pub fn bans(&self) -> &Bans {
        &self.bans
    }

    /// The date at which a tenant was last deleted, in milliseconds since the Unix epoch.
    pub fn deleted_ms(&self, tenant: &str) -> Option<u64> {
        Some(self.deletions.by_tenant.get(tenant)?.date_ms)
    }

    /// The highest id of a stream when a tenant was last deleted. 0: not known.
    pub fn last_stream_at_deletion(&self, tenant: &str) -> u64 {
        let deletion = self.deletions.by_tenant.get(tenant);
        deletion.map_or(0, |deletion| deletion.last_stream)
    }

    /// Whether a user has ever had a password. It stays true, so that removing the last user does
    /// not admit anonymous clients.
    pub fn has_passwords(&self) -> bool {
        self.has_passwords
    }

    /// Applies all changes of a command or none.
    pub(crate) fn change(
        &mut self,
        command: ChangeAccess,
        protocol: u32,
        effects: &mut Vec<MetaEffect>,
    ) -> Result<(), &'static str> {
        if self.has_accepted(command.request) {
            return Ok(());
        }
        self.check(&command)?;
        effects.push(self.effect_of(&command));
        let stamp = if protocol >= CONDITIONS {
            command.request
        } else {
            0
        };
        for change in command.users {
            self.has_passwords |= !change.hashes().is_empty();
            self.users.claims.change(&change, command.now_ms);
            self.users.change(change, stamp);
        }
        for name in &command.removed_users {
            self.users.claims.delete(name, |_| true);
            self.users.remove(name);
        }
        if let Some(rules) = command.rules {
            let text = std::mem::replace(&mut self.rules.text, rules.text);
            // A tool that stores the same rules again and again must not displace the history.
            if command.keeps_earlier_rules && text != self.rules.text {
                self.history.push(EarlierRules {
                    text,
                    revision: self.rules.revision,
                    replaced_ms: command.now_ms,
                });
            }
            self.rules.revision += 1;
            self.are_rules_dirty = true;
        }
        self.bans.change(
            command.bans,
            &command.lifted_bans,
            command.now_ms,
            command.keeps_longer_bans,
        );
        if let Some(deletion) = command.deletion {
            self.deletions.record(deletion);
        }
        self.note_accepted(command.request);
        Ok(())
    }

    /// Whether a request is the repetition of an accepted one.
    pub(crate) fn has_accepted(&self, request: u64) -> bool {
        self.requests.contains(&request)
    }

    pub(crate) fn note_accepted(&mut self, request: u64) {
        if self.requests.len() >= REQUESTS_KEPT {
            self.requests.pop_front();
        }
        self.requests.push_back(request);
        self.is_summary_dirty = true;
    }

    /// The present tag of the user, the ban or the rules that a command changes.
    fn tag_for(&self, command: &ChangeAccess) -> u64 {
        let users = command.users.iter().map(|user| &user.name);
        if let Some(name) = users.chain(&command.removed_users).next() {
            tag::of_user(self, name)
        } else if let Some(ban) = command.bans.iter().chain(&command.lifted_bans).next() {
            let present = self.bans.get(ban.kind(), &ban.value, command.now_ms);
            present.map_or(tag::ABSENT, tag::of_ban)
        } else {
            tag::of_rules(self.rules.text.as_deref())
        }
    }

    /// Tells whether a command concerns only the clients of its users. The first password ends
    /// anonymous access.
    fn effect_of(&self, command: &ChangeAccess) -> MetaEffect {
        let has_password = command.users.iter().any(|user| !user.hashes().is_empty());
        let has_bans = !command.bans.is_empty() || !command.lifted_bans.is_empty();
        if (has_password && !self.has_passwords)
            || has_bans
            || command.rules.is_some()
            || command.deletion.is_some()
        {
            return MetaEffect::AccessChanged;
        }
        let changed = command.users.iter().map(|user| &user.name);
        MetaEffect::UsersChanged(changed.chain(&command.removed_users).cloned().collect())
    }

    fn check(&self, command: &ChangeAccess) -> Result<(), &'static str> {
        if command.if_tag.is_some() && !tag::holds(command.if_tag, self.tag_for(command)) {
            return Err(tag::CHANGED);
        }
        self.users.check(&command.users, &command.removed_users)?;
        self.bans
            .check(&command.bans, &command.lifted_bans, command.now_ms)?;
        match command.rules.as_ref().and_then(|rules| rules.revision) {
            Some(revision) if revision != self.rules.revision => Err(refusal::STALE_RULES),
            _ => Ok(()),
        }
    }
}
