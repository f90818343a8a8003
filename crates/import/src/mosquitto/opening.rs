//! Last step of an import: writes the listeners with their users and rules, after all lines are
//! read.

use super::super::findings::{Findings, SourceLine, with_causes};
use super::super::output::Lines;
use super::access::{NamedFile, Security};
use super::listener::Listener;
use super::{Import, dynamic_security};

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
        self.name_file(&mut opened, "auth", "password_file", |security| {
            &security.password_file
        });
        for one in &opened {
            self.warn_of_unauthenticated_users(one);
        }
        self.name_file(&mut opened, "access", "mosquitto_acl", |security| {
            &security.acl_file
        });
        self.dynamic_security(&opened);
        self.finish_limits(&opened.iter().map(|one| &one.listener).collect::<Vec<_>>());
        for one in opened {
            if let Some(mut lines) = one.lines(&mut self.findings) {
                lines.append(one.own);
                add_listener(&mut self.output.listeners, lines);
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
        let mut opened = Vec::new();
        for listener in listeners {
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
            opened.push(Convertible {
                security: match self.per_listener {
                    true => listener.security.clone(),
                    false => self.security.clone(),
                },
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
        let has_others = opened
            .iter()
            .any(|one| one.security.password_file.is_some() || one.security.plugin.is_some());
        if !has_names && opened.iter().any(needs_both) {
            self.output.section("auth").set("order", vec!["password"]);
        }
        for one in opened.iter_mut().filter(|_| has_names) {
            if needs_both(one) {
                one.own.set("auth_order", vec!["password"]);
            } else if uses_names(one) && has_others {
                // Refuses certificates without a common name, even if the client sends a password.
                one.own.set("auth_order", vec!["certificate"]);
            }
        }
    }

    /// Sets the key of a file in its section if all listeners use the same file, otherwise in each
    /// listener.
    fn name_file(
        &mut self,
        opened: &mut [Convertible],
        section: &'static str,
        key: &'static str,
        named: fn(&Security) -> &Option<NamedFile>,
    ) {
        let path = |one: &Convertible| named(&one.security).as_ref().map(|named| named.path.clone());
        let of_all = opened.first().and_then(path);
        if opened.iter().all(|one| path(one) == of_all) {
            let path = of_all.iter();
            return path.for_each(|path| self.output.section(section).path(key, path));
        }
        for one in opened {
            if let Some(path) = path(one) {
                one.own.path(key, &path);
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

    /// Converts the data file of the dynamic security plugin. Its users and rules apply to all
    /// listeners.
    fn dynamic_security(&mut self, opened: &[Convertible]) {
        let file = |one: &Convertible| {
            one.security
                .dynamic_security
                .as_ref()
                .map(|named| named.path.clone())
        };
        let Some(first) = opened.iter().find(|one| one.security.plugin.is_some()) else {
            return;
        };
        let key = "plugin";
        if let Some(other) = opened.iter().find(|one| file(one) != file(first)) {
            let text = "dynamic security has to be the same for all listeners: import each \
                        listener into a separate configuration";
            self.findings.error(&first.place, key, text);
            self.findings.error(&other.place, key, text);
        }
        let Security {
            password_file,
            acl_file,
            dynamic_security: own,
            plugin,
            ..
        } = &first.security;
        for NamedFile { place, .. } in [password_file, acl_file].into_iter().flatten() {
            let text = "cannot be combined with dynamic security, which has its own users and \
                        rules: move them into one place";
            self.findings.error(place, key, text);
        }
        match own {
            Some(named) => {
                let read = dynamic_security::import(&named.path, &mut self.output, &mut self.findings);
                if let Err(error) = read {
                    self.findings.error(&named.place, key, with_causes(&error));
                }
            }
            None => {
                let place = plugin.as_ref().unwrap_or(&first.place);
                let text = "the data file is not set: add `plugin_opt_config_file`";
                self.findings.error(place, key, text);
            }
        }
    }
}

impl Convertible {
    /// Whether anonymous clients are admitted. mosquitto admits them by default if there is no
    /// `listener`, since it only serves this machine then.
    fn is_anonymous(&self) -> bool {
        let (listener, security) = (&self.listener, &self.security);
        security.allow_anonymous.unwrap_or(!listener.has_address) && !listener.authenticates_by_certificate()
    }

    /// Whether clients can authenticate.
    fn has_users(&self) -> bool {
        let security = &self.security;
        security.password_file.is_some()
            || security.plugin.is_some()
            || self.listener.authenticates_by_certificate()
    }

    fn lines(&self, findings: &mut Findings) -> Option<Lines> {
        let is_closed = !self.has_users() && !self.is_anonymous();
        self.listener
            .lines(&self.place, self.is_anonymous(), is_closed, findings)
    }
}

/// Adds a listener. `listener 1883 0.0.0.0` and `listener 1883 ::` are merged, since `::` also
/// accepts IPv4.
fn add_listener(listeners: &mut Vec<Lines>, lines: Lines) {
    let bind = |lines: &Lines| lines.get("bind").unwrap_or_default().trim_matches('"').to_owned();
    let port = |lines: &Lines| {
        let bind = bind(lines);
        let port = bind
            .strip_prefix("0.0.0.0:")
            .or_else(|| bind.strip_prefix("[::]:"));
        port.map(str::to_owned)
    };
    let is_twin = |known: &&mut Lines| {
        port(known).is_some() && port(known) == port(&lines) && known.are_alike_but_for("bind", &lines)
    };
    match listeners.iter_mut().find(is_twin) {
        Some(twin) if bind(&lines).starts_with('[') => *twin = lines,
        Some(_) => {}
        None => listeners.push(lines),
    }
}
