//! Connection URLs as libpq reads them. The client library lacks some of its keys, and all
//! that are for certificates.

use std::path::PathBuf;

use config::Integration;
use flotilla_client::net::TlsOptions;
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use tokio_postgres::Config;
use tokio_postgres::config::{SslMode, SslNegotiation, TargetSessionAttrs};

use crate::definition::Mistake;
use crate::failure::with_causes;
use crate::secrets;

pub(super) fn parse(entry: &Integration) -> Result<(Config, ClientConfig), Mistake> {
    let (server, tls) = settings(entry)?;
    Ok((server, secrets::tls_config(&tls)?))
}

fn settings(entry: &Integration) -> Result<(Config, TlsOptions), Mistake> {
    let mistake = |text: &str| ("url", text.to_owned());
    if !entry.url.starts_with("postgres://") && !entry.url.starts_with("postgresql://") {
        return Err(mistake("write `postgres://USER@HOST/DATABASE`"));
    }
    let mut tls = secrets::tls_options(entry);
    let (url, mode) = translate_keys(&entry.url, &mut tls);
    let mut server: Config = url.parse().map_err(|error| mistake(&with_causes(&error)))?;
    let has_authority = tls.cafile.is_some() || tls.tls_use_os_certs;
    let mode = mode.unwrap_or_else(|| if has_authority { "verify-full" } else { "prefer" }.to_owned());
    server.ssl_mode(match mode.as_str() {
        "disable" => {
            secrets::refuse_tls_keys(entry, "remove `sslmode=disable`")?;
            SslMode::Disable
        }
        "allow" | "prefer" => SslMode::Prefer,
        "require" | "verify-ca" | "verify-full" => SslMode::Require,
        _ => {
            return Err(mistake(
                "`sslmode` must be disable, allow, prefer, require, verify-ca or verify-full",
            ));
        }
    });
    if server.get_ssl_negotiation() == SslNegotiation::Direct {
        // The server closes a direct TLS connection without this protocol name.
        tls.tls_alpn = Some("postgresql".to_owned());
    }
    // This flag accepts any host name, and any certificate if no authority is named.
    tls.insecure = mode != "verify-full";
    tls.tls_use_os_certs |= mode == "verify-ca" && tls.cafile.is_none();
    if let Some(user) = &entry.username {
        server.user(user);
    }
    if let Some(password) = secrets::password(entry)? {
        server.password(password);
    }
    if server.get_application_name().is_none() {
        server.application_name("flotilla");
    }
    let hosts = server.get_hosts().len().max(server.get_hostaddrs().len());
    if hosts == 0 {
        return Err(mistake("has no host"));
    }
    if hosts > 1 {
        server.target_session_attrs(TargetSessionAttrs::ReadWrite);
    }
    // A silent address must leave time for the others. Even a single host may have several.
    if server.get_connect_timeout().is_none() {
        server.connect_timeout(entry.timeout.get() / (hosts.max(2) as u32 + 1));
    }
    Ok((server, tls))
}

/// Returns the URL for the library, and `sslmode`. The keys of the entry win over those of the URL.
fn translate_keys(url: &str, tls: &mut TlsOptions) -> (String, Option<String>) {
    let (base, query) = url.split_once('?').unwrap_or((url, ""));
    let mut others = Vec::new();
    let mut mode = None;
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (key, raw) = pair.split_once('=').unwrap_or((pair, ""));
        let value = percent_decode_str(raw).decode_utf8_lossy().into_owned();
        match key {
            "sslmode" => mode = Some(value),
            "sslrootcert" if value == "system" => tls.tls_use_os_certs = true,
            "sslrootcert" => set_if_absent(&mut tls.cafile, value),
            "sslcert" => set_if_absent(&mut tls.cert, value),
            "sslkey" => set_if_absent(&mut tls.key, value),
            // Rows need a server that takes writes, which a primary does by default.
            "target_session_attrs" if value == "primary" => {
                others.push("target_session_attrs=read-write".to_owned())
            }
            "keepalives_count" => others.push(format!("keepalives_retries={raw}")),
            "fallback_application_name" => others.insert(0, format!("application_name={raw}")),
            _ if is_default(key, &value) => {}
            _ => others.push(pair.to_owned()),
        }
    }
    let separator = if others.is_empty() { "" } else { "?" };
    (format!("{base}{separator}{}", others.join("&")), mode)
}

/// Whether a parameter of libpq asks only for what a connection does anyway. Others, such as
/// `gssencmode=require`, stay errors, since ignoring them would weaken the connection.
fn is_default(key: &str, value: &str) -> bool {
    matches!(
        (key, value.to_ascii_lowercase().as_str()),
        ("gssencmode", "disable" | "prefer")
            | ("client_encoding", "utf8" | "utf-8" | "auto")
            | ("ssl_min_protocol_version", "tlsv1" | "tlsv1.1" | "tlsv1.2")
            | ("ssl_max_protocol_version", "tlsv1.3")
            | ("sslcertmode", "allow")
            | ("sslsni", "1")
            | ("gssdelegation", "0")
            | ("sslcompression" | "krbsrvname" | "gsslib", _)
    )
}

fn set_if_absent(file: &mut Option<PathBuf>, path: String) {
    file.get_or_insert(path.into());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::entry;

    #[test]
    fn sslmode_means_what_it_does_in_libpq() {
        // The mode, whether the authority is checked, and whether the name is.
        for (query, expected) in [
            ("", (SslMode::Prefer, false, false)),
            ("?sslmode=disable", (SslMode::Disable, false, false)),
            (
                "?sslmode=require&connect_timeout=3",
                (SslMode::Require, false, false),
            ),
            (
                "?sslmode=require&sslrootcert=ca.pem",
                (SslMode::Require, true, false),
            ),
            ("?sslmode=verify-ca", (SslMode::Require, true, false)),
            ("?sslmode=verify-full", (SslMode::Require, true, true)),
            ("?sslrootcert=system", (SslMode::Require, true, true)),
        ] {
            let (server, tls) = settings(&entry(&format!("url = 'postgres://u@h/d{query}'"))).unwrap();
            let checks_authority = !tls.insecure || tls.cafile.is_some() || tls.tls_use_os_certs;
            assert_eq!(
                (server.get_ssl_mode(), checks_authority, !tls.insecure),
                expected,
                "{query}"
            );
        }
        for url in [
            "host=h",
            "postgres:///d",
            "postgres://h?sslmode=yes",
            "postgres://h?what=1",
        ] {
            assert!(settings(&entry(&format!("url = '{url}'"))).is_err(), "{url}");
        }
    }

    #[test]
    fn usual_parameters_of_libpq_are_accepted_unless_they_cannot_be_kept() {
        let with = |query: &str| settings(&entry(&format!("url = 'postgres://u@h/d?{query}'")));
        let (server, _) = with(
            "target_session_attrs=primary&keepalives_count=3&gssencmode=disable&client_encoding=UTF8\
             &application_name=own&fallback_application_name=other&sslcompression=0&sslsni=1",
        )
        .unwrap();
        assert_eq!(server.get_target_session_attrs(), TargetSessionAttrs::ReadWrite);
        assert_eq!(server.get_keepalives_retries(), Some(3));
        assert_eq!(server.get_application_name(), Some("own"));
        for query in [
            "gssencmode=require",
            "sslcrl=revoked.pem",
            "client_encoding=LATIN1",
        ] {
            assert!(with(query).is_err(), "{query}");
        }
    }

    #[test]
    fn direct_tls_offers_alpn() {
        let url = "url = 'postgres://u@h/d?sslnegotiation=direct&sslmode=require'";
        let (_, tls) = parse(&entry(url)).unwrap();
        assert_eq!(tls.alpn_protocols, [b"postgresql"]);
    }

    #[test]
    fn addresses_share_the_timeout() {
        for (rest, seconds) in [("a/d", 10), ("a,b/d", 10), ("a,b/d?connect_timeout=3", 3)] {
            let (server, _) = settings(&entry(&format!("url = 'postgres://u@{rest}'"))).unwrap();
            assert_eq!(
                server.get_connect_timeout().map(|time| time.as_secs()),
                Some(seconds)
            );
        }
    }
}
