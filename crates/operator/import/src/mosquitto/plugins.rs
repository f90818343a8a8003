//! Reads the lines that load and configure plugins, and finds the listeners that use each one.

use super::access::{NamedFile, Security};
use super::go_auth::GoAuth;
use super::line::Line;
use super::{Import, paths};
use crate::findings::SourceLine;

/// A plugin, with the options that follow its line.
pub(super) struct Plugin {
    /// The name from `plugin_load`.
    pub(super) name: Option<String>,
    place: SourceLine,
    kind: Kind,
    /// Indexes of the listeners that use it. `None`: all of them.
    listeners: Option<Vec<usize>>,
    file: Option<NamedFile>,
}

enum Kind {
    PasswordFile,
    AclFile,
    DynamicSecurity,
    GoAuth(GoAuth),
    /// It only stores sessions, or is reported already.
    Other,
}

impl Import {
    /// Reads a line about a plugin. Returns `false` if the line is about something else.
    pub(super) fn read_plugin(&mut self, line: &Line<'_>, listener: usize) -> Result<bool, String> {
        match line.key {
            "plugin" | "auth_plugin" if self.per_listener => self.load(line, None, Some(vec![listener])),
            "plugin" | "auth_plugin" | "global_plugin" => self.load(line, None, None),
            "plugin_load" => self.load(line, Some(line.word()), Some(Vec::new())),
            "plugin_use" => {
                let is_named = |plugin: &&mut Plugin| plugin.name.as_deref() == Some(line.word());
                let plugin = self.plugins.iter_mut().find(is_named);
                let plugin = plugin.ok_or("no `plugin_load` with this name precedes it")?;
                plugin.listeners.get_or_insert_default().push(listener);
            }
            key if key.starts_with("plugin_opt_") || key.starts_with("auth_opt_") => self.configure(line)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn load(&mut self, line: &Line<'_>, name: Option<&str>, listeners: Option<Vec<usize>>) {
        // The directories of its file say nothing about a plugin.
        let path = line
            .text()
            .strip_prefix(name.unwrap_or_default())
            .unwrap_or_default();
        let file = path.rsplit(['/', '\\']).next().unwrap_or_default().trim();
        let kind = match file.split('.').next().unwrap_or_default() {
            "mosquitto_password_file" => Kind::PasswordFile,
            "mosquitto_acl_file" => Kind::AclFile,
            "mosquitto_dynamic_security" => Kind::DynamicSecurity,
            "mosquitto_persist_sqlite" => Kind::Other,
            _ if file.replace('_', "-").contains("go-auth") => Kind::GoAuth(GoAuth::begin(line)),
            _ => {
                let text = "this plugin cannot be converted: use `auth.jwt_keys` or `[auth.http]` and access \
                            rules instead. To import the rest, remove this line from a copy of the file";
                self.findings.error(&line.place, line.key, text);
                Kind::Other
            }
        };
        self.plugins.push(Plugin {
            name: name.map(str::to_owned),
            place: line.place.clone(),
            kind,
            listeners,
            file: None,
        });
    }

    fn configure(&mut self, line: &Line<'_>) -> Result<(), String> {
        let plugin = self.plugins.last_mut().ok_or("no plugin precedes this option")?;
        let (_, option) = line.key.split_once("_opt_").unwrap_or_default();
        match (&mut plugin.kind, option) {
            (Kind::PasswordFile, "password_file")
            | (Kind::AclFile, "acl_file")
            | (Kind::DynamicSecurity, "config_file") => {
                plugin.file = Some(NamedFile {
                    place: line.place.clone(),
                    path: paths::access_file(line, &self.main)?,
                });
            }
            (Kind::GoAuth(go_auth), _) => go_auth.take(line),
            (Kind::DynamicSecurity, "password_init_file") | (Kind::Other, _) => {}
            _ => return Err(super::words::UNKNOWN.to_owned()),
        }
        Ok(())
    }

    /// Adds the users and rules of the plugins that a listener uses.
    pub(super) fn add_plugins(&mut self, listener: usize, security: &mut Security) {
        let is_used = |plugin: &&Plugin| {
            plugin
                .listeners
                .as_ref()
                .is_none_or(|all| all.contains(&listener))
        };
        for plugin in self.plugins.iter().filter(is_used) {
            let is_second = match (&plugin.kind, plugin.file.clone()) {
                (Kind::Other, _) => false,
                (Kind::GoAuth(go_auth), _) => {
                    security.go_auth.get_or_insert_with(|| go_auth.clone()) != go_auth
                }
                (_, None) => {
                    let text = "its file is not set: add `plugin_opt_password_file`, `plugin_opt_acl_file` or \
                                `plugin_opt_config_file`";
                    self.findings.error(&plugin.place, "plugin", text);
                    false
                }
                (Kind::PasswordFile, Some(file)) => security.password_file.replace(file).is_some(),
                (Kind::AclFile, Some(file)) => security.acl_file.replace(file).is_some(),
                (Kind::DynamicSecurity, Some(file)) => security.dynamic_security.replace(file).is_some(),
            };
            if is_second {
                let text = "a listener has another source of this kind: merge the two";
                self.findings.error(&plugin.place, "plugin", text);
            }
        }
    }
}
