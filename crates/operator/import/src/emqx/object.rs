//! One object of the configuration, such as an authenticator or a connector.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::installation::Installation;
use crate::findings::{Findings, SourceLine};

/// Keys that only tune a connection to another server, or describe it.
const TUNING: &str = "connect_timeout request_timeout pool pool_size pool_type enable_pipelining \
    hostname_resolution max_inactive max_retries retry_interval resource_opts ssl description tags \
    created_at last_modified_at";
/// The CA certificates of Debian and Flotilla's image, of Red Hat, and of macOS.
pub(crate) const SYSTEM_CAS: [&str; 3] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
];

/// The settings below a path.
#[derive(Clone)]
pub(super) struct Object<'a> {
    pub(super) node: &'a Installation,
    pub(super) path: String,
}

impl<'a> Object<'a> {
    pub(super) fn new(node: &'a Installation, path: &str) -> Self {
        Self {
            node,
            path: path.to_owned(),
        }
    }

    pub(super) fn child(&self, key: &str) -> Self {
        Self::new(self.node, &format!("{}.{key}", self.path))
    }

    pub(super) fn children(&self) -> Vec<Self> {
        let paths = self.node.settings.items(&self.path);
        paths.iter().map(|path| Self::new(self.node, path)).collect()
    }

    pub(super) fn name(&self) -> &str {
        self.path.rsplit('.').next().unwrap_or_default()
    }

    pub(super) fn exists(&self) -> bool {
        self.node.settings.first(&self.path).is_some()
    }

    pub(super) fn place(&self) -> &'a SourceLine {
        let first = self.node.settings.first(&self.path);
        first.map_or(&self.node.main, |first| &first.place)
    }

    /// The value at the path itself.
    pub(super) fn text(&self) -> Option<&'a str> {
        self.node.settings.value(&self.path)
    }

    /// The value of a key, unless it is empty.
    pub(super) fn value(&self, key: &str) -> Option<&'a str> {
        self.child(key).text().filter(|text| !text.is_empty())
    }

    pub(super) fn required(&self, key: &str) -> Result<&'a str> {
        self.value(key).with_context(|| format!("`{key}` is missing"))
    }

    pub(super) fn is_on(&self, key: &str) -> bool {
        matches!(self.value(key), Some("true" | "on" | "1"))
    }

    pub(super) fn file(&self, key: &str) -> Option<PathBuf> {
        self.value(key).map(|name| self.node.folders.resolve(name))
    }

    /// A secret, which `file://` takes from a file.
    pub(super) fn secret(&self, key: &str) -> Result<Option<String>> {
        let value = self.value(key);
        let Some(name) = value.and_then(|value| value.strip_prefix("file://")) else {
            return Ok(value.map(str::to_owned));
        };
        let text = text_file::read(&self.node.folders.resolve(name))?;
        Ok(Some(text.trim_end().to_owned()))
    }

    /// Fails if a key is set.
    pub(super) fn forbid(&self, key: &str) -> Result<()> {
        ensure!(self.value(key).is_none(), "`{key}` is not supported");
        Ok(())
    }

    /// Accounts for the usual tuning, and for further keys with blanks between them.
    pub(super) fn dismiss_tuning(&self, further: &str) {
        for key in TUNING.split_whitespace().chain(further.split_whitespace()) {
            self.node.settings.dismiss(&self.child(key).path);
        }
    }

    pub(super) fn note(&self, text: impl Into<String>, findings: &mut Findings) {
        findings.note(self.place(), &self.path, text);
    }

    pub(super) fn warn(&self, text: impl Into<String>, findings: &mut Findings) {
        findings.warning(self.place(), &self.path, text);
    }

    /// Reports an error for an object that restricts clients and cannot be converted.
    pub(super) fn reject(&self, problem: &anyhow::Error, findings: &mut Findings) {
        let text = format!("not converted, and it can restrict clients: {problem}");
        findings.error(self.place(), &self.path, text);
        self.node.settings.dismiss(&self.path);
    }

    /// The CA certificates for a service that decides on clients.
    pub(super) fn service_ca(&self, findings: &mut Findings) -> Result<PathBuf> {
        self.forbid("ssl.certfile")?;
        self.report_verification(findings);
        let of_system = || SYSTEM_CAS.iter().map(PathBuf::from).find(|path| path.exists());
        self.file("ssl.cacertfile")
            .or_else(of_system)
            .context("`https` needs `ssl.cacertfile`")
    }

    /// Warns if EMQX accepted any certificate of the server.
    pub(super) fn report_verification(&self, findings: &mut Findings) {
        if !matches!(self.value("ssl.verify"), Some("verify_peer" | "true")) {
            let text = "unlike EMQX, Flotilla verifies the server's certificate: check its name and its CA";
            self.warn(text, findings);
        }
    }
}
