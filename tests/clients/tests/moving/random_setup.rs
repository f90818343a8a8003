//! Random configurations of mosquitto: listeners, passwords, ACL files and dynamic security.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::Result;
use harness::free_address;
use serde_json::{Value, json};

pub(super) const PASSWORD: &str = "secret";
const SALT: &str = "cmFuZG9tLXNldHVw";
const HASH: &str = "GKlDoa94IMDQUxm5wnywzBEsGE7Mlkkr0iphBGSEXehZwkUXTHey9fd8zwUMFhw+2/Bv7OIPvMUt0jtzecdxGQ==";
/// A user of the first listener who may publish to all topics.
pub(super) const FEEDER: &str = "feeder";
/// A topic that everybody may read.
pub(super) const END: &str = "end";
const USERS: [&str; 2] = ["anna", "dora"];
const FILTERS: [&str; 9] = ["#", "a/#", "a/+", "a/b", "+/b", "a/b/#", "b", "+/anna", "a/%u"];
const PATTERNS: [&str; 5] = ["a/%u", "+/%u/#", "b/%c", "a/meter-%u", "a/#"];

/// A generator (SplitMix64) whose numbers never change with a library.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % limit as u64) as usize
    }

    fn pick<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.below(choices.len())]
    }

    fn is_likely(&mut self) -> bool {
        self.below(3) > 0
    }
}

/// A `mosquitto.conf` with its files.
#[derive(Debug, Default)]
pub(super) struct Setup {
    conf: String,
    files: Vec<(String, String)>,
    /// The address of each listener, and whether it checks passwords.
    pub(super) listeners: Vec<(SocketAddr, bool)>,
    pub(super) has_dynamic_security: bool,
}

impl Setup {
    pub(super) fn new(seed: u64) -> Result<Self> {
        let random = &mut Random(seed);
        let mut setup = Self::default();
        // Without `user root`, mosquitto drops its privileges and cannot read the files.
        setup.conf += "user root\nset_tcp_nodelay true\n";
        if seed.is_multiple_of(2) {
            setup.add_listener(true, random)?;
            setup.conf += "plugin mosquitto_dynamic_security.so\n";
            setup.add_file("plugin_opt_config_file", dynamic_security(random).to_string());
            setup.has_dynamic_security = true;
            return Ok(setup);
        }
        let is_per_listener = random.is_likely();
        setup.conf += &format!("per_listener_settings {is_per_listener}\n");
        for index in 0..if is_per_listener { 3 } else { 1 } {
            let has_passwords = index == 0 || random.is_likely();
            setup.add_listener(has_passwords, random)?;
            if has_passwords {
                let users = [FEEDER, USERS[0], USERS[1]];
                let lines = users.map(|user| format!("{user}:$7$101${SALT}${HASH}\n"));
                setup.add_file("password_file", lines[..2 + random.below(2)].concat());
            }
            if index == 0 || random.is_likely() {
                setup.add_file("acl_file", acl_file(random));
            }
        }
        Ok(setup)
    }

    fn add_listener(&mut self, has_passwords: bool, random: &mut Random) -> Result<()> {
        let address = free_address()?;
        self.conf += &format!("listener {} {}\n", address.port(), address.ip());
        self.conf += random.pick(&[
            "",
            "allow_anonymous false\n",
            "allow_anonymous true\n",
            "allow_anonymous true\n",
        ]);
        self.listeners.push((address, has_passwords));
        Ok(())
    }

    fn add_file(&mut self, option: &str, text: String) {
        let name = format!("file-{}", self.files.len());
        self.conf += &format!("{option} {name}\n");
        self.files.push((name, text));
    }

    pub(super) fn write(&self, folder: &Path) -> Result<()> {
        for (name, text) in &self.files {
            std::fs::write(folder.join(name), text)?;
        }
        Ok(std::fs::write(folder.join("mosquitto.conf"), &self.conf)?)
    }
}

fn acl_file(random: &mut Random) -> String {
    let mut text = String::new();
    for owner in ["", "user anna\n", "user dora\n"] {
        text += owner;
        text += &format!("topic read {END}\n");
        for _ in 0..random.below(5) {
            let access = random.pick(&["", "read ", "write ", "readwrite ", "deny "]);
            let (word, topics) = if random.is_likely() {
                ("topic", &FILTERS[..])
            } else {
                ("pattern", &PATTERNS[..])
            };
            // A denial of everything would include the last message.
            let topic = random.pick(&topics[usize::from(access == "deny ")..]);
            text += &format!("{word} {access}{topic}\n");
        }
    }
    text + &format!("user {FEEDER}\ntopic write #\n")
}

fn dynamic_security(random: &mut Random) -> Value {
    let acl = |kind: &str, topic: &str| json!({"acltype": kind, "topic": topic, "allow": true});
    let mut roles = vec![
        json!({"rolename": "feed", "acls": [acl("publishClientSend", "#")]}),
        json!({"rolename": "end", "acls": [acl("subscribeLiteral", END), acl("publishClientReceive", END)]}),
    ];
    for name in ["r0", "r1", "r2"] {
        let acls: Vec<_> = (0..2 + random.below(6)).map(|_| random_acl(random)).collect();
        roles.push(json!({"rolename": name, "acls": acls}));
    }
    let client = |name: &str, roles: Vec<Value>, is_disabled: bool| json!({"username": name, "salt": SALT, "password": HASH, "iterations": 101, "roles": roles, "disabled": is_disabled});
    let mut clients = vec![client(FEEDER, vec![json!({"rolename": "feed"})], false)];
    for name in USERS {
        clients.push(client(name, role_list(random), random.below(8) == 0));
    }
    let groups = ["g0", "g1"].map(|name| {
        let members = ranked("username", &USERS, random);
        json!({"groupname": name, "clients": members, "roles": role_list(random)})
    });
    let [send, receive, subscribe] = [(); 3].map(|()| random.below(2) == 0);
    json!({
        "clients": clients, "groups": groups, "roles": roles, "anonymousGroup": "g0",
        "defaultACLAccess": {"publishClientSend": send, "publishClientReceive": receive, "subscribe": subscribe},
    })
}

fn random_acl(random: &mut Random) -> Value {
    let kind = random.pick(&[
        "publishClientSend",
        "publishClientReceive",
        "subscribePattern",
        "subscribeLiteral",
    ]);
    let allows = random.is_likely();
    // The import refuses to deny a placeholder, or a literal filter with wildcards.
    let topic = match (allows, kind) {
        (true, _) => random.pick(&FILTERS),
        (false, "subscribeLiteral") => random.pick(&["a/b", "b"]),
        (false, _) => random.pick(&FILTERS[1..FILTERS.len() - 1]),
    };
    json!({"acltype": kind, "topic": topic, "allow": allows, "priority": random.below(3)})
}

fn role_list(random: &mut Random) -> Vec<Value> {
    let mut roles = ranked("rolename", &["r0", "r1", "r2"], random);
    roles.push(json!({"rolename": "end", "priority": 9}));
    roles
}

/// Some of the names, with priorities.
fn ranked(key: &str, names: &[&str], random: &mut Random) -> Vec<Value> {
    let mut list = Vec::new();
    for name in names {
        if random.below(2) == 0 {
            list.push(json!({key: name, "priority": random.below(3)}));
        }
    }
    list
}
