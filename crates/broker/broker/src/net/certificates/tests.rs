//! Tests of expiry warnings, and of the certificates that a reload accepts.

use std::time::Duration;

use config::{Listener, Protocol};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, date_time_ymd,
};
use tempfile::TempDir;

use super::*;

const DAY_S: i64 = 86_400;
/// The time of all tests, in days since 1970.
const TODAY: i64 = 20_000;
const NOW_S: i64 = TODAY * DAY_S;
/// Validity periods, in days from today.
const VALID: (i64, i64) = (-100, 300);
const EXPIRED: (i64, i64) = (-100, -1);

type Authority = CertifiedIssuer<'static, KeyPair>;

fn since_1970(days_from_today: i64) -> Duration {
    Duration::from_secs(((TODAY + days_from_today) * DAY_S).cast_unsigned())
}

fn parameters(name: &str, (from, until): (i64, i64)) -> CertificateParams {
    let mut parameters = CertificateParams::new([name.to_owned()]).unwrap();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.not_before = date_time_ymd(1970, 1, 1) + since_1970(from);
    parameters.not_after = date_time_ymd(1970, 1, 1) + since_1970(until);
    parameters
}

fn authority_parameters(name: &str, days: (i64, i64)) -> CertificateParams {
    let mut parameters = parameters(name, days);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters
}

fn authority(name: &str, days: (i64, i64), parent: Option<&Authority>) -> Authority {
    let (parameters, key) = (authority_parameters(name, days), KeyPair::generate().unwrap());
    match parent {
        Some(parent) => Authority::signed_by(parameters, key, parent).unwrap(),
        None => Authority::self_signed(parameters, key).unwrap(),
    }
}

fn revocation_list(issuer: &Authority, (from, until): (i64, i64)) -> String {
    let list = CertificateRevocationListParams {
        this_update: date_time_ymd(1970, 1, 1) + since_1970(from),
        next_update: date_time_ymd(1970, 1, 1) + since_1970(until),
        crl_number: 1_u64.into(),
        issuing_distribution_point: None,
        revoked_certs: Vec::new(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    list.signed_by(issuer).unwrap().pem().unwrap()
}

/// The files of a node that is known as `localhost`. All have the same key, and are valid at first.
struct Files {
    folder: TempDir,
    config: Config,
    root: Authority,
    key: KeyPair,
}

impl Files {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        let path = |name: &str| Some(folder.path().join(name));
        let mut config = Config {
            listeners: vec![Listener {
                name: "mqtts".to_owned(),
                protocol: Protocol::Tls,
                cert: path("server.pem"),
                client_ca: path("clients.pem"),
                client_crl: path("revoked.pem"),
                ..Listener::default()
            }],
            ..Config::default()
        };
        config.admin.cert = path("admin.pem");
        config.cluster.listen = "127.0.0.1:7883".parse().ok();
        config.cluster.advertise = Some("localhost:7883".to_owned());
        let tls = &mut config.cluster.tls;
        (tls.ca, tls.certificate, tls.key) = (path("ca.pem"), path("node.pem"), path("node.key"));
        let files = Self {
            folder,
            config,
            root: authority("root", VALID, None),
            key: KeyPair::generate().unwrap(),
        };
        let own = files.signed(parameters("localhost", VALID), &files.root);
        for name in ["server.pem", "admin.pem", "node.pem"] {
            files.write(name, &own);
        }
        files.write("ca.pem", &files.root.pem());
        files.write("clients.pem", &files.root.pem());
        files.write("revoked.pem", &revocation_list(&files.root, VALID));
        files.write("node.key", &files.key.serialize_pem());
        files
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.folder.path().join(name), text).unwrap();
    }

    fn signed(&self, parameters: CertificateParams, issuer: &Authority) -> String {
        parameters.signed_by(&self.key, issuer).unwrap().pem()
    }

    fn own(&self, days: (i64, i64)) -> String {
        self.signed(parameters("localhost", days), &self.root)
    }

    fn with_usage(&self, usage: ExtendedKeyUsagePurpose) -> String {
        let mut parameters = parameters("localhost", VALID);
        parameters.extended_key_usages = vec![usage];
        self.signed(parameters, &self.root)
    }

    /// A chain with an intermediate CA that has this validity.
    fn chain(&self, days: (i64, i64)) -> String {
        let middle = authority("middle", days, Some(&self.root));
        self.signed(parameters("localhost", VALID), &middle) + &middle.pem()
    }

    fn open(&self) -> Certificates {
        Certificates::open(&self.config).unwrap()
    }

    /// The status that a file causes with this content.
    fn status(&self, name: &str, text: &str) -> Status {
        self.write(name, text);
        let notices = Inventory::read(&self.config).notices(NOW_S);
        let notice = notices.iter().find(|notice| notice.text.contains(name));
        notice.map_or(Status::Valid, |notice| notice.status)
    }
}

#[test]
fn every_link_of_a_chain_is_watched() {
    let files = Files::new();
    for name in ["server.pem", "admin.pem", "node.pem"] {
        for (days, status) in [
            ((-100, 22), Status::Valid),
            ((-100, 20), Status::Expiring),
            ((0, 10), Status::Expiring),
            ((-3, 3), Status::Valid),
            ((-5, 1), Status::Expiring),
            (EXPIRED, Status::Unusable),
            ((1, 100), Status::Unusable),
        ] {
            assert_eq!(files.status(name, &files.own(days)), status, "{name} {days:?}");
            assert_eq!(
                files.status(name, &files.chain(days)),
                status,
                "CA in {name} {days:?}"
            );
        }
    }
}

#[test]
fn every_authority_is_watched_unless_it_was_renewed() {
    let files = Files::new();
    for name in ["clients.pem", "ca.pem"] {
        for days in [(-100, 20), EXPIRED] {
            let other = authority("other", days, None);
            let bundle = files.root.pem() + &other.pem();
            assert_eq!(files.status(name, &bundle), Status::Expiring);
            let renewed = authority_parameters("other", VALID).self_signed(other.key());
            assert_eq!(
                files.status(name, &(bundle + &renewed.unwrap().pem())),
                Status::Valid
            );
        }
    }
}

#[test]
fn the_latest_revocation_list_of_every_authority_is_watched() {
    let files = Files::new();
    // A successor with the same name has lists of its own.
    let other = authority("root", VALID, None);
    for (days, status) in [
        ((-19, 11), Status::Valid),
        ((-21, 9), Status::Expiring),
        (EXPIRED, Status::Unusable),
    ] {
        let lists = [(&files.root, VALID), (&other, days), (&other, (-200, -100))];
        let text = lists.map(|(issuer, days)| revocation_list(issuer, days)).concat();
        assert_eq!(files.status("revoked.pem", &text), status, "{days:?}");
    }
}

#[test]
fn a_reload_refuses_certificates_that_others_would_refuse() {
    let files = Files::new();
    let certificates = files.open();
    let own = || parameters("localhost", VALID);
    let (stranger, namesake) = (authority("stranger", VALID, None), authority("root", VALID, None));
    let middle = authority("middle", VALID, Some(&files.root));
    for (name, text, cause) in [
        ("node.pem", files.own(EXPIRED), "expired on"),
        ("node.pem", files.chain(EXPIRED), "\"CN=middle\" expired on"),
        (
            "node.pem",
            files.signed(parameters("other", VALID), &files.root),
            "connect to localhost",
        ),
        ("node.pem", files.signed(own(), &stranger), "not signed by a CA"),
        ("node.pem", files.signed(own(), &namesake), "not signed by a CA"),
        ("node.pem", files.signed(own(), &middle), "missing intermediate"),
        ("node.pem", files.with_usage(ServerAuth), "lacks `clientAuth`"),
        ("node.pem", files.with_usage(ClientAuth), "lacks `serverAuth`"),
        ("server.pem", files.own(EXPIRED), "expired on"),
        ("server.pem", files.with_usage(ClientAuth), "lacks `serverAuth`"),
        (
            "server.pem",
            files.own(VALID) + &namesake.pem(),
            "has another key",
        ),
        ("admin.pem", files.chain(EXPIRED), "expired on"),
    ] {
        files.write(name, &text);
        let problems = certificates.read_again(NOW_S).err().map(|error| error.problems);
        let is_named = |problems: &String| problems.contains(name) && problems.contains(cause);
        assert!(
            problems.as_ref().is_some_and(is_named),
            "{name}, {cause}: {problems:?}"
        );
        files.write(name, &files.chain(VALID));
        assert!(certificates.read_again(NOW_S).is_ok(), "{name}");
    }
    files.write("ca.pem", &stranger.pem());
    assert!(
        certificates.read_again(NOW_S).is_err(),
        "the node's own CA was removed"
    );
}

#[test]
fn an_early_certificate_is_accepted_when_it_becomes_valid() {
    let files = Files::new();
    let certificates = files.open();
    files.write("server.pem", &files.own((1, 100)));
    let retry_at_s = certificates.read_again(NOW_S).err().unwrap().retry_at_s;
    assert_eq!(retry_at_s, Some(NOW_S + DAY_S));
    assert!(certificates.read_again(NOW_S + DAY_S).is_ok());
}

#[test]
fn problems_of_the_files_in_use_block_neither_start_nor_reload() {
    let files = Files::new();
    files.write("server.pem", &files.own(EXPIRED));
    files.write("node.pem", &files.signed(parameters("other", VALID), &files.root));
    let certificates = files.open();
    assert_eq!(certificates.in_use().notices(NOW_S).len(), 2);
    files.write("revoked.pem", &revocation_list(&files.root, EXPIRED));
    certificates.apply(certificates.read_again(NOW_S).unwrap());
    assert_eq!(certificates.in_use().notices(NOW_S).len(), 3);
    files.write("node.pem", &files.own(EXPIRED));
    assert!(
        certificates.read_again(NOW_S).is_err(),
        "another problem than before"
    );
}

#[test]
fn hosts_that_a_listener_loses_are_named() {
    let files = Files::new();
    let before = Inventory::read(&files.config);
    assert!(Inventory::read(&files.config).lost_hosts(&before).is_empty());
    files.write(
        "server.pem",
        &files.signed(parameters("other", VALID), &files.root),
    );
    let after = Inventory::read(&files.config);
    let lost = after.lost_hosts(&before);
    assert_eq!((lost.len(), &lost[0].1), (1, &vec!["localhost".to_owned()]));
}
