//! Reviews a change of users, rules or bans before it is proposed. A removal can let a client do
//! more: a deny rule no longer matches, or a password in a file counts again. The review says so.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use access::password::PasswordFile;
use access::rules::Rules;
use cluster_proto::{Ban, ChangeAccess};
use cluster_state::access::{AccessState, outlasts};
use config::{AuthMethod, ClientIds, Config};

use crate::{NAMED_MAX, bans, line_numbers, rule_warnings, some_of};

/// The parts of a node's configuration and files that decide beside the stored lists.
#[derive(Clone, Default)]
pub struct Surroundings {
    /// The users of `auth.password_file`.
    pub password_file: Option<Arc<PasswordFile>>,
    /// The rules file of `[access]`, which is checked after the stored rules.
    pub rules_file: Option<Arc<Rules>>,
    /// The rules files of listeners that have the stored groups, with the listeners' names.
    pub listener_rules: Vec<(String, Arc<Rules>)>,
    /// Whether a client can get a user name from a certificate, a token or a service.
    pub has_other_logins: bool,
    /// Whether a service decides on the names that have no password.
    pub has_service_behind_passwords: bool,
    /// Whether `auth.client_ids` is `user-prefix`.
    pub has_prefix_ids: bool,
    /// The settings under which a rule can be dangerous.
    pub hazards: rule_warnings::RuleHazards,
}

impl Surroundings {
    /// The surroundings without the contents of files.
    pub fn new(config: &Config) -> Self {
        let auth = &config.auth;
        let has_service = auth.http.url.is_some();
        let own_orders = config.listeners.iter().map(|listener| &listener.auth_order);
        let is_service_behind = |order: &Vec<AuthMethod>| {
            let mut behind = order.iter().skip_while(|method| **method != AuthMethod::Password);
            behind.any(|method| *method == AuthMethod::Http)
        };
        let has_certificates = |listener: &config::Listener| {
            listener.client_ca.is_some() || listener.proxy_protocol != config::ProxyProtocol::Off
        };
        Self {
            has_other_logins: has_service
                || auth.has_tokens()
                || config.listeners.iter().any(has_certificates),
            has_service_behind_passwords: has_service
                && own_orders.chain([&auth.order]).any(is_service_behind),
            has_prefix_ids: auth.client_ids == ClientIds::UserPrefix,
            hazards: rule_warnings::RuleHazards::of(config),
            ..Self::default()
        }
    }

    /// Whether the password file has this user.
    pub fn file_knows(&self, user: &str) -> bool {
        self.password_file.as_ref().is_some_and(|file| file.knows(user))
    }

    /// Names a deny rule that restricts the members of a group.
    fn denial_of_group(&self, stored: &Rules, group: &str) -> Option<String> {
        let file = self.rules_file.as_deref();
        let in_stored = stored
            .denial_of_group(group, file)
            .map(|line| (line, "the cluster's rules".to_owned()));
        let in_file = || Some((file?.denial_of_group(group, None)?, "the rules file".to_owned()));
        let of_listener = |(name, rules): &(String, Arc<Rules>)| {
            Some((
                rules.denial_of_group(group, None)?,
                format!("the rules of the listener {name}"),
            ))
        };
        let (line, list) = in_stored
            .or_else(in_file)
            .or_else(|| self.listener_rules.iter().find_map(of_listener))?;
        Some(format!("the deny rule in line {line} of {list}"))
    }
}

/// The stored entries that a change affects. They are copied, so that the review needs no lock.
pub struct Affected {
    /// The stored rules, if the review needs them.
    rules: Option<String>,
    /// The users that leave each group.
    leaving: BTreeMap<String, Vec<String>>,
    removed: Vec<RemovedUser>,
    /// The bans in force for the targets of new ones.
    bans: Vec<Ban>,
}

struct RemovedUser {
    name: String,
    has_password: bool,
    has_claims: bool,
    groups: Vec<String>,
}

/// The findings of a review.
#[derive(Debug, Default)]
pub struct Review {
    /// The ways in which the removal of a user lets it do more. Nobody expects that, so the change
    /// needs a confirmation.
    pub objections: Vec<String>,
    /// Other effects that the operator may not expect.
    pub warnings: Vec<String>,
}

impl Affected {
    /// Copies the entries.
    pub fn read(state: &AccessState, change: &ChangeAccess, now_ms: u64) -> Self {
        let mut leaving: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for user in &change.users {
            let leaves = |group: &String| {
                (user.leaves_all || user.leaves.contains(group)) && !user.joins.contains(group)
            };
            let groups = state
                .users()
                .get(&user.name)
                .into_iter()
                .flat_map(|known| known.groups());
            for group in groups.map(str::to_owned).filter(leaves) {
                leaving.entry(group).or_default().push(user.name.clone());
            }
        }
        let removed = change.removed_users.iter().filter_map(|name| {
            state.users().get(name).map(|user| RemovedUser {
                name: name.clone(),
                has_password: user.hashes().is_some(),
                has_claims: !state.claims().of(name).is_empty(),
                groups: user.groups().map(str::to_owned).collect(),
            })
        });
        let needs_rules = change.rules.is_some() || !leaving.is_empty() || !change.removed_users.is_empty();
        let in_force = |ban: &Ban| state.bans().get(ban.kind(), &ban.value, now_ms).cloned();
        Self {
            rules: state.rules().text.as_ref().filter(|_| needs_rules).cloned(),
            leaving,
            removed: removed.collect(),
            bans: change.bans.iter().filter_map(in_force).collect(),
        }
    }

    /// Reviews the change. With `keeps_longer_bans`, bans that would shorten others are taken out
    /// of it, with a warning.
    pub fn review(self, change: &mut ChangeAccess, around: &Surroundings) -> Review {
        let mut review = Review::default();
        let stored = parse(self.rules.as_deref());
        for user in &self.removed {
            user.review(&stored, around, &mut review);
        }
        for (group, users) in &self.leaving {
            let denial = around.denial_of_group(&stored, group);
            review
                .warnings
                .extend(denial.map(|denial| freed(users, group, &denial)));
        }
        if let Some(new) = change.rules.as_ref().filter(|new| new.text != self.rules) {
            review.warnings.extend(match (&new.text, &around.rules_file) {
                (None, None) => vec!["without rules, every client may use every topic".to_owned()],
                (text, file) => lifted(&stored, &parse(text.as_deref()), file.as_deref()),
            });
            let known = self.rules.as_deref().unwrap_or_default();
            review
                .warnings
                .extend(rule_warnings::of_text(new.text(), known, around.hazards));
        }
        review.warnings.extend(review_bans(self.bans, change));
        review
    }
}

/// Rules that this version cannot read deny everything, as they do for clients.
fn parse(text: Option<&str>) -> Rules {
    let parsed = Rules::parse(text.unwrap_or_default()).or_else(|_| Rules::parse("deny all #"));
    parsed.unwrap_or_default()
}

impl RemovedUser {
    fn review(&self, stored: &Rules, around: &Surroundings, review: &mut Review) {
        let name = &self.name;
        let is_in_file = around.file_knows(name);
        match (is_in_file, self.has_password) {
            (true, true) => review.objections.push(format!(
                "the password of {name:?} in auth.password_file counts again"
            )),
            (true, false) => review.warnings.push(format!(
                "{name:?} can still log in with its password in auth.password_file"
            )),
            (false, true) if around.has_service_behind_passwords => review.warnings.push(format!(
                "the service in auth.http.url now decides whether {name:?} may log in"
            )),
            (false, _) => {}
        }
        for group in self
            .groups
            .iter()
            .filter(|_| is_in_file || around.has_other_logins)
        {
            review
                .objections
                .extend(around.denial_of_group(stored, group).map(|denial| {
                    format!(
                        "{name:?} may log in by other means, and leaves the group {group:?} with {denial}"
                    )
                }));
        }
        if self.has_claims && around.has_other_logins {
            review
                .warnings
                .push(format!("the claims in the tokens of {name:?} count again"));
        }
        if around.has_prefix_ids
            && !is_in_file
            && let Some((shorter, _)) = name.rsplit_once(['-', ':', '.'])
        {
            review.warnings.push(format!(
                "a user with a shorter name, such as {shorter:?}, may now use the client ids of {name:?}"
            ));
        }
    }
}

fn freed(users: &[String], group: &str, denial: &str) -> String {
    let users = some_of(users.iter().map(|user| format!("{user:?}")), NAMED_MAX);
    format!("{users} may do more outside the group {group:?}: {denial} no longer applies")
}

/// Describes the denials that new rules lift.
fn lifted(old: &Rules, new: &Rules, file: Option<&Rules>) -> Vec<String> {
    let mut warnings = Vec::new();
    let lines = old.lifted_denials(new, file);
    if !lines.is_empty() {
        warnings.push(format!(
            "clients may do more: an allow rule decides in place of the denial in former {}",
            line_numbers(&lines)
        ));
    }
    for members in old.lost_members(new).chunk_by(|one, other| one.0 == other.0) {
        let group = &members[0].0;
        if let Some(line) = new.denial_of_group(group, file) {
            let users: Vec<String> = members.iter().map(|(_, user)| user.clone()).collect();
            warnings.push(freed(&users, group, &format!("the deny rule in line {line}")));
        }
    }
    warnings
}

fn review_bans(in_force: Vec<Ban>, change: &mut ChangeAccess) -> Option<String> {
    let target = |ban: &Ban| (ban.kind, ban.value.clone());
    let mut known: HashMap<_, Ban> = in_force.into_iter().map(|ban| (target(&ban), ban)).collect();
    let keeps_longer = change.keeps_longer_bans;
    let mut shorter = Vec::new();
    change.bans.retain(|ban| {
        let longer = known.get(&target(ban)).filter(|known| outlasts(known, ban));
        // Files have whole seconds.
        let end_s = |ban: &Ban| ban.until_ms.map(|end| end / 1000);
        if longer.is_some_and(|longer| end_s(longer) != end_s(ban)) {
            shorter.push(format!("{} {:?}", bans::kind_name(ban.kind()), ban.value));
        }
        let is_stored = longer.is_none() || !keeps_longer;
        if is_stored {
            known.insert(target(ban), ban.clone());
        }
        is_stored
    });
    if shorter.is_empty() {
        return None;
    }
    let targets = some_of(shorter.iter(), NAMED_MAX);
    Some(if keeps_longer {
        format!(
            "the longer ban of {targets} stays in force: to shorten it, edit it in the dashboard, or use `bans add --replace`"
        )
    } else {
        format!("the ban of {targets} now ends earlier")
    })
}

#[cfg(test)]
mod tests;
