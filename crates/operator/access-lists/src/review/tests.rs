//! No restricting command lets anybody do more without saying so. The oracle applies each command
//! to the replicated state, and tries every login, client id, topic and time before and after it.

use std::collections::BTreeSet;

use access::password::PasswordHash;
use access::rules::Permissions;
use access::{ClientIds, Principal};
use cluster_proto::meta_command::Command;
use cluster_proto::{BanKind, MetaCommand, RulesChange, UserChange};
use cluster_state::MetaState;
use mqtt_topic::{TopicFilter, TopicName};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

const SEEDS: u64 = 600;
const USERS: [&str; 2] = ["dev", "dev-7"];
const GROUPS: [&str; 2] = ["staff", "guests"];
const FILTERS: [&str; 7] = ["#", "a/#", "a/+", "a/b", "a/${user}", "${client}/#", "$SYS/#"];
const CONDITIONS: [&str; 6] = ["", "", "user=dev", "user=dev-7", "group=staff", "group=guests"];
const TOPICS: [&str; 5] = [
    "a/b",
    "a/dev",
    "a/dev-7",
    "dev/x",
    "$SYS/broker/connection/x/state",
];
const BAN_ENDS_MS: [Option<u64>; 3] = [Some(10_000), Some(20_000), None];

/// Broken variants of the review. The oracle has to catch each.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    IgnoresPasswordFile,
    IgnoresRulesFile,
    IgnoresStoredRules,
    IgnoresOtherLogins,
    IgnoresPrefixIds,
    ForgetsEarlierBans,
}

struct World {
    state: MetaState,
    around: Surroundings,
    random: SmallRng,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            state: MetaState::new(),
            around: Surroundings::default(),
            random: SmallRng::seed_from_u64(seed),
        };
        let hash = PasswordHash::sha256(b"secret", [0; 16]).to_string();
        let in_file = world
            .some(&USERS)
            .into_iter()
            .map(|user| format!("{user}:{hash}\n"));
        let file = PasswordFile::parse(&in_file.collect::<String>(), [0; 32]).unwrap();
        world.around.password_file = Some(file.into());
        world.around.rules_file = world.rules().map(|text| Rules::parse(&text).unwrap().into());
        world.around.has_other_logins = world.random.random();
        world.around.has_service_behind_passwords =
            world.around.has_other_logins && world.random.random_ratio(1, 4);
        world.around.has_prefix_ids = world.random.random_ratio(1, 4);
        let mut change = rules_change(world.rules());
        for name in USERS {
            change.users.push(UserChange {
                name: name.to_owned(),
                hashes: world.random.random::<bool>().then(|| hash.clone()),
                joins: world.some(&GROUPS),
                ..UserChange::default()
            });
        }
        world.apply(change);
        world
    }

    fn one<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.random).unwrap()
    }

    fn some(&mut self, names: &[&str]) -> Vec<String> {
        let chosen = names.iter().filter(|_| self.random.random());
        chosen.map(|name| (*name).to_owned()).collect()
    }

    fn line(&mut self, keywords: &[&str]) -> String {
        match self.one(keywords) {
            "group" => format!("group {} {}\n", self.one(&GROUPS), self.one(&USERS)),
            effect => {
                let action = self.one(&["all", "all", "publish", "subscribe"]);
                format!(
                    "{effect} {action} {} {}\n",
                    self.one(&FILTERS),
                    self.one(&CONDITIONS)
                )
            }
        }
    }

    fn rules(&mut self) -> Option<String> {
        let lines =
            (0..self.one(&[1, 4, 6])).map(|_| self.line(&["allow", "allow", "deny", "deny", "group"]));
        let rules = lines.collect();
        self.random.random_ratio(3, 4).then_some(rules)
    }

    /// A command that an operator gives in order to take something away.
    fn restricting_command(&mut self) -> ChangeAccess {
        let stored = self.state.access().rules().text().split_inclusive('\n');
        let mut lines: Vec<String> = stored.map(str::to_owned).collect();
        let (mut change, name) = (ChangeAccess::default(), self.one(&USERS).to_owned());
        match self.random.random_range(0..6) {
            0 => change.removed_users.push(name),
            1 => change.users.push(UserChange {
                name,
                exists: Some(true),
                leaves_all: self.random.random(),
                leaves: self.some(&GROUPS),
                ..UserChange::default()
            }),
            2 if !lines.is_empty() => {
                lines.remove(self.random.random_range(0..lines.len()));
                change = rules_change(Some(lines.concat()));
            }
            3 => {
                lines.insert(self.random.random_range(0..=lines.len()), self.line(&["deny"]));
                change = rules_change(Some(lines.concat()));
            }
            4 => change = rules_change(self.one(&[None, Some("")]).map(str::to_owned)),
            _ => {
                change.keeps_longer_bans = self.random.random();
                change.bans = Vec::from_iter((0..self.one(&[1, 2])).map(|_| Ban {
                    kind: BanKind::User.into(),
                    value: name.clone(),
                    until_ms: self.one(&BAN_ENDS_MS),
                    ..Ban::default()
                }));
            }
        }
        change
    }

    fn review(&self, change: &mut ChangeAccess, fault: Option<Fault>) -> Review {
        let (mut affected, mut around) = (
            Affected::read(self.state.access(), change, 0),
            self.around.clone(),
        );
        match fault {
            None => {}
            Some(Fault::IgnoresPasswordFile) => around.password_file = None,
            Some(Fault::IgnoresRulesFile) => around.rules_file = None,
            Some(Fault::IgnoresStoredRules) => affected.rules = None,
            Some(Fault::IgnoresOtherLogins) => around.has_other_logins = false,
            Some(Fault::IgnoresPrefixIds) => around.has_prefix_ids = false,
            Some(Fault::ForgetsEarlierBans) => affected.bans.clear(),
        }
        affected.review(change, &around)
    }

    /// Applies a command without `keeps_longer_bans`, so that only the review keeps longer bans.
    fn apply(&mut self, mut change: ChangeAccess) {
        (change.request, change.keeps_longer_bans) = (self.random.random(), false);
        let command = Some(Command::ChangeAccess(change));
        self.state.apply(MetaCommand { command }, &mut Vec::new());
    }

    /// The credentials with which a client gets a user name.
    fn logins(&self, user: &str) -> Vec<&'static str> {
        let stored = self.state.access().users().get(user);
        let by_password = match stored.and_then(|user| user.hashes()) {
            Some(_) => Some("stored password"),
            None if self.around.file_knows(user) => Some("password of the file"),
            None => self
                .around
                .has_service_behind_passwords
                .then_some("password of the service"),
        };
        let other = self.around.has_other_logins.then_some("certificate");
        by_password.into_iter().chain(other).collect()
    }

    /// The topics that a client may publish and subscribe to.
    fn actions(&self, user: &str, client: &str) -> Vec<(&'static str, &'static str)> {
        let access = self.state.access();
        let mut principal = Principal::named(user, client, [127, 0, 0, 1].into());
        let groups = access
            .users()
            .get(user)
            .into_iter()
            .flat_map(|user| user.groups());
        principal.groups.extend(groups.map(str::to_owned));
        let by_file = self
            .around
            .rules_file
            .as_ref()
            .map(|rules| rules.permissions(&principal));
        let rules = match &access.rules().text {
            None => by_file,
            Some(text) => Some(Permissions::joined(
                Rules::parse(text).unwrap().permissions(&principal),
                by_file.unwrap_or_default(),
            )),
        };
        let may = |check: &dyn Fn(&Permissions) -> bool| rules.as_ref().is_none_or(check);
        let topics = TOPICS
            .into_iter()
            .filter(|topic| may(&|rules| rules.may_publish(&TopicName::parse((*topic).into()).unwrap())));
        let filters = TOPICS.into_iter().chain(["a/+", "#"]).filter(|filter| {
            may(&|rules| rules.may_subscribe(&TopicFilter::parse((*filter).into()).unwrap()))
        });
        let topics = topics.map(|topic| ("publish", topic));
        topics
            .chain(filters.map(|filter| ("subscribe", filter)))
            .collect()
    }

    /// Everything that anybody can do, now or later.
    fn abilities(&self) -> BTreeSet<([&'static str; 5], u64)> {
        let (access, mut all) = (self.state.access(), BTreeSet::new());
        let ids = if self.around.has_prefix_ids {
            ClientIds::UserPrefix
        } else {
            ClientIds::Any
        };
        let is_known = |name: &str| self.around.file_knows(name) || access.users().get(name).is_some();
        for (user, client) in USERS
            .into_iter()
            .flat_map(|user| USERS.map(|client| (user, client)))
        {
            if !ids.permits(Some(user), client, is_known) {
                continue;
            }
            let mut times = vec![5_000, 15_000, 25_000];
            times.retain(|time| access.bans().get(BanKind::User, user, *time).is_none());
            for (action, topic) in self.actions(user, client).into_iter().chain([("connect", "")]) {
                for login in self.logins(user) {
                    all.extend(
                        times
                            .iter()
                            .map(|time| ([user, login, client, action, topic], *time)),
                    );
                }
            }
        }
        all
    }
}

fn rules_change(text: Option<String>) -> ChangeAccess {
    ChangeAccess {
        rules: Some(RulesChange { text, revision: None }),
        ..ChangeAccess::default()
    }
}

/// Describes the first command of a seed that widens access without saying so.
fn silent_widening(seed: u64, fault: Option<Fault>) -> Option<String> {
    let mut world = World::new(seed);
    let mut before = world.abilities();
    for _ in 0..4 {
        let mut change = world.restricting_command();
        let review = world.review(&mut change, fault);
        // Other warnings say nothing about a gain.
        let gains = [
            "may do more",
            "every topic",
            "now decides",
            "may now use",
            "ends earlier",
        ];
        let names_gain = |warning: &String| gains.iter().any(|gain| warning.contains(gain));
        let says_so = !review.objections.is_empty() || review.warnings.iter().any(names_gain);
        world.apply(change.clone());
        let after = world.abilities();
        if let Some(gain) = after.difference(&before).next().filter(|_| !says_so) {
            return Some(format!("seed {seed}: {change:?} allows {gain:?}"));
        }
        before = after;
    }
    None
}

#[test]
fn no_restricting_command_widens_access_without_saying_so() {
    assert_eq!((0..SEEDS).find_map(|seed| silent_widening(seed, None)), None);
}

#[test]
fn oracle_catches_each_broken_review() {
    for fault in [
        Fault::IgnoresPasswordFile,
        Fault::IgnoresRulesFile,
        Fault::IgnoresStoredRules,
        Fault::IgnoresOtherLogins,
        Fault::IgnoresPrefixIds,
        Fault::ForgetsEarlierBans,
    ] {
        assert!(
            (0..SEEDS).any(|seed| silent_widening(seed, Some(fault)).is_some()),
            "{fault:?}"
        );
    }
}

#[test]
fn commands_that_cannot_widen_cause_no_warning() {
    for seed in 0..200 {
        let mut world = World::new(seed);
        let rules = world.state.access().rules().text().to_owned();
        let without_allowing = rules
            .split_inclusive('\n')
            .filter(|line| !line.starts_with("allow"));
        for text in [without_allowing.collect(), world.line(&["deny"]) + &rules] {
            let review = world.review(&mut rules_change(Some(text)), None);
            assert_eq!(review.warnings, [""; 0], "seed {seed}");
        }
    }
}
