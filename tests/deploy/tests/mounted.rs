//! Creates the files that a configuration names, so that the broker can start with it.

use std::path::Path;

use anyhow::{Context, Result};
use harness::{Certificate, revocation_list, write_peer_certificate};

/// Writes every file below `folder` that the configuration names in double quotes. The name of a
/// file determines its contents.
pub(crate) fn write_files_of(config: &str, folder: &str) -> Result<()> {
    let made = tempfile::tempdir()?;
    let certificate = Certificate::create(made.path())?;
    write_peer_certificate(
        made.path(),
        &["*.flotilla-headless.mqtt.svc.cluster.local".to_owned()],
    )?;
    let of_node = |name: &str| std::fs::read_to_string(made.path().join(name));
    for path in config.split('"') {
        let Some(name) = path.strip_prefix(folder) else {
            continue;
        };
        std::fs::create_dir_all(Path::new(path).parent().context("a folder")?)?;
        let content = match name {
            "/cluster-tls/tls.crt" => of_node("node.pem")?,
            "/cluster-tls/tls.key" => of_node("node.key")?,
            name if name.starts_with("/cluster-") => of_node("ca.pem")?,
            name if name.contains("revoked") => revocation_list()?,
            name if name.contains("key") => std::fs::read_to_string(&certificate.key_path)?,
            name if name.ends_with(".crt") || name.ends_with(".pem") => {
                std::fs::read_to_string(&certificate.chain_path)?
            }
            name if name.ends_with("tokens/publish") => "p".repeat(32) + " commands/#",
            // Secrets have a minimum length.
            name if name.contains("jwt") || name.contains("tokens") => "k".repeat(32),
            name if name.starts_with("/integrations/") => "secret".to_owned(),
            // Users and rules may be empty.
            _ => String::new(),
        };
        std::fs::write(path, content)?;
    }
    Ok(())
}
