//! Converts a listener's file of CAs. Mosquitto and EMQX use one file for two purposes: it
//! completes the listener's own chain, and verifies clients.

use std::path::{Path, PathBuf};

use pem_file::{PemFile, Role, missing_issuers};

use crate::findings::{Findings, SourceLine};
use crate::output::Lines;

/// The file, and the line that names it.
pub(crate) struct AuthoritiesFile<'a> {
    pub(crate) path: &'a Path,
    pub(crate) place: &'a SourceLine,
    pub(crate) key: &'a str,
}

impl AuthoritiesFile<'_> {
    /// Lets the file complete the listener's chain, even if that needs nothing now. A renewed
    /// certificate may have an intermediate CA.
    pub(crate) fn complete_chain(&self, lines: &mut Lines) {
        if self.path.exists() {
            lines.path("cert_chain", self.path);
        }
    }

    /// Makes the file verify clients as in the other broker, and reports CAs that admit nobody.
    /// `is_partial` is EMQX's `partial_chain`, which trusts the end of the file without its root.
    pub(crate) fn verify_clients(&self, is_partial: bool, lines: &mut Lines, findings: &mut Findings) {
        // The check of the new configuration reports an unreadable file.
        let roles = PemFile::read(self.path)
            .and_then(|file| file.roles())
            .unwrap_or_default();
        let is_strict = !(is_partial && roles.len() == 1);
        lines.path("client_ca", self.path);
        lines.set("client_ca_strict", is_strict);
        let mut warn = |text: &str| findings.warning(self.place, self.key, text);
        for (name, _) in roles.iter().filter(|(_, role)| *role == Role::Unsupported) {
            warn(&format!(
                "clients of the CA {name:?} may be refused: its key, its name constraints or a critical extension \
                 are not supported (`docs/guides/tls.md#limits-of-certificates`)"
            ));
        }
        let has_no_root = !roles.is_empty() && roles.iter().all(|(_, role)| *role == Role::Intermediate);
        if is_strict && is_partial {
            warn(
                "`partial_chain` is not converted, so chains have to end at a root: keep only the trusted CAs in the \
                 file, and remove `client_ca_strict`",
            );
        } else if is_strict && has_no_root {
            warn(
                "the file has no root CA, so no client can connect, as before: add the root. To trust all clients \
                 of an intermediate CA, remove `client_ca_strict`",
            );
        }
    }
}

/// Whether other CAs have an issuer of the certificate in `cert` that the file `ca` lacks.
pub(crate) fn lengthens_chain(cert: &Path, ca: Option<&Path>, others: &[PathBuf]) -> bool {
    let read = |path: &Path| {
        PemFile::read(path)
            .and_then(|file| file.certificates())
            .unwrap_or_default()
    };
    let mut chain = read(cert);
    chain.extend(missing_issuers(&chain, &ca.map(read).unwrap_or_default()));
    let pool: Vec<_> = others.iter().flat_map(|path| read(path)).collect();
    !missing_issuers(&chain, &pool).is_empty()
}
