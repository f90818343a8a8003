//! Files of CAs and revocation lists as they grow over years.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CrlDistributionPoint,
    CrlIssuingDistributionPoint, CrlScope, DnType, DnValue, IsCa, Issuer, KeyIdMethod, KeyPair,
    RevocationReason, RevokedCertParams, date_time_ymd,
};

use super::*;

/// A serial number as CAs draw it at random.
const RANDOM: u64 = 0x5d1c_93a7_0be4_62f8;
const EXPIRED: i32 = 2021;
const CURRENT: i32 = 2100;

struct Authority {
    certificate: rcgen::Certificate,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new(name: impl Into<DnValue>, key: KeyPair, parent: Option<(&Self, u64)>) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.serial_number = Some(parent.map_or(1, |(_, serial)| serial).into());
        let certificate = match parent {
            Some((parent, _)) => params.signed_by(&key, &parent.issuer),
            None => params.self_signed(&key),
        };
        Self {
            certificate: certificate.unwrap(),
            issuer: Issuer::new(params, key),
        }
    }

    fn root(name: &str) -> Self {
        Self::new(name, KeyPair::generate().unwrap(), None)
    }

    fn intermediate(&self, name: &str, serial: u64) -> Self {
        Self::new(name, KeyPair::generate().unwrap(), Some((self, serial)))
    }

    fn key(&self) -> KeyPair {
        KeyPair::from_pem(&self.issuer.key().serialize_pem()).unwrap()
    }

    /// The certificate of a client, followed by those of `chain`.
    fn client(&self, serial: u64, chain: &[&Self]) -> Vec<CertificateDer<'static>> {
        let mut params = CertificateParams::default();
        params.serial_number = Some(serial.into());
        params.crl_distribution_points = vec![point("one")];
        let own = params
            .signed_by(&KeyPair::generate().unwrap(), &self.issuer)
            .unwrap();
        let chain = chain.iter().map(|authority| &authority.certificate);
        iter::once(&own)
            .chain(chain)
            .map(|one| one.der().clone())
            .collect()
    }

    fn list(&self, number: u64, until: i32, revoked: &[u64]) -> String {
        self.changed_list(number, until, revoked, |_| {})
    }

    fn changed_list(
        &self,
        number: u64,
        until: i32,
        revoked: &[u64],
        change: impl FnOnce(&mut CertificateRevocationListParams),
    ) -> String {
        let revoked = revoked.iter().map(|serial| RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let mut params = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(until, 1, 1),
            crl_number: number.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        change(&mut params);
        params.signed_by(&self.issuer).unwrap().pem().unwrap()
    }
}

fn point(name: &str) -> CrlDistributionPoint {
    let uris = vec![format!("http://ca.example/{name}.crl")];
    CrlDistributionPoint { uris }
}

fn read(authorities: &[&Authority], lists: &[&String]) -> Result<Trust, PemError> {
    let files = tempfile::tempdir().unwrap();
    let (ca, crl) = (files.path().join("ca.pem"), files.path().join("crl.pem"));
    let certificates = authorities.iter().map(|authority| authority.certificate.pem());
    std::fs::write(&ca, certificates.collect::<String>()).unwrap();
    std::fs::write(&crl, lists.iter().map(|list| list.as_str()).collect::<String>()).unwrap();
    Trust::read(&ca, (!lists.is_empty()).then_some(&crl), false, false)
}

/// The verdicts on these clients, which must not depend on the order in the files.
fn verdicts(
    authorities: &[&Authority],
    lists: &[&String],
    clients: &[Vec<CertificateDer<'static>>],
) -> String {
    let (mut authorities, mut lists, mut seen) = (authorities.to_vec(), lists.to_vec(), Vec::new());
    for _ in 0..2 {
        for _ in 0..lists.len() {
            let trust = read(&authorities, &lists).unwrap();
            let verdicts = clients
                .iter()
                .map(|client| match trust.verify(client.clone(), UnixTime::now()) {
                    Ok(_) => "ok",
                    Err(Error::CertRevoked) => "revoked",
                    Err(Error::CrlExpired { .. }) => "expired",
                    Err(Error::UnknownRevocationStatus) => "unknown",
                    Err(other) => panic!("{other}"),
                });
            seen.push(verdicts.collect::<Vec<_>>().join(" "));
            lists.rotate_left(1);
        }
        authorities.reverse();
        lists.reverse();
    }
    assert!(seen.iter().all(|one| *one == seen[0]), "{seen:?}");
    seen.remove(0)
}

/// A list with one changed character in its signature.
fn with_wrong_signature(list: &str) -> String {
    let mut bytes = list.as_bytes().to_vec();
    let before_end = list.find("-----END").unwrap() - 12;
    let byte = bytes[..before_end]
        .iter_mut()
        .rfind(|byte| byte.is_ascii_alphabetic());
    *byte.unwrap() ^= 0x20;
    String::from_utf8(bytes).unwrap()
}

#[test]
fn all_lists_of_an_authority_revoke_and_one_must_be_current() {
    let ca = Authority::root("ca");
    let clients = [1, 2, 3, 0x80].map(|serial| ca.client(serial, &[]));
    let (first, second, third) = (
        ca.list(1, EXPIRED, &[2]),
        ca.list(2, CURRENT, &[3]),
        ca.list(3, CURRENT, &[0x80]),
    );
    assert_eq!(
        verdicts(&[&ca], &[&first, &second, &third], &clients),
        "ok revoked revoked revoked"
    );
    assert_eq!(
        verdicts(&[&ca], &[&first], &clients),
        "expired revoked expired expired"
    );
}

#[test]
fn only_a_hold_ends_with_a_later_list() {
    let ca = Authority::root("ca");
    let hold = |number| {
        ca.changed_list(number, CURRENT, &[2, 3], |list| {
            list.revoked_certs[0].reason_code = Some(RevocationReason::CertificateHold);
            list.revoked_certs[1].reason_code = Some(RevocationReason::KeyCompromise);
        })
    };
    let (clients, empty) = (
        [2, 3].map(|serial| ca.client(serial, &[])),
        ca.list(2, CURRENT, &[]),
    );
    assert_eq!(verdicts(&[&ca], &[&hold(1), &empty], &clients), "ok revoked");
    assert_eq!(verdicts(&[&ca], &[&hold(3), &empty], &clients), "revoked revoked");
    let foreign = Authority::root("ca").list(2, CURRENT, &[]);
    assert_eq!(
        verdicts(&[&ca], &[&hold(1), &foreign], &clients),
        "revoked revoked"
    );
}

#[test]
fn an_authority_with_a_new_key_has_lists_of_its_own() {
    let (old, new) = (Authority::root("ca"), Authority::root("ca"));
    let (of_old, of_new) = (old.list(9, CURRENT, &[2]), new.list(1, CURRENT, &[3, RANDOM]));
    let clients = [(&old, 2), (&old, 3), (&old, RANDOM), (&new, 2), (&new, 3)];
    let clients = clients.map(|(ca, serial)| ca.client(serial, &[]));
    let both = [&old, &new];
    assert_eq!(
        verdicts(&both, &[&of_old, &of_new], &clients),
        "revoked ok revoked ok revoked"
    );
    assert_eq!(
        verdicts(&both, &[&of_new], &clients),
        "unknown unknown revoked ok revoked"
    );
    assert_eq!(
        verdicts(&[&new], &[&of_old, &of_new], &clients[3..]),
        "ok revoked"
    );
    assert_eq!(read(&both, &[&of_new]).unwrap().without_list, ["CN=ca"]);
    assert_eq!(read(&both, &[&of_old, &of_new]).unwrap().without_list, [""; 0]);
}

#[test]
fn an_authority_with_a_new_certificate_keeps_its_lists() {
    let old = Authority::root("ca");
    let new = Authority::new(
        DnValue::PrintableString("ca".try_into().unwrap()),
        old.key(),
        None,
    );
    let lists = [&old.list(1, EXPIRED, &[2]), &new.list(2, CURRENT, &[3])];
    let clients = [
        old.client(3, &[]),
        old.client(4, &[]),
        new.client(2, &[]),
        new.client(5, &[]),
    ];
    assert_eq!(verdicts(&[&old, &new], &lists, &clients), "revoked ok revoked ok");
}

#[test]
fn a_revoked_intermediate_admits_nobody_wherever_its_certificate_is() {
    let root = Authority::root("root");
    let (bad, good) = (root.intermediate("bad", 2), root.intermediate("good", 3));
    let below = bad.intermediate("below", 7);
    let own = [&bad, &good, &below].map(|ca| ca.list(1, CURRENT, &[]));
    let lists = [&root.list(1, CURRENT, &[2]), &own[0], &own[1], &own[2]];
    let with_chain = [
        bad.client(5, &[&bad]),
        below.client(5, &[&below, &bad]),
        good.client(2, &[&good]),
    ];
    let without = [&bad, &below, &good].map(|ca| ca.client(2, &[]));
    assert_eq!(verdicts(&[&root], &lists, &with_chain), "revoked revoked ok");
    for authorities in [&[&root, &bad, &good, &below][..], &[&bad, &good, &below]] {
        assert_eq!(verdicts(authorities, &lists, &with_chain), "revoked revoked ok");
        assert_eq!(verdicts(authorities, &lists, &without), "revoked revoked ok");
    }
}

#[test]
fn each_issuer_up_to_a_trusted_certificate_needs_a_list() {
    let root = Authority::root("root");
    let ca = root.intermediate("ca", 2);
    let (of_root, of_ca) = (root.list(1, CURRENT, &[]), ca.list(1, CURRENT, &[]));
    let client = [ca.client(5, &[&ca])];
    assert_eq!(verdicts(&[&root], &[&of_root], &client), "unknown");
    assert_eq!(verdicts(&[&root], &[&of_ca], &client), "unknown");
    assert_eq!(verdicts(&[&root, &ca], &[&of_ca], &client), "ok");
    assert_eq!(read(&[&root, &ca], &[&of_ca]).unwrap().without_list, [""; 0]);
}

#[test]
fn a_superseded_certificate_of_an_intermediate_does_not_lock_out_its_clients() {
    let root = Authority::root("root");
    let old = root.intermediate("ca", 2);
    let new = Authority::new("ca", old.key(), Some((&root, 3)));
    let lists = [&root.list(1, CURRENT, &[2]), &old.list(1, CURRENT, &[])];
    let clients = [old.client(5, &[&old]), old.client(5, &[&old, &new])];
    assert_eq!(verdicts(&[&root], &lists, &clients), "revoked ok");
    assert_eq!(verdicts(&[&root, &old, &new], &lists, &clients), "ok ok");
}

#[test]
fn revoking_the_serial_number_of_the_root_affects_only_that_client() {
    let ca = Authority::root("ca");
    let clients = [1, 2].map(|serial| ca.client(serial, &[]));
    assert_eq!(
        verdicts(&[&ca], &[&ca.list(1, CURRENT, &[1])], &clients),
        "revoked ok"
    );
}

#[test]
fn a_partial_list_vouches_only_for_its_part() {
    let ca = Authority::root("ca");
    let part = |name, scope, revoked: &[u64]| {
        ca.changed_list(1, CURRENT, revoked, |list| {
            let distribution_point = point(name);
            list.issuing_distribution_point = Some(CrlIssuingDistributionPoint {
                distribution_point,
                scope,
            });
        })
    };
    let clients = [2, 3].map(|serial| ca.client(serial, &[]));
    let own = part("one", Some(CrlScope::UserCertsOnly), &[]);
    let (other, of_cas) = (
        part("two", None, &[3]),
        part("one", Some(CrlScope::CaCertsOnly), &[]),
    );
    assert_eq!(verdicts(&[&ca], &[&other, &of_cas], &clients), "unknown revoked");
    assert_eq!(verdicts(&[&ca], &[&other, &own], &clients), "ok revoked");
}

#[test]
fn a_list_with_a_wrong_signature_revokes_but_admits_nobody() {
    let ca = Authority::root("ca");
    let damaged = with_wrong_signature(&ca.list(2, CURRENT, &[RANDOM]));
    let clients = [2, RANDOM].map(|serial| ca.client(serial, &[]));
    assert_eq!(verdicts(&[&ca], &[&damaged], &clients), "unknown revoked");
    assert_eq!(
        verdicts(&[&ca], &[&damaged, &ca.list(1, CURRENT, &[])], &clients),
        "ok revoked"
    );
}

#[test]
fn an_unreadable_list_is_an_error() {
    let ca = Authority::root("ca");
    let broken = "-----BEGIN X509 CRL-----\nMAMCAQE=\n-----END X509 CRL-----\n".to_owned();
    let error = read(&[&ca], &[&ca.list(1, CURRENT, &[]), &broken])
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("crl.pem: revocation list 2 of 2 is damaged"),
        "{error}"
    );
}

#[test]
fn an_open_connection_ends_only_by_revocation() {
    let (root, other) = (Authority::root("root"), Authority::root("root"));
    let ca = root.intermediate("ca", 2);
    let chain = read(&[&root], &[])
        .unwrap()
        .verify(ca.client(5, &[&ca]), UnixTime::now())
        .unwrap();
    let after =
        |authorities: &[&Authority], lists: &[&String]| read(authorities, lists).unwrap().is_revoked(&chain);
    assert!(!after(&[&other, &root], &[]));
    assert!(!after(&[&ca], &[]), "another path");
    assert!(
        !after(&[&root], &[&root.list(1, EXPIRED, &[5])]),
        "expired and missing lists"
    );
    assert!(!after(&[&other], &[]), "a removed CA");
    for list in [ca.list(1, CURRENT, &[5]), root.list(1, EXPIRED, &[2])] {
        assert!(after(&[&root], &[&list]) && after(&[&root, &ca], &[&list]));
    }
}
