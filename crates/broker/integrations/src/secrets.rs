//! Passwords, tokens and certificates of a target.

use std::path::Path;

use config::Integration;
use flotilla_client::net::TlsOptions;
use rustls::ClientConfig;

use crate::definition::{Mistake, mistake};

/// The lines of a file with secrets, with their numbers. Empty lines are left out.
pub(crate) fn lines(key: &'static str, file: &Path) -> Result<Vec<(usize, String)>, Mistake> {
    let text = text_file::read_regular(file).map_err(|error| (key, error.to_string()))?;
    let lines: Vec<_> = text_file::lines(&text)
        .map(|(number, line)| (number, line.trim().to_owned()))
        .collect();
    if lines.is_empty() {
        return mistake(key, format!("{} is empty", file.display()));
    }
    Ok(lines)
}

/// The only line of a file with a secret.
pub(crate) fn line(key: &'static str, file: &Path) -> Result<String, Mistake> {
    let mut lines = lines(key, file)?;
    match lines.get(1) {
        Some((number, _)) => Err((
            key,
            format!(
                "{}, line {number}: write the secret alone, in one line",
                file.display()
            ),
        )),
        None => Ok(lines.remove(0).1),
    }
}

pub(crate) fn password(entry: &Integration) -> Result<Option<String>, Mistake> {
    match &entry.password_file {
        Some(file) => line("password_file", file).map(Some),
        None => Ok(entry
            .password
            .as_ref()
            .map(|password| password.secret().to_owned())),
    }
}

/// A URL for display. Its login and its query may be secrets, and so may the path of a webhook.
pub fn without_secrets(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else {
        return if url.is_empty() { "" } else { "***" }.to_owned();
    };
    let is_end = |letter| letter == '?' || letter == '/' && scheme.starts_with("http");
    let (shown, hidden) = rest.split_at(rest.find(is_end).map_or(rest.len(), |place| place + 1));
    let end = if hidden.is_empty() { "" } else { "***" };
    match shown.rsplit_once('@') {
        // The cut may be inside a password.
        _ if hidden.contains('@') => format!("{scheme}://***"),
        Some((_, shown)) => format!("{scheme}://***@{shown}{end}"),
        None => format!("{scheme}://{shown}{end}"),
    }
}

/// The entry's authorities and client certificate.
pub(crate) fn tls_options(entry: &Integration) -> TlsOptions {
    TlsOptions {
        cafile: entry.tls_ca.clone(),
        cert: entry.tls_cert.clone(),
        key: entry.tls_key.clone(),
        tls_alpn: entry.alpn.clone(),
        tls_server_name: entry.tls_server_name.clone(),
        ..TlsOptions::default()
    }
}

pub(crate) fn tls_config(options: &TlsOptions) -> Result<ClientConfig, Mistake> {
    let config = options.config().map_err(|error| {
        let text = format!("{error:#}").replace("pass --cafile", "set `tls_ca`");
        let names = |file: &Option<std::path::PathBuf>| {
            file.as_ref()
                .is_some_and(|file| text.contains(&*file.to_string_lossy()))
        };
        let key = [("tls_key", &options.key), ("tls_cert", &options.cert)]
            .into_iter()
            .find(|(_, file)| names(file));
        (key.map_or("tls_ca", |(key, _)| key), text)
    })?;
    Ok(ClientConfig::clone(&config))
}

/// Refuses keys of TLS beside an address without it, which would be sent in plain text.
pub(crate) fn refuse_tls_keys(entry: &Integration, advice: &str) -> Result<(), Mistake> {
    let keys = [
        ("tls_ca", entry.tls_ca.is_some()),
        ("tls_cert", entry.tls_cert.is_some()),
        ("alpn", entry.alpn.is_some()),
        ("tls_server_name", entry.tls_server_name.is_some()),
    ];
    match keys.into_iter().find(|(_, is_set)| *is_set) {
        Some((key, _)) => mistake(key, format!("has no effect without TLS: {advice}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_file_may_have_a_mark_blanks_and_any_line_end() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str| {
            std::fs::write(&file, text).unwrap();
            line("password_file", file.path()).map_err(|(_, message)| message)
        };
        for text in ["se cret", "se cret\n", "\u{feff}se cret \r\n\r\n"] {
            assert_eq!(read(text).as_deref(), Ok("se cret"), "{text:?}");
        }
        assert!(read("\n").unwrap_err().ends_with("is empty"));
        assert!(read("user\nsecret").unwrap_err().contains("line 2"));
    }

    #[test]
    fn a_displayed_url_has_no_part_that_may_be_a_secret() {
        for (url, shown) in [
            ("https://h/hooks/secret", "https://h/***"),
            ("http://h:1/", "http://h:1/"),
            ("http://h?key=secret", "http://h?***"),
            (
                "postgres://u:secret@h/d?password=secret",
                "postgres://***@h/d?***",
            ),
            ("postgres://u:secret?x@h/d", "postgres://***"),
            ("wss://h/mqtt", "wss://h/mqtt"),
        ] {
            assert_eq!(without_secrets(url), shown);
        }
    }
}
