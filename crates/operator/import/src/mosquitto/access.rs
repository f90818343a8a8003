//! Options of a mosquitto.conf for authentication and access rules.

use std::path::PathBuf;

use super::super::findings::SourceLine;
use super::go_auth::GoAuth;
use super::line::Line;
use super::{Import, paths};

/// Users and rules of one listener, or of all.
#[derive(Debug, Default, Clone, PartialEq)]
pub(super) struct Security {
    pub(super) allow_anonymous: Option<bool>,
    pub(super) password_file: Option<NamedFile>,
    pub(super) acl_file: Option<NamedFile>,
    /// The data file of the dynamic security plugin, with users and rules.
    pub(super) dynamic_security: Option<NamedFile>,
    pub(super) go_auth: Option<GoAuth>,
}

impl Security {
    pub(super) fn checks_passwords(&self) -> bool {
        self.password_file.is_some() || self.dynamic_security.is_some() || self.go_auth.is_some()
    }
}

/// A file with the line that names it.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct NamedFile {
    pub(super) place: SourceLine,
    pub(super) path: PathBuf,
}

impl Import {
    /// Converts a line about users or access rules. Returns `false` if the line is about something
    /// else.
    pub(super) fn read_access(&mut self, line: &Line<'_>, listener: usize) -> Result<bool, String> {
        if line.key == "per_listener_settings" {
            return self.per_listener_settings(line.boolean()?).map(|()| true);
        }
        let security = if self.per_listener {
            &mut self.listeners[listener].security
        } else {
            &mut self.security
        };
        match line.key {
            "allow_anonymous" => {
                security.allow_anonymous = Some(line.boolean()?);
                // It is the same setting as `listener_allow_anonymous` then: the later line wins.
                if self.per_listener {
                    self.listeners[listener].allows_anonymous = None;
                }
            }
            "password_file" | "acl_file" => {
                let named = NamedFile {
                    place: line.place.clone(),
                    path: paths::access_file(line, &self.main)?,
                };
                let slot = match line.key {
                    "acl_file" => &mut security.acl_file,
                    _ => &mut security.password_file,
                };
                if let Some(first) = slot.replace(named) {
                    let text = "set twice, but mosquitto uses only one of the files: merge them";
                    self.findings.error(&first.place, line.key, text);
                    self.findings.error(&line.place, line.key, text);
                }
                // This is the only option for users and rules that opens the default listener.
                if self.per_listener && line.key == "password_file" {
                    let place = &mut self.listeners[listener].place;
                    place.get_or_insert_with(|| line.place.clone());
                }
            }
            "use_username_as_clientid" => {
                if line.boolean()? {
                    self.listeners[listener].needs_user_name = true;
                    self.output.section("auth").set("client_ids", "user");
                    let text = "mosquitto replaces the client id by the user name; Flotilla \
                                refuses clients whose client id differs from it";
                    self.findings.warning(&line.place, line.key, text);
                }
            }
            _ => return self.read_plugin(line, listener),
        }
        Ok(true)
    }

    fn per_listener_settings(&mut self, is_on: bool) -> Result<(), String> {
        let mut all = self
            .listeners
            .iter()
            .map(|one| &one.security)
            .chain([&self.security]);
        let is_late = all.any(|security| *security != Security::default())
            || self.plugins.iter().any(|plugin| plugin.name.is_none());
        if is_on != self.per_listener && (is_late || self.per_listener) {
            return Err("set it once, above the options for users and rules, which would be lost".to_owned());
        }
        self.per_listener = is_on;
        Ok(())
    }
}
