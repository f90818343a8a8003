//! Finds the certificates in files of CAs that may not sign, for `check-config` and the start.

use std::collections::BTreeSet;
use std::path::PathBuf;

use broker::config::Config;
use pem_file::{PemFile, Role};

/// A warning for each file with such certificates, which names up to `names_max` of them. Files
/// that cannot be read are left out, since they are errors. Blocks.
pub(crate) fn warnings(config: &Config, names_max: usize) -> Vec<String> {
    let mut warnings = Vec::new();
    for path in files_of_authorities(config) {
        let roles = PemFile::read(path)
            .and_then(|file| file.roles())
            .unwrap_or_default();
        let found = roles.iter().filter(|(_, role)| *role == Role::EndEntity);
        let mut names: Vec<String> = found.map(|(name, _)| format!("{name:?}")).collect();
        if names.len() > names_max {
            let more = names.split_off(names_max).len();
            names.push(format!("and {more} more, which `flotilla check-config` names"));
        }
        if !names.is_empty() {
            warnings.push(format!(
                "{}: these certificates are no CAs, so each vouches only for itself and may not sign others: {}",
                path.display(),
                names.join(", ")
            ));
        }
    }
    warnings
}

fn files_of_authorities(config: &Config) -> BTreeSet<&PathBuf> {
    let single = [
        &config.cluster.tls.ca,
        &config.auth.http.ca,
        &config.auth.jwt_keys_ca,
        &config.admin.jwt_keys_ca,
    ];
    let of_listeners = config.listeners.iter().map(|listener| &listener.client_ca);
    let of_integrations = config.integrations.values().map(|entry| &entry.tls_ca);
    let all = single.into_iter().chain(of_listeners).chain(of_integrations);
    all.flatten().collect()
}
