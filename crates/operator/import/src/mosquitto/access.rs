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
    /// The line that loads that plugin. Its options follow.
    pub(super) plugin: Option<SourceLine>,
    pub(super) go_auth: Option<GoAuth>,
}

impl Security {
    pub(super) fn checks_passwords(&self) -> bool {
        self.password_file.is_some() || self.plugin.is_some() || self.go_auth.is_some()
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
    pub(super) fn read_access(&mut self, line: &Line<'_>, listener: usize) -> bool {
        match self.access(line, listener) {
            Ok(is_access) => is_access,
            Err(problem) => {
                self.findings.error(&line.place, line.key, problem);
                true
            }
        }
    }

    fn access(&mut self, line: &Line<'_>, listener: usize) -> Result<bool, String> {
        if line.key == "per_listener_settings" {
            return self.per_listener_settings(line.boolean()?).map(|()| true);
        }
        let security = if self.per_listener {
            &mut self.listeners[listener].security
        } else {
            &mut self.security
        };
        match line.key {
            "allow_anonymous" => security.allow_anonymous = Some(line.boolean()?),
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
                    self.output.section("auth").set("client_ids", "user");
                    let text = "mosquitto replaces the client id by the user name; Flotilla \
                                refuses clients whose client id differs from it";
                    self.findings.warning(&line.place, line.key, text);
                }
            }
            "plugin" | "auth_plugin" | "global_plugin" if is_plugin(line, "mosquitto_dynamic_security") => {
                security.plugin = Some(line.place.clone());
            }
            "plugin" | "auth_plugin" if is_go_auth(line) && security.go_auth.is_none() => {
                security.go_auth = Some(GoAuth::begin(line));
            }
            "plugin" | "auth_plugin" | "global_plugin" | "plugin_load" => self.plugin(line),
            "plugin_opt_config_file" | "auth_opt_config_file" if security.plugin.is_some() => {
                security.dynamic_security = Some(NamedFile {
                    place: line.place.clone(),
                    path: paths::access_file(line, &self.main)?,
                });
            }
            key if key.starts_with("plugin_opt_") || key.starts_with("auth_opt_") => {
                if let Some(go_auth) = &mut security.go_auth {
                    go_auth.take(line);
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn per_listener_settings(&mut self, is_on: bool) -> Result<(), String> {
        let mut all = self
            .listeners
            .iter()
            .map(|one| &one.security)
            .chain([&self.security]);
        if is_on != self.per_listener && all.any(|security| *security != Security::default()) {
            return Err("move it above the options for users and rules, which would be lost".to_owned());
        }
        self.per_listener = is_on;
        Ok(())
    }

    fn plugin(&mut self, line: &Line<'_>) {
        if is_plugin(line, "mosquitto_persist") {
            return;
        }
        let text = "this plugin cannot be converted: use `auth.jwt_keys` or `[auth.http]` \
                    and access rules instead. To import the rest, remove this line from a copy of \
                    the file";
        self.findings.error(&line.place, line.key, text);
    }
}

/// Whether the name of the plugin's file begins like this. Its directories say nothing about it.
fn is_plugin(line: &Line<'_>, name: &str) -> bool {
    file_name(line).starts_with(name)
}

fn is_go_auth(line: &Line<'_>) -> bool {
    file_name(line).replace('_', "-").contains("go-auth")
}

fn file_name<'a>(line: &Line<'a>) -> &'a str {
    line.text().rsplit(['/', '\\']).next().unwrap_or_default()
}
