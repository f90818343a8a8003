//! Converts the chain of authenticators into login methods, and keeps their order.

use anyhow::anyhow;

use super::installation::Installation;
use super::jwt;
use super::listeners::{Listener, Obstacle};
use super::object::Object;
use super::request::Subject;
use super::service::Service;
use super::version_4::auth_plugin;
use crate::findings::{Findings, SourceLine};
use crate::output::Output;

/// The converted login methods.
#[derive(Default)]
pub(super) struct Methods {
    order: Vec<&'static str>,
    pub(super) service: Service,
    /// Places and paths of the authenticators so far whose refusals are lost.
    gaps: Vec<(SourceLine, String)>,
}

impl Methods {
    /// Whether tokens or a service admit clients.
    pub(super) fn are_external(&self) -> bool {
        self.order.iter().any(|method| *method != "password")
    }

    /// The value of `auth.order`. Passwords are always in it, for users that are added later.
    pub(super) fn order(&self) -> Vec<&'static str> {
        let mut order = self.order.clone();
        if !order.contains(&"password") {
            order.push("password");
        }
        order
    }

    pub(super) fn add(&mut self, method: &'static str, findings: &mut Findings) {
        self.order.push(method);
        for (place, path) in self.gaps.drain(..) {
            let text = "not fully converted, and it can refuse clients that a later method admits: resolve \
                        its warning, or remove one of the two from a copy of the file";
            findings.error(&place, &path, text);
        }
    }

    pub(super) fn add_passwords(
        &mut self,
        source: &Object<'_>,
        has_all_users: bool,
        findings: &mut Findings,
    ) {
        self.add("password", findings);
        if !has_all_users {
            self.gaps.push((source.place().clone(), source.path.clone()));
        }
    }

    /// Converts an authenticator of EMQX 5 other than that of the imported users.
    pub(super) fn add_authenticator(
        &mut self,
        source: &Object<'_>,
        output: &mut Output,
        findings: &mut Findings,
    ) {
        let method = match (source.value("mechanism"), source.value("backend")) {
            (Some("jwt"), _) => "jwt",
            (Some("password_based"), Some("http")) => "http",
            _ => "",
        };
        let converted = match method {
            _ if self.order.contains(&method) => Err(anyhow!("only one of its kind is supported")),
            "jwt" => jwt::convert(source, output, findings),
            "http" => self.service.add(source, Subject::Login, findings),
            _ => Err(anyhow!(
                "configure `[auth.http]`, or export its users for `--users`"
            )),
        };
        // By default, a token authenticator passes on every client whose password is not its token.
        let on_failure = Object::new(source.node, "authentication_settings").value("ignore_backend_failures");
        let is_final = source.value("on_missing_jwt") == Some("deny") || on_failure == Some("false");
        let passes_on = method == "jwt" && !is_final && !source.node.is_hardened;
        if let Err(problem) = converted {
            let text = format!("not converted, so its clients cannot log in: {problem}");
            match source.node.settings.variables_below(&source.path).first() {
                Some(variable) => findings.error(&variable.place, &variable.key, text),
                None => source.warn(text, findings),
            }
            source.node.settings.dismiss(&source.path);
            if !passes_on {
                self.gaps.push((source.place().clone(), source.path.clone()));
            }
            return;
        }
        if method == "http" && !self.order.is_empty() {
            let text = "the service is also asked about invalid tokens and about users who send no \
                        password: check that it refuses them";
            source.warn(text, findings);
        }
        self.add(method, findings);
        if method == "jwt" && !passes_on {
            self.gaps.push((source.place().clone(), source.path.clone()));
        }
    }

    /// Converts the plugins of EMQX 4. A failure is an error, since anonymous clients may follow.
    pub(super) fn of_plugins(
        node: &Installation,
        has_users: bool,
        output: &mut Output,
        findings: &mut Findings,
    ) -> Self {
        let mut methods = Self::default();
        let mut results = Vec::new();
        if let Some(plugin) = auth_plugin(node, "jwt", findings) {
            methods.order.push("jwt");
            results.push((jwt::convert(&plugin, output, findings), plugin));
        }
        if let Some(plugin) = auth_plugin(node, "http", findings) {
            let login = plugin.child("auth_req");
            if login.exists() || !plugin.child("acl_req").exists() {
                methods.order.push("http");
                results.push((methods.service.add(&login, Subject::Login, findings), login));
            }
            let superuser = plugin.child("super_req");
            if superuser.exists() {
                results.push((
                    methods.service.add(&superuser, Subject::Superuser, findings),
                    superuser,
                ));
            }
        }
        for (result, source) in results {
            if let Err(problem) = result {
                source.reject(&problem, findings);
            }
        }
        if methods.order.len() + usize::from(has_users) > 1 {
            let text = "the order of several plugins for logins is not known: keep one in a copy of the file";
            findings.error(&node.main, "loaded_plugins", text);
        }
        methods
    }

    /// Fails if the service could admit clients that the listener of EMQX refused without asking.
    pub(super) fn check_listener<'a>(&self, listener: &Listener<'a>) -> Result<(), Obstacle<'a>> {
        if !self.order.contains(&"http") {
            return Ok(());
        }
        for switch in [listener.get("enable_authn"), listener.mqtt("allow_anonymous")] {
            if switch.is_some_and(|switch| switch.value.contains("quick_deny")) {
                let reason = "the login service would be asked about clients without a user name: if it \
                              refuses them, remove this line from a copy of the file";
                return Err((switch, reason));
            }
        }
        Ok(())
    }
}
