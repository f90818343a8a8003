//! Reads the token that a node on this machine has written to its data directory.
//!
//! The answer that names the file may come from any program. So it must not make `ctl` send
//! another file, or send the token to another machine or port.

use std::path::Path;

use anyhow::{Context, ensure};

use super::endpoint::Endpoint;

/// Reads the token for this endpoint from the file that its answer has named.
pub(super) fn read(file: &str, endpoint: &Endpoint) -> anyhow::Result<String> {
    const UNREADABLE: &str = "run `flotilla ctl` on the node's machine, as the node's user or with sudo";
    let port = endpoint.loopback_port();
    let port = port.context("it is only read for a loopback address: pass it with --token-file")?;
    let file = Path::new(file).canonicalize().context(UNREADABLE)?;
    ensure!(
        file.ends_with(api::LOCAL_TOKEN_FILE),
        "a node writes no such file"
    );
    let token = text_file::read_regular(&file).context(UNREADABLE)?;
    ensure!(
        token.starts_with(&format!("{port}-")),
        "it is not for port {port}: check --admin, or pass it with --token-file"
    );
    Ok(token.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_token_file_is_read_and_only_for_its_port_on_loopback() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).display().to_string();
        for name in ["API_TOKEN", "OTHER_API_TOKEN"] {
            std::fs::write(path(name), "9100-secret\n").unwrap();
        }
        std::fs::create_dir(path("linked")).unwrap();
        std::os::unix::fs::symlink(path("OTHER_API_TOKEN"), path("linked/API_TOKEN")).unwrap();
        let token = |name: &str, admin: &str| read(&path(name), &admin.parse().unwrap());
        for admin in ["127.0.0.1", "LOCALHOST:9100", "[::1]:9100", "0.0.0.0:9100"] {
            assert_eq!(token("API_TOKEN", admin).unwrap(), "9100-secret");
        }
        for (name, admin, reason) in [
            ("API_TOKEN", "192.0.2.1:9100", "loopback"),
            ("API_TOKEN", "localhost.example:9100", "loopback"),
            ("API_TOKEN", "127.0.0.1:910", "not for port 910"),
            ("OTHER_API_TOKEN", "127.0.0.1", "no such file"),
            ("linked/API_TOKEN", "127.0.0.1", "no such file"),
            ("missing/API_TOKEN", "127.0.0.1", "sudo"),
        ] {
            let error = format!("{:#}", token(name, admin).unwrap_err());
            assert!(error.contains(reason) && !error.contains("secret"), "{error}");
        }
    }
}
