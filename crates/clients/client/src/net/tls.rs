//! TLS settings of a client: trusted authorities, its own certificate, and the checks of the
//! broker's.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::ensure;
use clap::builder::NonEmptyStringValueParser;
use pem_file::{Authorities, HostCheck, PemFile, Verifier};
use rustls::ClientConfig;
use rustls::crypto::aws_lc_rs;
use rustls::sign::SingleCertAndKey;

/// TLS settings. The default trusts the authorities of the operating system.
#[derive(Debug, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "TLS (each of these options switches it on)")]
pub struct TlsOptions {
    /// Trust the certificate authorities of the operating system. This is the default without
    /// --cafile and --capath.
    #[arg(long, visible_alias = "tls")]
    pub tls_use_os_certs: bool,
    /// Trust the certificate authorities in this PEM file.
    #[arg(long, value_name = "FILE")]
    pub cafile: Option<PathBuf>,
    /// Trust the certificate authorities in the PEM files of this directory.
    #[arg(long, value_name = "DIR")]
    pub capath: Option<PathBuf>,
    /// Client certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Do not check the host name in the broker's certificate (for tests). If no option names an
    /// authority to trust, accept any certificate.
    #[arg(long)]
    pub insecure: bool,
    /// Name that the broker's certificate must have in place of the host, such as a serial number.
    #[arg(long, value_name = "NAME", conflicts_with = "insecure", value_parser = NonEmptyStringValueParser::new())]
    pub tls_server_name: Option<String>,
    /// Lowest TLS version.
    #[arg(long, value_name = "VERSION", value_parser = ["tlsv1.2", "tlsv1.3"])]
    pub tls_version: Option<String>,
    /// Protocol name to offer with ALPN.
    #[arg(long, value_name = "NAME", value_parser = protocol_name)]
    pub tls_alpn: Option<String>,
}

fn protocol_name(name: &str) -> anyhow::Result<String> {
    ensure!((1..=255).contains(&name.len()), "expected 1 to 255 bytes");
    Ok(name.to_owned())
}

impl TlsOptions {
    /// Reads the files and builds the configuration.
    pub fn config(&self) -> anyhow::Result<Arc<ClientConfig>> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let versions = match self.tls_version.as_deref() {
            Some("tlsv1.3") => &[&rustls::version::TLS13],
            _ => rustls::DEFAULT_VERSIONS,
        };
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self.verifier()?));
        let mut config = match self.cert.as_ref().zip(self.key.as_ref()) {
            Some((chain, key)) => {
                let own = pem_file::certified_key(&PemFile::read(chain)?, &PemFile::read(key)?, &provider)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))
            }
            None => builder.with_no_client_auth(),
        };
        config
            .alpn_protocols
            .extend(self.tls_alpn.clone().map(String::into_bytes));
        Ok(Arc::new(config))
    }

    fn verifier(&self) -> anyhow::Result<Verifier> {
        let mut named = Vec::new();
        if let Some(path) = &self.cafile {
            named.push(PemFile::read(path)?.authorities()?);
        }
        if let Some(path) = &self.capath {
            let found = rustls_native_certs::load_certs_from_paths(None, Some(path));
            let authorities = Authorities::of_readable(found.certs);
            ensure!(
                !authorities.is_empty(),
                "--capath {}: expected a directory with readable PEM certificates",
                path.display()
            );
            named.push(authorities);
        }
        let uses_system = self.tls_use_os_certs || (named.is_empty() && !self.insecure);
        let system =
            uses_system.then(|| Authorities::of_readable(rustls_native_certs::load_native_certs().certs));
        ensure!(
            !(named.is_empty() && system.as_ref().is_some_and(Authorities::is_empty)),
            "this system has no certificate authorities: pass --cafile, or install ca-certificates"
        );
        let host_check = match &self.tls_server_name {
            Some(name) => HostCheck::Name(name.clone()),
            None if self.insecure => HostCheck::Off,
            None => HostCheck::Host,
        };
        Ok(Verifier::of_servers(named, system, host_check))
    }
}
