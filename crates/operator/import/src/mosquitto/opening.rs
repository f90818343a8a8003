//! Last step of an import: writes the listeners with their users and rules, after all lines are
//! read.

use std::path::{Path, PathBuf};

use super::super::findings::{Findings, SourceLine, with_causes};
use super::super::output::{Destination, Lines};
use super::access::{NamedFile, Security};
use super::listener::Listener;
use super::{Import, VERSION_2_1, dynamic_security, files, go_auth};

/// A listener that can be converted.
struct Convertible {
    listener: Listener,
    place: SourceLine,
    security: Security,
    /// Keys of the listener that override those in `[auth]` and `[access]`.
    own: Lines,
}

impl Import {
    /// Writes the listeners, with users and rules.
    pub(super) fn finish(&mut self) {
        let mut opened = self.convertible_listeners();
        self.set_auth_order(&mut opened);
        for one in &opened {
            self.warn_of_unauthenticated_users(one);
            self.check_patterns(one);
        }
        self.password_files(&mut opened);
        self.acl_files(&mut opened);
        self.dynamic_security(&opened);
        let securities: Vec<_> = opened.iter().map(|one| &one.security).collect();
        go_auth::convert(&securities, &mut self.output, &mut self.findings);
        self.finish_limits(&opened.iter().map(|one| &one.listener).collect::<Vec<_>>());
        let all: Vec<&Listener> = opened.iter().map(|one| &one.listener).collect();
        for one in opened.iter().filter(|one| one.listener.gains_ipv4(&all)) {
            let text = "clients can connect by IPv4 as well: name an IPv6 address, or use a firewall";
            self.findings.warning(&one.place, "listener", text);
        }
        for one in opened {
            if let Some(mut lines) = one.lines(&mut self.findings) {
                lines.append(one.own);
                self.output.add_listener(lines);
            }
        }
        if self.output.listeners.is_empty() {
            let text =
                "no listener could be converted, and without any, Flotilla would open its default listeners";
            self.findings.error(&SourceLine::new(&self.main, 0), "", text);
        }
    }

    fn convertible_listeners(&mut self) -> Vec<Convertible> {
        let listeners = std::mem::take(&mut self.listeners);
        let is_alone = listeners.len() == 1;
        // mosquitto admits anonymous clients by default only if it serves nothing but this machine.
        let is_local = listeners.iter().all(|listener| !listener.has_address);
        let mut opened = Vec::new();
        for (index, listener) in listeners.into_iter().enumerate() {
            let place = match &listener.place {
                Some(place) => place.clone(),
                None if is_alone => SourceLine::new(&self.main, 0),
                None => continue,
            };
            let left_out = listener.left_out.as_ref();
            let reason = left_out.map(|(place, key, reason)| (place, key.as_str(), *reason));
            let problem = listener.certificate_problem();
            if let Some((place, key, reason)) =
                reason.or(problem.map(|problem| (&place, "listener", problem)))
            {
                let text = format!("{reason}; the listener is left out");
                self.findings.warning(place, key, text);
                continue;
            }
            let mut security = if self.per_listener {
                listener.security.clone()
            } else {
                self.security.clone()
            };
            self.add_plugins(index, &mut security);
            let stated = listener.allows_anonymous.or(security.allow_anonymous);
            security.allow_anonymous = Some(stated.unwrap_or(is_local));
            opened.push(Convertible {
                security,
                listener,
                place,
                own: Lines::default(),
            });
        }
        opened
    }

    /// Sets the order of authentication methods. In mosquitto, a certificate either replaces the
    /// password (`use_identity_as_username`), which is the default here, or is required in
    /// addition.
    fn set_auth_order(&mut self, opened: &mut [Convertible]) {
        let uses_names = |one: &Convertible| one.listener.authenticates_by_certificate();
        let needs_both = |one: &Convertible| one.listener.demands_certificates() && !uses_names(one);
        let has_names = opened.iter().any(uses_names);
        let has_others = opened.iter().any(|one| one.security.checks_passwords());
        let has_service = opened.iter().any(|one| one.security.go_auth.is_some());
        let by_password = if has_service { "http" } else { "password" };
        if !has_names && opened.iter().any(needs_both) {
            self.output.section("auth").set("order", vec![by_password]);
        }
        for one in opened.iter_mut().filter(|_| has_names) {
            if needs_both(one) {
                one.own.set("auth_order", vec![by_password]);
            } else if uses_names(one) && has_others {
                // Refuses certificates without a common name, even if the client sends a password.
                one.own.set("auth_order", vec!["certificate"]);
            }
        }
    }

    /// Copies the password files, or takes their users for the cluster.
    fn password_files(&mut self, opened: &mut [Convertible]) {
        let named = |one: &Convertible| path_of(&one.security.password_file);
        let mut paths: Vec<_> = opened.iter().map(named).collect();
        match (self.destination, common(&paths)) {
            (Destination::Configuration, _) => {}
            (Destination::Folder, _) => {
                for path in paths.iter_mut().flatten().filter(|path| path.exists()) {
                    if let Some(copy) = files::copy_passwords(path, &mut self.output, &mut self.findings) {
                        *path = copy;
                    }
                }
            }
            (Destination::Cluster, Some(path)) => {
                self.output.users = files::users(path, &mut self.findings);
                return;
            }
            (Destination::Cluster, None) => {
                for named in opened
                    .iter()
                    .filter_map(|one| one.security.password_file.as_ref())
                {
                    let text = "listeners have different users, but those of the cluster count for all: \
                                import without `--to-cluster`";
                    self.findings.error(&named.place, "password_file", text);
                }
            }
        }
        self.name_files(opened, "auth", "password_file", &paths);
    }

    /// Names the ACL files, or converts the one of all listeners for the cluster.
    fn acl_files(&mut self, opened: &mut [Convertible]) {
        let named = |one: &Convertible| path_of(&one.security.acl_file);
        let paths: Vec<_> = opened.iter().map(named).collect();
        match (self.destination, common(&paths)) {
            (Destination::Cluster, Some(path)) => self.output.rules = files::rules(path, &mut self.findings),
            (Destination::Cluster, None) => {
                for named in opened.iter().filter_map(|one| one.security.acl_file.as_ref()) {
                    let text = "listeners have different rules, so the cluster would get the users without \
                                them: import without `--to-cluster`";
                    self.findings.error(&named.place, "acl_file", text);
                }
            }
            _ => self.name_files(opened, "access", "mosquitto_acl", &paths),
        }
        let has_rules =
            |one: &Convertible| one.security.acl_file.is_some() || one.security.dynamic_security.is_some();
        if opened.iter().any(has_rules) {
            // mosquitto accepts a filter that is wider than the rules, and delivers what they
            // allow.
            self.output.section("auth").set("wide_subscriptions", "filter");
        }
    }

    /// Sets the key of a file in its section if all listeners use the same file, otherwise in each
    /// listener.
    fn name_files(
        &mut self,
        opened: &mut [Convertible],
        section: &'static str,
        key: &'static str,
        paths: &[Option<PathBuf>],
    ) {
        if let Some(path) = common(paths) {
            return self.output.section(section).path(key, path);
        }
        for (one, path) in opened.iter_mut().zip(paths) {
            if let Some(path) = path {
                one.own.path(key, path);
            }
        }
    }

    /// Warns if an ACL file has rules for users but nothing authenticates them. mosquitto trusts
    /// any user name then.
    fn warn_of_unauthenticated_users(&mut self, one: &Convertible) {
        let Some(NamedFile { place, path }) = &one.security.acl_file else {
            return;
        };
        let text = text_file::read(path).unwrap_or_default();
        let has_names = || {
            let mut words = text.lines().filter_map(|line| line.split_whitespace().next());
            words.any(|word| word == "user") || text.contains("%u")
        };
        if one.is_anonymous() && !one.has_users() && has_names() {
            let text = "the rules for users have no effect, since there is no `password_file` to \
                        authenticate them; mosquitto trusts any user name. The rules before the \
                        first `user` apply to all clients";
            self.findings.warning(place, "acl_file", text);
        }
    }

    /// Reports the patterns whose placeholder is only a part of a level. Flotilla and mosquitto 2.0
    /// fill it in, and 2.1 does not.
    fn check_patterns(&mut self, one: &Convertible) {
        let is_older = self.version.is_some_and(|version| version < VERSION_2_1);
        let (Some(NamedFile { path, .. }), false) = (&one.security.acl_file, is_older) else {
            return;
        };
        for (number, line) in text_file::lines(&text_file::read(path).unwrap_or_default()) {
            if files::pattern(line).is_some_and(files::has_name_within_level) {
                let text = "Mosquitto 2.1 fills in `%u` and `%c` only as a whole level, so this line has no \
                            effect there: remove it, or pass an older version as `--from-version`";
                self.findings
                    .error(&SourceLine::new(path, number), "pattern", text);
            }
        }
    }

    /// Converts the data file of the dynamic security plugin. Its users and rules apply to all
    /// listeners.
    fn dynamic_security(&mut self, opened: &[Convertible]) {
        let file = |one: &Convertible| path_of(&one.security.dynamic_security);
        let found = opened
            .iter()
            .find_map(|one| Some((one, one.security.dynamic_security.as_ref()?)));
        let Some((first, named)) = found else {
            return;
        };
        let key = "plugin";
        if let Some(other) = opened.iter().find(|one| file(one) != file(first)) {
            let text = "dynamic security has to be the same for all listeners: import each \
                        listener into a separate configuration";
            self.findings.error(&first.place, key, text);
            self.findings.error(&other.place, key, text);
        }
        let others = [&first.security.password_file, &first.security.acl_file];
        for NamedFile { place, .. } in others.into_iter().flatten() {
            let text = "cannot be combined with dynamic security, which has its own users and \
                        rules: move them into one place";
            self.findings.error(place, key, text);
        }
        if opened
            .iter()
            .any(|one| one.listener.authenticates_by_certificate())
        {
            let text = "a certificate that names no enabled client now gets the rights of `defaultACLAccess`";
            self.findings.warning(&named.place, key, text);
        }
        let read = dynamic_security::import(&named.path, self.version, &mut self.output, &mut self.findings);
        if let Err(error) = read {
            self.findings.error(&named.place, key, with_causes(&error));
        }
    }
}

impl Convertible {
    /// Whether anonymous clients are admitted. mosquitto-go-auth refuses them.
    fn is_anonymous(&self) -> bool {
        let (listener, security) = (&self.listener, &self.security);
        security.allow_anonymous == Some(true)
            && !(listener.needs_user_name && self.has_users())
            && !listener.authenticates_by_certificate()
            && security.go_auth.is_none()
    }

    /// Whether clients can authenticate.
    fn has_users(&self) -> bool {
        self.security.checks_passwords() || self.listener.authenticates_by_certificate()
    }

    fn lines(&self, findings: &mut Findings) -> Option<Lines> {
        let is_closed = !self.has_users() && !self.is_anonymous();
        self.listener
            .lines(&self.place, self.is_anonymous(), is_closed, findings)
    }
}

fn path_of(file: &Option<NamedFile>) -> Option<PathBuf> {
    file.as_ref().map(|named| named.path.clone())
}

/// The file that all listeners use.
fn common(paths: &[Option<PathBuf>]) -> Option<&Path> {
    let first = paths.first()?;
    first
        .as_deref()
        .filter(|_| paths.iter().all(|path| path == first))
}
