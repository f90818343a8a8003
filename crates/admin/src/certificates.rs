//! Subject and expiry of the configured certificates (RFC 5280 section 4.1).

use std::path::Path;

use api::CertificateView;
use broker::config::Config;
use pem_file::{CertificateFields, PemError, PemFile};

/// Reads the first certificate of each configured file. `now_s` is in seconds since 1970. Blocks.
pub(crate) fn read_all(config: &Config, now_s: i64) -> Vec<CertificateView> {
    let listeners = config.listeners.iter().flat_map(|listener| {
        let name = &listener.name;
        let own = listener
            .cert
            .iter()
            .map(move |file| (format!("listener {name}"), file));
        let ca = listener
            .client_ca
            .iter()
            .map(move |file| (format!("clients of {name}"), file));
        own.chain(ca)
    });
    let cluster = config
        .cluster
        .tls
        .files()
        .into_iter()
        .filter_map(|(key, file)| match key {
            "certificate" => Some(("cluster".to_owned(), file?)),
            "ca" => Some(("cluster authority".to_owned(), file?)),
            _ => None,
        });
    listeners
        .chain(cluster)
        .map(|(used_by, file)| view(used_by, file, now_s))
        .collect()
}

/// Expiry of the certificate of each listener, in seconds since 1970. The name `peers` stands for
/// connections between nodes. Certificates that cannot be read are left out. Blocks.
pub fn expiry_times(config: &Config) -> Vec<(String, i64)> {
    let listeners = config.listeners.iter();
    let listeners = listeners.filter_map(|listener| Some((listener.name.clone(), listener.cert.as_ref()?)));
    let peers = config
        .cluster
        .tls
        .certificate
        .as_ref()
        .map(|file| ("peers".to_owned(), file));
    let ends = listeners
        .chain(peers)
        .filter_map(|(name, file)| Some((name, first_certificate(file).ok()?.not_after_s)));
    ends.collect()
}

fn view(used_by: String, file: &Path, now_s: i64) -> CertificateView {
    let facts = first_certificate(file).map_err(|error| error.reason);
    let (facts, problem) = match facts {
        Ok(facts) => (Some(facts), None),
        Err(problem) => (None, Some(problem)),
    };
    let not_after_s = facts.as_ref().map_or(0, |facts| facts.not_after_s);
    CertificateView {
        used_by,
        file: file.display().to_string(),
        subject: facts
            .filter(|facts| !facts.subject.is_empty())
            .map(|facts| format!("CN={}", facts.subject))
            .unwrap_or_default(),
        not_after_s,
        expires_in_s: if problem.is_some() { 0 } else { not_after_s - now_s },
        problem,
    }
}

fn first_certificate(file: &Path) -> Result<CertificateFields, PemError> {
    // There is at least one.
    Ok(PemFile::read(file)?.certificate_fields()?.remove(0))
}
