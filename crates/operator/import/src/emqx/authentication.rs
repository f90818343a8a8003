//! Converts authenticators, and decides which clients each listener admits.

use std::path::Path;

use super::super::findings::{Findings, SourceLine};
use super::super::output::Output;
use super::hashes::Algorithm;
use super::installation::Installation;
use super::listeners::{Listener, Obstacle};
use super::methods::Methods;
use super::object::Object;
use super::settings::Setting;
use super::users::Users;
use super::version_4::DATABASE_PLUGIN;

/// Backends whose tables can be exported for `--users`.
const DATABASES: [&str; 4] = ["mysql", "postgresql", "mongodb", "redis"];

/// The authentication of a node.
pub(super) struct Authentication {
    pub(super) users: Users,
    pub(super) methods: Methods,
    /// Whether the files show that no authenticator is enabled, and that this admits everybody.
    is_open: bool,
}

impl Authentication {
    /// Reads the users of the file `export`, and those that the configuration names.
    pub(super) fn read(
        node: &Installation,
        export: Option<&Path>,
        output: &mut Output,
        findings: &mut Findings,
    ) -> anyhow::Result<Self> {
        let mut result = if node.is_version_4 {
            Self::read_version_4(node, export, output, findings)?
        } else {
            Self::read_version_5(node, export, output, findings)?
        };
        if result.methods.are_external() {
            output.section("auth").set("order", result.methods.order());
            for (name, place) in std::mem::take(&mut result.users.superusers) {
                let text = "no longer a superuser, since a token or the login service could admit another \
                            client with this name: if they cannot, add an `allow` rule";
                findings.warning(&place, &name, text);
            }
        }
        Ok(result)
    }

    /// Whether any client can log in with a password or a token.
    pub(super) fn has_logins(&self) -> bool {
        !self.users.list.is_empty() || self.methods.are_external()
    }

    fn read_version_5(
        node: &Installation,
        export: Option<&Path>,
        output: &mut Output,
        findings: &mut Findings,
    ) -> anyhow::Result<Self> {
        let settings = &node.settings;
        let chain = enabled_authenticators(node, findings);
        let backend = |path: &str| {
            let is_password = settings.value(&format!("{path}.mechanism")) == Some("password_based");
            settings
                .value(&format!("{path}.backend"))
                .filter(|_| is_password)
                .unwrap_or_default()
        };
        let exported = |path: &String| export.is_some() && DATABASES.contains(&backend(path));
        let built_in = chain.iter().position(|path| backend(path) == "built_in_database");
        let chosen = built_in.or_else(|| chain.iter().position(exported));
        let mut users = Users::default();
        let mut methods = Methods::default();
        for (index, path) in chain.iter().enumerate() {
            let source = Object::new(node, path);
            if Some(index) != chosen {
                methods.add_authenticator(&source, output, findings);
                continue;
            }
            users = read_users(node, path, export, findings)?;
            methods.add_passwords(&source, export.is_some(), findings);
            if Some(index) != built_in {
                settings.dismiss(path);
            }
        }
        if let (None, Some(export)) = (chosen, export) {
            users.read(export, &Algorithm::Unknown, findings)?;
            methods.add("password", findings);
        }
        // A change to one authenticator does not show which others the dashboard has added.
        let is_stated = node.is_complete
            || settings.is_list("authentication")
            || settings.first("authentication.mechanism").is_some();
        let is_open = is_stated && chain.is_empty() && export.is_none() && !node.is_hardened;
        Ok(Self {
            users,
            methods,
            is_open,
        })
    }

    fn read_version_4(
        node: &Installation,
        export: Option<&Path>,
        output: &mut Output,
        findings: &mut Findings,
    ) -> anyhow::Result<Self> {
        let settings = &node.settings;
        let mut users = Users::default();
        let name = settings.value("auth.mnesia.password_hash");
        if let Some(export) = export {
            users.read(
                export,
                &name.map_or(Algorithm::Unknown, Algorithm::salt_first),
                findings,
            )?;
        }
        let plugin = settings
            .get(DATABASE_PLUGIN)
            .filter(|plugin| plugin.flag(findings));
        let may_have_users = plugin.is_some() || !node.is_complete;
        for path in settings.items("auth.user").iter().filter(|_| may_have_users) {
            let value = |key: &str| settings.get(&format!("{path}.{key}"));
            if let (Some(name), Some(password)) = (value("username"), value("password")) {
                users.add_initial(&name.value, &password.value, &name.place);
            }
        }
        if let Some(plugin) = plugin.filter(|_| export.is_none()) {
            let text = "its users and rules are in the database: pass the file of `emqx_ctl data export` \
                        as `--users`";
            findings.error(&plugin.place, &plugin.key, text);
        }
        let methods = Methods::of_plugins(node, !users.list.is_empty(), output, findings);
        // Other plugins that authenticate are errors in the table of keys.
        let is_open = node.is_complete;
        Ok(Self {
            users,
            methods,
            is_open,
        })
    }

    /// Decides how the clients of a listener log in. Returns `false` if it has to be left out.
    pub(super) fn decide_login(
        &self,
        node: &Installation,
        listener: &mut Listener<'_>,
        output: &mut Output,
        findings: &mut Findings,
    ) -> bool {
        let accepted = if node.is_version_4 {
            self.accepted_in_version_4(listener, findings)
        } else {
            Ok(self.accepted(listener, findings))
        };
        let accepted = match self.methods.check_listener(listener).and(accepted) {
            Ok(accepted) => accepted,
            Err(obstacle) => {
                listener.leave_out(obstacle, findings);
                return false;
            }
        };
        let mut is_anonymous = accepted != AcceptedClients::Password;
        client_ids(listener, output, findings);
        if let Some(setting) = common_name(listener, "peer_cert_as_username", findings) {
            if accepted != AcceptedClients::Unchecked && self.has_logins() {
                let text = "a password cannot be bound to the name in a certificate: use either \
                            certificates or passwords on this listener";
                findings.error(&setting.place, &setting.key, text);
            } else if is_anonymous && !self.users.superusers.is_empty() {
                let text = "a certificate with the name of a superuser would get its rights: set \
                            `is_superuser` to false, and write rules for these users";
                findings.error(&setting.place, &setting.key, text);
            }
            if is_anonymous {
                listener.lines.set("auth_order", vec!["certificate"]);
                is_anonymous = listener.lines.get("client_certificate").is_some();
            }
        }
        if listener.lines.get("auth_order").is_none() {
            if listener.lines.get("client_ca").is_some() {
                // In EMQX, a client certificate does not replace the password.
                output.section("auth").set("order", self.methods.order());
            }
            self.report_accepted(listener, is_anonymous, findings);
        }
        listener.lines.set("allow_anonymous", is_anonymous);
        true
    }

    fn accepted(&self, listener: &Listener<'_>, findings: &mut Findings) -> AcceptedClients {
        match listener.get("enable_authn") {
            Some(switch) if switch.value == "quick_deny_anonymous" => AcceptedClients::Password,
            Some(switch) if !switch.flag(findings) => AcceptedClients::Unchecked,
            _ if self.is_open => AcceptedClients::Unchecked,
            _ => AcceptedClients::Password,
        }
    }

    fn accepted_in_version_4<'a>(
        &self,
        listener: &Listener<'a>,
        findings: &mut Findings,
    ) -> Result<AcceptedClients, Obstacle<'a>> {
        let anonymous = listener
            .mqtt("allow_anonymous")
            .filter(|switch| switch.value != "false_quick_deny");
        let is_anonymous = anonymous.is_some_and(|switch| switch.flag(findings));
        match listener
            .mqtt("bypass_auth_plugins")
            .filter(|switch| switch.flag(findings))
        {
            Some(_) if is_anonymous => Ok(AcceptedClients::Unchecked),
            Some(bypass) => Err((Some(bypass), "admits no client without `allow_anonymous`")),
            None if is_anonymous && self.is_open => Ok(AcceptedClients::PasswordOrAnonymous),
            None => Ok(AcceptedClients::Password),
        }
    }

    fn report_accepted(&self, listener: &Listener<'_>, is_anonymous: bool, findings: &mut Findings) {
        let (place, key) = (listener.place(), &listener.path);
        match (is_anonymous, !self.has_logins()) {
            (false, false) => {}
            (false, true) => {
                let text = "no client can connect, since there are no users (`--users`). If EMQX admitted \
                            anonymous clients, set `allow_anonymous = true`";
                findings.warning(place, key, text);
            }
            (true, true) => findings.note(place, key, "admits anonymous clients, as before"),
            (true, false) => {
                let text = "admits anonymous clients, as before, but refuses unknown user names";
                findings.note(place, key, text);
            }
        }
    }
}

/// The clients that a listener of EMQX admits.
#[derive(Clone, Copy, PartialEq)]
enum AcceptedClients {
    Password,
    /// Known users need their password, and all others are admitted.
    PasswordOrAnonymous,
    Unchecked,
}

fn enabled_authenticators(node: &Installation, findings: &mut Findings) -> Vec<String> {
    let settings = &node.settings;
    // A single authenticator needs no list.
    let mut paths = match settings.first("authentication.mechanism") {
        Some(_) => vec!["authentication".to_owned()],
        None => settings.items("authentication"),
    };
    paths.retain(|path| {
        let is_enabled = settings.is_enabled(path, findings);
        if !is_enabled {
            settings.dismiss(path);
        }
        is_enabled
    });
    paths
}

/// Reads the users of the authenticator at `path`.
fn read_users(
    node: &Installation,
    path: &str,
    export: Option<&Path>,
    findings: &mut Findings,
) -> anyhow::Result<Users> {
    let get = |key: &str| node.settings.get(&format!("{path}.{key}"));
    let by_client_id = get("user_id_type").filter(|kind| kind.value != "username");
    let condition = get("precondition").filter(|condition| !condition.value.is_empty());
    for setting in by_client_id.into_iter().chain(condition) {
        let text = "not supported: a user name and its password would be enough to log in";
        findings.error(&setting.place, &setting.key, text);
    }
    let algorithm = Algorithm::of(&node.settings, &format!("{path}.password_hash_algorithm"));
    let mut users = Users::default();
    if let Some(export) = export {
        users.read(export, &algorithm, findings)?;
    }
    let Some(backend) = get("backend") else {
        return Ok(users);
    };
    if backend.value != "built_in_database" {
        let text = "the users of `--users` replace this database: the conditions of its query do not apply";
        findings.warning(&backend.place, path, text);
        return Ok(users);
    }
    // The columns of the file show its type.
    get("bootstrap_type");
    let name = get("bootstrap_file").map_or("etc/auth-built-in-db-bootstrap.csv", |file| &file.value);
    let bootstrap = node.folders.resolve(name);
    if bootstrap.is_file() && export != Some(&bootstrap) {
        users.add_rows(&bootstrap, &text_file::read(&bootstrap)?, &algorithm, findings)?;
        findings.note(&SourceLine::new(&bootstrap, 0), "", "read as well");
    }
    if export.is_none() {
        let text = "the users in its database are not imported: export them, and pass the file as `--users`";
        findings.warning(&backend.place, path, text);
    }
    Ok(users)
}

/// Converts the settings that replace the client id.
fn client_ids(listener: &Listener<'_>, output: &mut Output, findings: &mut Findings) {
    let text =
        "EMQX replaces the client id; Flotilla refuses clients that send another one, on all listeners";
    if let Some(setting) = listener
        .mqtt("use_username_as_clientid")
        .filter(|switch| switch.flag(findings))
    {
        output.section("auth").set("client_ids", "user");
        findings.warning(&setting.place, &setting.key, text);
    }
    if let Some(setting) = common_name(listener, "peer_cert_as_clientid", findings) {
        output.section("auth").set("certificate_client_id", "common-name");
        findings.warning(&setting.place, &setting.key, text);
    }
}

/// A setting that takes a name from the client's certificate, if it has an effect on the listener.
fn common_name<'a>(listener: &Listener<'a>, key: &str, findings: &mut Findings) -> Option<&'a Setting> {
    let has_certificates = ["client_ca", "proxy_protocol"]
        .iter()
        .any(|key| listener.lines.get(key).is_some());
    let setting = listener
        .mqtt(key)
        .filter(|setting| has_certificates && setting.value != "disabled")?;
    if setting.value != "cn" {
        let text = "only `cn` is supported: see `auth.certificate_user` for the other names";
        findings.error(&setting.place, &setting.key, text);
    }
    Some(setting)
}
