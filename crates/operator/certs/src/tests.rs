//! The commands of `flotilla certs` on a directory, with rustls as the judge of the results.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Parser;
use pem_file::PemFile;
use rustls::RootCertStore;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::UnixTime;
use tempfile::TempDir;
use time::Duration;

use super::*;

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    arguments: CertsArguments,
}

/// A directory with the node `n` and the clients `a` and `b`, and a clock that tests can set.
struct Fixture {
    folder: TempDir,
    now: OffsetDateTime,
}

impl Fixture {
    fn new() -> Self {
        let fixture = Self {
            folder: TempDir::new().unwrap(),
            now: OffsetDateTime::now_utc(),
        };
        fixture.succeed("create --node n=10.0.0.1,n.example --client a b");
        fixture
    }

    fn run(&self, line: &str) -> anyhow::Result<ExitCode> {
        let words = ["certs", "--dir", self.folder.path().to_str().unwrap()];
        let parsed = CommandLine::try_parse_from(words.into_iter().chain(line.split(' ')))?;
        run_at(&parsed.arguments, self.now)
    }

    fn succeed(&self, line: &str) {
        assert_eq!(self.run(line).unwrap(), ExitCode::SUCCESS, "{line}");
    }

    fn assert_refused(&self, line: &str, expected: &str) {
        let before = self.files();
        let error = format!("{:#}", self.run(line).unwrap_err());
        assert!(error.contains(expected), "{line}: {error}");
        assert!(self.files() == before, "{line} changed files");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn pem(&self, name: &str) -> PemFile {
        PemFile::read(&self.path(name)).unwrap()
    }

    fn copy(&self, from: &str, to: &str) {
        fs::copy(self.path(from), self.path(to)).unwrap();
    }

    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let files = ["", "nodes", "clients"]
            .into_iter()
            .flat_map(|name| self.path(name).read_dir().unwrap());
        let paths = files.map(|file| file.unwrap().path());
        paths
            .filter_map(|path| Some((path.clone(), fs::read(path).ok()?)))
            .collect()
    }

    /// Runs a command, and returns the files that it has changed or added.
    fn changed_by(&self, line: &str) -> Vec<String> {
        let before = self.files();
        self.succeed(line);
        let changed = self
            .files()
            .into_iter()
            .filter(|(path, bytes)| before.get(path) != Some(bytes));
        changed
            .map(|(path, _)| path.strip_prefix(&self.folder).unwrap().display().to_string())
            .collect()
    }

    /// Whether a server that trusts `authority` admits a client with this certificate.
    fn admits(&self, authority: &str, certificate: &str) -> bool {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.pem(authority).certificates().unwrap());
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider)
            .with_crls(self.pem("revoked.pem").revocation_lists().unwrap())
            .allow_unknown_revocation_status()
            .enforce_revocation_expiration();
        let now = UnixTime::since_unix_epoch((self.now - OffsetDateTime::UNIX_EPOCH).unsigned_abs());
        let chain = self.pem(certificate).certificates().unwrap();
        verifier
            .build()
            .unwrap()
            .verify_client_cert(&chain[0], &[], now)
            .is_ok()
    }
}

#[test]
fn certificates_are_valid_only_in_their_own_role() {
    let certs = Fixture::new();
    for (file, as_client, as_node) in [
        ("clients/a.pem", true, false),
        ("nodes/n.pem", false, true),
        ("server.pem", false, false),
    ] {
        assert_eq!(certs.admits("ca.pem", file), as_client, "{file}");
        assert_eq!(certs.admits("nodes-ca.pem", file), as_node, "{file}");
    }
}

#[test]
fn create_only_adds() {
    let certs = Fixture::new();
    assert!(
        certs
            .changed_by("create --node n=N.example. --host [::1] --client a")
            .is_empty()
    );
    assert_eq!(
        certs.changed_by("add --client ca"),
        ["clients/ca.key", "clients/ca.pem"]
    );
    assert_eq!(certs.changed_by("create --host *.example"), ["server.pem"]);
    let hosts = certs
        .pem("server.pem")
        .certificate_fields()
        .unwrap()
        .remove(0)
        .hosts;
    for host in ["localhost", "::1", "10.0.0.1", "n.example", "*.example"] {
        assert!(hosts.contains(&host.to_owned()), "{hosts:?}");
    }
}

#[test]
fn keys_are_private_and_keep_a_chosen_mode() {
    let certs = Fixture::new();
    let mode = |name| certs.path(name).metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(
        [
            "ca.key",
            "nodes-ca.key",
            "server.key",
            "nodes/n.key",
            "clients/a.key"
        ]
        .map(mode),
        [0o600; 5]
    );
    assert_eq!(mode("ca.pem"), 0o644);
    fs::set_permissions(certs.path("server.key"), fs::Permissions::from_mode(0o640)).unwrap();
    assert_eq!(
        certs.changed_by("renew server --new-keys"),
        ["server.key", "server.pem"]
    );
    assert_eq!(mode("server.key"), 0o640);
}

#[test]
fn an_authority_is_never_replaced() {
    for missing in [
        &["ca.pem"][..],
        &["ca.key"],
        &["ca.pem", "ca.key"],
        &["nodes-ca.pem"],
    ] {
        let certs = Fixture::new();
        for file in missing {
            fs::remove_file(certs.path(file)).unwrap();
        }
        certs.assert_refused("create --node m --client c", missing[0]);
    }
    let certs = Fixture::new();
    certs.assert_refused("renew ca --new-keys", "would invalidate");
    certs.copy("nodes/n.pem", "clients/b.pem");
    certs.assert_refused("renew", "was signed by");
    certs.copy("ca.key", "nodes-ca.key");
    certs.assert_refused("create --node m", "does not belong");
    certs.copy("ca.pem", "nodes-ca.pem");
    certs.assert_refused("create --node m", "was not made");
}

#[test]
fn wrong_arguments_change_nothing() {
    let certs = Fixture::new();
    certs.succeed("create --client n");
    for (line, expected) in [
        ("create --client c ../ca", "not a valid name"),
        ("create --host mqtt.example:8883", "without scheme and port"),
        ("create --host 0.0.0.0", "nobody can connect"),
        ("create --node x,y", "by spaces"),
        ("create --days 0", "1..=36500"),
        ("renew a nobody", "was not found"),
        ("renew n", "nodes/n or clients/n"),
        ("revoke a server", "was not found"),
    ] {
        certs.assert_refused(line, expected);
    }
}

#[test]
fn client_names_are_read_from_a_file_as_people_save_it() {
    let certs = Fixture::new();
    let line = format!("create --clients-from {}", certs.path("names").display());
    fs::write(certs.path("names"), "c\n\nd e\n").unwrap();
    certs.assert_refused(&line, "names, line 3");
    fs::write(certs.path("names"), "\u{feff}# hall\r\n küche.1 \r\n\r\na").unwrap();
    assert_eq!(
        certs.changed_by(&line),
        ["clients/küche.1.key", "clients/küche.1.pem"]
    );
}

#[test]
fn client_names_are_read_from_a_table_of_users() {
    let certs = Fixture::new();
    let line = format!("create --clients-from {}", certs.path("names").display());
    for (text, name) in [
        ("name\n# hall\nc\n", "c"),
        ("Password;User Name;Groups\nx;d;staff\n", "d"),
        (r#"[{"name": "e"}]"#, "e"),
    ] {
        fs::write(certs.path("names"), text).unwrap();
        let (key, pem) = (format!("clients/{name}.key"), format!("clients/{name}.pem"));
        assert_eq!(certs.changed_by(&line), [key.as_str(), pem.as_str()]);
    }
    fs::write(certs.path("names"), "name,password\nf,x\ng h,y\n").unwrap();
    certs.assert_refused(&line, "names, line 3");
}

#[test]
fn renewal_takes_due_certificates_and_keeps_their_length() {
    let mut certs = Fixture::new();
    certs.succeed("create --client short --days 40");
    fs::remove_file(certs.path("clients/short.key")).unwrap();
    assert!(certs.changed_by("renew --within 30d").is_empty());
    certs.now += Duration::days(10);
    assert_eq!(
        certs.changed_by("renew --within 30d"),
        ["clients/short.earlier", "clients/short.pem"]
    );
    certs.now += Duration::days(40);
    assert!(certs.admits("ca.pem", "clients/short.pem"));
    certs.now += Duration::SECOND;
    assert!(!certs.admits("ca.pem", "clients/short.pem"));
    assert_eq!(certs.run("list").unwrap(), ExitCode::from(3));
}

#[test]
fn expired_authorities_are_renewed_with_their_keys() {
    let mut certs = Fixture::new();
    certs.now += Duration::days(8000);
    certs.assert_refused("create --client c", "flotilla certs renew ca");
    assert_eq!(
        certs.changed_by("renew ca nodes-ca"),
        ["ca.pem", "nodes-ca.pem", "revoked.pem"]
    );
    certs.succeed("renew");
    assert!(certs.admits("ca.pem", "clients/a.pem"));
    certs.succeed("list");
}

#[test]
fn revocation_covers_earlier_certificates_and_lasts() {
    let certs = Fixture::new();
    let versions = ["first", "second", "third"];
    for version in versions {
        certs.succeed("renew a");
        certs.copy("clients/a.pem", version);
    }
    assert_eq!(versions.map(|file| certs.admits("ca.pem", file)), [true; 3]);
    for line in ["revoke a", "revoke b", "renew ca"] {
        certs.succeed(line);
        assert_eq!(
            versions.map(|file| certs.admits("ca.pem", file)),
            [false; 3],
            "{line}"
        );
    }
    assert_eq!(
        certs.changed_by("create --client a"),
        ["clients/a.key", "clients/a.pem"]
    );
    assert!(certs.admits("ca.pem", "clients/a.pem"));
    fs::remove_file(certs.path("revoked.pem")).unwrap();
    certs.assert_refused("revoke a", "restore the revocation list");
}

#[test]
fn renewal_that_cannot_write_one_file_keeps_the_old_pair() {
    for file in ["server.key", "server.pem"] {
        let certs = Fixture::new();
        // The temporary name beside this one is too long, even for root.
        let target = certs.path(&"x".repeat(255));
        fs::rename(certs.path(file), &target).unwrap();
        std::os::unix::fs::symlink(target, certs.path(file)).unwrap();
        certs.assert_refused(
            "renew server --new-keys",
            &format!("writing {}", certs.path(file).display()),
        );
    }
}
