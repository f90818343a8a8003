//! `flotilla create-secret`: gives the nodes of a Helm release their certificate, unless they have
//! one. A chart that made it itself would render a new one each time.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use certs::SharedCertificate;
use clap::Args;
use ctl::kubernetes::{ApiServer, TlsSecret};

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Time for a failure to pass. The role and the network policy may take effect after the pod starts.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(crate) struct CreateSecretArguments {
    /// Name of the secret in the pod's namespace.
    #[arg(long, value_name = "NAME")]
    name: String,
    /// Full DNS name of the headless service. The certificate is for DOMAIN and *.DOMAIN.
    #[arg(long, value_name = "DOMAIN")]
    domain: String,
    /// Validity of the certificate and its authority.
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u32).range(1..))]
    days: u32,
    /// Label of a new secret (repeatable).
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_and_value)]
    label: Vec<(String, String)>,
    /// Annotation of the secret, also of an existing one (repeatable).
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_and_value)]
    annotation: Vec<(String, String)>,
}

fn key_and_value(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("write it as KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

pub(crate) fn run(arguments: &CreateSecretArguments) -> Result<()> {
    let server = own_api_server().context("this command needs a pod with a service account token")?;
    let name = &arguments.name;
    if create(&server, arguments, RETRY_TIMEOUT)? {
        println!("created the secret {name}");
    } else {
        println!("the secret {name} exists, and keeps its certificate");
    }
    Ok(())
}

fn own_api_server() -> Result<ApiServer> {
    let variable = |name: &'static str| std::env::var(name).context(name);
    let host = variable("KUBERNETES_SERVICE_HOST")?;
    let port = variable("KUBERNETES_SERVICE_PORT")?.parse()?;
    ApiServer::new(&host, port, Path::new(SERVICE_ACCOUNT))
}

/// Returns whether the secret is new.
fn create(server: &ApiServer, arguments: &CreateSecretArguments, within: Duration) -> Result<bool> {
    let shared = SharedCertificate::new(&arguments.domain, arguments.days.into())?;
    let files = [
        ("ca.crt", shared.authority),
        ("tls.crt", shared.certificate),
        ("tls.key", shared.key),
    ];
    let secret = TlsSecret {
        name: arguments.name.clone(),
        labels: arguments.label.iter().cloned().collect(),
        annotations: arguments.annotation.iter().cloned().collect(),
        files: files.into(),
    };
    let begun = Instant::now();
    loop {
        let result = server.ensure_secret(&secret);
        if result.is_ok() || begun.elapsed() >= within {
            return result.with_context(|| format!("creating the secret {}", secret.name));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

#[cfg(test)]
mod tests;
