//! Converts `dynamic-security.json`, the data file of mosquitto's dynamic security plugin. Clients
//! become users, and roles become access rules.

use std::collections::BTreeMap;
use std::path::Path;

use access::password::PasswordHash;
use anyhow::Context;
use serde::Deserialize;

use super::super::findings::{Findings, LineFinder, Severity, SourceLine};
use super::super::output::{Output, User};
use super::super::rules_text::{Action, RulesText, Unwritable};
use super::super::version::Version;
use super::{VERSION_2_1, files};

mod decisions;

use decisions::Decisions;

/// The file. An unknown field is an error, and those that begin with `_` here restrict no client.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    /// Written since mosquitto 2.1.
    #[serde(rename = "changeIndex")]
    change_index: Option<i64>,
    clients: Vec<Client>,
    groups: Vec<ClientGroup>,
    roles: Vec<Role>,
    #[serde(rename = "anonymousGroup")]
    anonymous_group: Option<String>,
    #[serde(rename = "defaultACLAccess")]
    default_access: DefaultAccess,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Client {
    username: String,
    #[serde(default)]
    disabled: bool,
    /// The only client id that this user may use.
    clientid: Option<String>,
    /// Used since mosquitto 2.1 instead of `password`, `salt` and `iterations`.
    encoded_password: Option<String>,
    password: Option<String>,
    salt: Option<String>,
    iterations: Option<u32>,
    #[serde(default)]
    roles: Vec<Ranked>,
    #[serde(rename = "textname", alias = "textName")]
    _name: Option<String>,
    #[serde(rename = "textdescription", alias = "textDescription")]
    _description: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ClientGroup {
    groupname: String,
    #[serde(default)]
    roles: Vec<Ranked>,
    #[serde(default)]
    clients: Vec<Ranked>,
    #[serde(rename = "textname", alias = "textName")]
    _name: Option<String>,
    #[serde(rename = "textdescription", alias = "textDescription")]
    _description: Option<String>,
}

/// Reference to a role or client by name, with its priority among the others.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Ranked {
    #[serde(alias = "rolename", alias = "username")]
    name: String,
    #[serde(default = "lowest")]
    priority: i64,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Role {
    rolename: String,
    #[serde(default)]
    acls: Vec<Acl>,
    allowwildcardsubs: Option<bool>,
    #[serde(rename = "textname", alias = "textName")]
    _name: Option<String>,
    #[serde(rename = "textdescription", alias = "textDescription")]
    _description: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Acl {
    acltype: String,
    topic: String,
    #[serde(default)]
    priority: i64,
    #[serde(default)]
    allow: bool,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct DefaultAccess {
    publish_client_send: bool,
    publish_client_receive: bool,
    subscribe: bool,
    #[serde(rename = "unsubscribe")]
    _unsubscribe: bool,
}

fn lowest() -> i64 {
    -1
}

/// Converts the file into users and rules.
///
/// # Errors
/// The file cannot be read or parsed.
pub(super) fn import(
    path: &Path,
    version: Option<Version>,
    output: &mut Output,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    let text = text_file::read(path)?;
    let advice = || {
        format!(
            "{} is not understood, so it may restrict clients: change a copy",
            path.display()
        )
    };
    let mut file: File = serde_json::from_str(&text).with_context(advice)?;
    let fills_names = version.map_or(file.change_index.is_some(), |version| version >= VERSION_2_1);
    let mut users = Vec::new();
    let mut user_lines = BTreeMap::new();
    let mut lines = LineFinder::new(&text);
    for client in &file.clients {
        let name = &client.username;
        let place = SourceLine::new(path, lines.find(&client.username));
        user_lines.insert(name.as_str(), place.line);
        match client.hash() {
            Ok(hash) => users.push(User::new(name, hash, &place)),
            Err(problem) => findings.warning(&place, name, problem),
        }
        if client.clientid.is_some() && !client.disabled {
            let text = "with another `clientid`, the user can connect, but neither publish nor subscribe: \
                        see `auth.client_ids`";
            findings.warning(&place, name, text);
        }
    }
    let mut lines = LineFinder::new(&text);
    for role in &mut file.roles {
        let place = SourceLine::new(path, lines.find(&role.rolename));
        role.check(fills_names, &place, findings);
    }
    let rules = file.rules(&mut |name, problem| {
        // The only other name is that of the anonymous group.
        let line = user_lines.get(name).copied();
        let line = line.unwrap_or_else(|| LineFinder::new(&text).find(name));
        findings.error(&SourceLine::new(path, line), name, problem);
    });
    findings.note(
        &SourceLine::new(path, 0),
        "",
        "there is no `$CONTROL` topic: change users and rules with `flotilla ctl`, or in their files",
    );
    if !file.default_access.subscribe {
        // Mosquitto matches its ACLs against `$share/NAME/` too, and rules cannot.
        output.section("mqtt").set("shared_subscription_available", false);
        let text = "shared subscriptions are turned off, since each reader of a topic could join its groups \
                    and take their messages: to accept that, remove `mqtt.shared_subscription_available`";
        findings.warning(&SourceLine::new(path, 0), "defaultACLAccess", text);
    }
    output.users = Some(users);
    output.rules = Some(rules.text("dynamic-security.json"));
    Ok(())
}

impl Role {
    /// Reports what rules cannot express. Removes the ACLs whose text a rule would take for a
    /// placeholder, although mosquitto does not.
    fn check(&mut self, fills_names: bool, place: &SourceLine, findings: &mut Findings) {
        if self.allowwildcardsubs == Some(false) {
            let text = "`allowwildcardsubs: false` is not supported, so wildcards would reach all topics that a \
                        client may read: to accept that, remove it from a copy of the file";
            findings.error(place, &self.rolename, text);
        }
        for (severity, text) in self.acls.iter().filter_map(Acl::difference) {
            findings.add(severity, place, &self.rolename, text);
        }
        for acl in self
            .acls
            .extract_if(.., |acl| acl.has_false_placeholder(fills_names))
        {
            let severity = if acl.allow {
                Severity::Warning
            } else {
                Severity::Error
            };
            let text = "an ACL with `%u`, `%c` or `${` is left out. Only Mosquitto 2.1 fills in the first two, \
                        as whole levels of a pattern: for that, pass `--from-version 2.1`";
            findings.add(severity, place, &self.rolename, text);
        }
    }
}

impl Acl {
    fn has_false_placeholder(&self, fills_names: bool) -> bool {
        let has_name = self.topic.contains("%u") || self.topic.contains("%c");
        let is_filled =
            fills_names && self.acltype != "subscribeLiteral" && !files::has_name_within_level(&self.topic);
        self.topic.contains("${") || (has_name && !is_filled)
    }

    /// The finding for an ACL that no rule can express.
    fn difference(&self) -> Option<(Severity, &'static str)> {
        match self.acltype.as_str() {
            "subscribeLiteral" if self.topic.contains(['+', '#']) && self.allow => Some((
                Severity::Warning,
                "`subscribeLiteral` with wildcards also allows the filters within it",
            )),
            "subscribeLiteral" if self.topic.contains(['+', '#']) => Some((
                Severity::Error,
                "`subscribeLiteral` cannot deny a filter without its topics: use `subscribePattern`",
            )),
            "unsubscribeLiteral" | "unsubscribePattern" if !self.allow => {
                Some((Severity::Warning, "clients can always unsubscribe"))
            }
            "publishClientSend"
            | "publishClientReceive"
            | "subscribeLiteral"
            | "subscribePattern"
            | "unsubscribeLiteral"
            | "unsubscribePattern" => None,
            _ => Some((Severity::Error, "unknown `acltype`, so it may restrict clients")),
        }
    }
}

impl Client {
    /// The hash as in a password file. The error is the reason why the client is left out.
    fn hash(&self) -> Result<String, &'static str> {
        if self.disabled {
            return Err("is disabled: left out");
        }
        let hash = match (&self.encoded_password, &self.salt, &self.password) {
            (Some(encoded), _, _) => encoded.clone(),
            (None, Some(salt), Some(password)) => {
                format!("$7${}${salt}${password}", self.iterations.unwrap_or(101))
            }
            _ => return Err("has no password: left out"),
        };
        PasswordHash::parse(&hash)?;
        Ok(hash)
    }
}

impl File {
    fn rules(&self, refuse: &mut dyn FnMut(&str, String)) -> RulesText {
        let mut rules = RulesText::default();
        let named = ByName::of(self);
        for (index, (names, members)) in self.by_permissions(&named).into_iter().enumerate() {
            let decisions = Decisions::new(&named.acls(&named.roles_of(members[0])), self.default_access);
            let mut write = || -> Result<(), Unwritable> {
                let conditions = match &members[..] {
                    [client] => client.conditions(),
                    _ if decisions.is_empty() => return Ok(()),
                    members => {
                        let members: Vec<&str> = members.iter().map(|one| one.username.as_str()).collect();
                        // The number makes the name unique: a role and a group may share one.
                        let name = format!("{}-{}", names.join("+"), index + 1);
                        rules.group(&name, &members)?;
                        vec![("group", name)]
                    }
                };
                decisions.write(&mut rules, &conditions)?;
                match members[0].clientid {
                    Some(_) => self.close_for_other_ids(&mut rules, &conditions),
                    None => Ok(()),
                }
            };
            if let Err(problem) = write() {
                refuse(&members[0].username, problem.to_string());
            }
        }
        let anonymous = self.anonymous_group.as_deref();
        if let Some(group) = anonymous.and_then(|name| named.groups.get(name)) {
            let decisions = Decisions::new(&named.acls(&ranked(&group.roles)), self.default_access);
            if let Err(problem) = decisions.write(&mut rules, &[("anonymous", String::new())]) {
                refuse(&group.groupname, problem.to_string());
            }
        }
        // Cannot fail: the topics are valid.
        let _ = self.default_rules(&mut rules, &[]);
        rules
    }

    /// Adds the default rules, which apply if no role decides.
    fn default_rules(&self, rules: &mut RulesText, conditions: &[(&str, String)]) -> Result<(), Unwritable> {
        let access = self.default_access;
        if access.publish_client_send {
            rules.rule(true, Action::Publish, "#", conditions)?;
        }
        if access.subscribe && access.publish_client_receive {
            rules.rule(true, Action::Subscribe, "#", conditions)?;
            rules.rule(true, Action::Subscribe, "$SYS/#", conditions)?;
        }
        Ok(())
    }

    /// Keeps the default rules from a user with another client id. `conditions` are its name and
    /// its client id.
    fn close_for_other_ids(
        &self,
        rules: &mut RulesText,
        conditions: &[(&str, String)],
    ) -> Result<(), Unwritable> {
        self.default_rules(rules, conditions)?;
        ["#", "$SYS/#"]
            .iter()
            .try_for_each(|topic| rules.rule(false, Action::Both, topic, &conditions[..1]))
    }

    /// Groups clients with the same roles and groups, and returns the names of these with the
    /// clients.
    fn by_permissions(&self, named: &ByName) -> Vec<(Vec<String>, Vec<&Client>)> {
        let mut grouped: BTreeMap<_, Vec<&Client>> = BTreeMap::new();
        for client in self.clients.iter().filter(|client| !client.disabled) {
            let key = (ranked(&client.roles), named.groups_of(client));
            // Clients with a fixed client id are not grouped: their rules name the user and the
            // client id.
            let alone = client.clientid.as_ref().map(|_| &client.username);
            grouped.entry((key, alone)).or_default().push(client);
        }
        let names =
            |(((roles, groups), _), clients)| (([roles, groups] as [Vec<String>; 2]).concat(), clients);
        grouped.into_iter().map(names).collect()
    }
}

/// The roles and groups of a file by name. The first of a name counts.
#[derive(Default)]
struct ByName<'a> {
    roles: BTreeMap<&'a str, &'a Role>,
    groups: BTreeMap<&'a str, &'a ClientGroup>,
    /// The groups of each user.
    memberships: BTreeMap<&'a str, Vec<Ranked>>,
}

impl<'a> ByName<'a> {
    fn of(file: &'a File) -> Self {
        let mut named = Self::default();
        for role in &file.roles {
            named.roles.entry(&role.rolename).or_insert(role);
        }
        for group in &file.groups {
            named.groups.entry(&group.groupname).or_insert(group);
            for member in &group.clients {
                named.memberships.entry(&member.name).or_default().push(Ranked {
                    name: group.groupname.clone(),
                    priority: member.priority,
                });
            }
        }
        named
    }

    /// The groups of a client by priority.
    fn groups_of(&self, client: &Client) -> Vec<String> {
        let groups = self.memberships.get(client.username.as_str());
        groups.map(|groups| ranked(groups)).unwrap_or_default()
    }

    /// The roles of a client in order of precedence: its own, then those of its groups.
    fn roles_of(&self, client: &Client) -> Vec<String> {
        let mut roles = ranked(&client.roles);
        for name in self.groups_of(client) {
            roles.extend(ranked(&self.groups[name.as_str()].roles));
        }
        roles
    }

    fn acls(&self, roles: &[String]) -> Vec<Acl> {
        let find = |name: &String| self.roles.get(name.as_str());
        let mut all = Vec::new();
        for role in roles.iter().filter_map(find) {
            let mut acls = role.acls.clone();
            // Within a role, mosquitto checks exact filters before patterns.
            acls.sort_by_key(|acl| (acl.acltype != "subscribeLiteral", -acl.priority));
            all.append(&mut acls);
        }
        all
    }
}

impl Client {
    fn conditions(&self) -> Vec<(&'static str, String)> {
        let client = self.clientid.iter().map(|id| ("client", id.clone()));
        [("user", self.username.clone())]
            .into_iter()
            .chain(client)
            .collect()
    }
}

/// The names, sorted by descending priority, then by name.
fn ranked(list: &[Ranked]) -> Vec<String> {
    let mut list = list.to_vec();
    list.sort_by(|a, b| (-a.priority, &a.name).cmp(&(-b.priority, &b.name)));
    list.into_iter().map(|ranked| ranked.name).collect()
}

#[cfg(test)]
mod tests;
