//! Files as tools write them and people damage them. Each is read, or refused with the cause and
//! the command that fixes it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::crypto::CryptoProvider;
use tempfile::TempDir;
use x509_parser::asn1_rs::{Class, ToDer};

use super::*;
use crate::der::{SEQUENCE, elements, sequence, split};

/// A server certificate with the authority that signed it.
struct SignedCertificate {
    authority: String,
    certificate: String,
    key: KeyPair,
}

fn signed_certificate() -> SignedCertificate {
    let authority_key = KeyPair::generate().unwrap();
    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, "authority");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let root = authority.self_signed(&authority_key).unwrap();
    let issuer = Issuer::new(authority, authority_key);
    let key = KeyPair::generate().unwrap();
    let own = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    SignedCertificate {
        authority: root.pem(),
        certificate: own.signed_by(&key, &issuer).unwrap().pem(),
        key,
    }
}

fn provider() -> CryptoProvider {
    rustls::crypto::aws_lc_rs::default_provider()
}

fn file(folder: &TempDir, name: &str, bytes: impl AsRef<[u8]>) -> PemFile {
    let path = folder.path().join(name);
    std::fs::write(&path, bytes).unwrap();
    PemFile::read(&path).unwrap()
}

fn block(label: &str, body: &str) -> String {
    format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
}

#[test]
fn all_certificates_of_a_bundle_are_read_in_any_text_format() {
    let made = signed_certificate();
    let folder = TempDir::new().unwrap();
    let (one, other) = (made.authority.trim_end(), made.certificate.trim_end());
    let expected = file(&folder, "clean.pem", format!("{one}\n{other}\n"))
        .certificates()
        .unwrap();
    assert_eq!(expected.len(), 2);
    for (name, text) in [
        ("mark", format!("\u{feff}{one}\n{other}\n")),
        ("marks", format!("\u{feff}{one}\n\u{feff}{other}\n")),
        ("joined", format!("{one}{other}")),
        ("joined with a mark", format!("{one}\u{feff}{other}")),
        ("windows", format!("{one}\r\n{other}").replace('\n', "\r\n")),
        ("indented", format!("{one}\n{other}").replace('\n', " \n    ")),
        ("one line", format!("{one}\n{other}").replace('\n', " ")),
        ("written out", format!("{one}\n{other}\n").replace('\n', "\\n")),
        (
            "with words",
            format!("# anna's authority\n{one}\nsubject=CN = localhost\n\n{other}\n# end"),
        ),
        (
            "with a key",
            format!("{}{one}\n{other}", made.key.serialize_pem()),
        ),
    ] {
        assert_eq!(
            file(&folder, name, text).certificates().as_ref(),
            Ok(&expected),
            "{name}"
        );
    }
}

#[test]
fn damaged_blocks_are_refused_with_their_line() {
    let made = signed_certificate();
    let folder = TempDir::new().unwrap();
    let (one, other) = (made.authority.as_str(), made.certificate.as_str());
    let half = &one[..one.len() / 2];
    for (name, text, expected) in [
        ("cut", format!("{other}{half}"), "is incomplete"),
        (
            "cut in the middle",
            format!("{half}\n{other}"),
            "line 1: the `CERTIFICATE` that begins here is incomplete",
        ),
        (
            "dashes",
            format!("{other}{}", one.replace("-----BEGIN", "----BEGIN")),
            "five plain dashes",
        ),
        (
            "long dashes",
            format!("{other}{}", one.replace("-----", "——")),
            "five plain dashes",
        ),
        (
            "damaged",
            other.replace("MII", "MI*"),
            "line 1: the `CERTIFICATE` that begins here is damaged",
        ),
        (
            "trusted",
            format!("{other}{}", one.replace("CERTIFICATE", "TRUSTED CERTIFICATE")),
            "openssl x509 -in",
        ),
        (
            "key",
            made.key.serialize_pem(),
            "the file has no certificate, but `PRIVATE KEY`",
        ),
        (
            "request",
            block("CERTIFICATE REQUEST", "AAAA"),
            "but `CERTIFICATE REQUEST`",
        ),
        ("empty", " \n".to_owned(), "the file is empty"),
        (
            "words",
            "to be filled in".to_owned(),
            "the file has no certificate",
        ),
    ] {
        let error = file(&folder, name, text).certificates().unwrap_err().to_string();
        assert!(
            error.contains(expected) && error.contains(name),
            "{name}: {error}"
        );
    }
}

#[test]
fn other_formats_are_refused_with_the_command_that_converts_them() {
    let made = signed_certificate();
    let folder = TempDir::new().unwrap();
    let key = made.key.serialize_der();
    let body = STANDARD.encode(&key);
    let traditional = format!("Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\n{body}");
    let utf_16: Vec<u8> = made
        .key
        .serialize_pem()
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    for (name, bytes, expected) in [
        (
            "a.key",
            block("ENCRYPTED PRIVATE KEY", &body).into_bytes(),
            "encrypted, which is not supported: run `openssl pkey -in",
        ),
        (
            "b.key",
            block("RSA PRIVATE KEY", &traditional).into_bytes(),
            "encrypted, which is not supported: run `openssl pkey -in",
        ),
        (
            "c.key",
            key,
            "this is DER, not PEM: run `openssl pkey -inform DER -in",
        ),
        (
            "d.p12",
            vec![0x30, 0x82, 1, 0, 2, 1, 3, 0x30, 0x82],
            "this is PKCS #12, not PEM: run `openssl pkcs12 -nodes -nocerts -in",
        ),
        (
            "e.jks",
            vec![0xfe, 0xed, 0xfe, 0xed, 0, 0, 0, 2],
            "this is a Java key store",
        ),
        (
            "f.key",
            block("OPENSSH PRIVATE KEY", &body).into_bytes(),
            "TLS does not support keys of type `OPENSSH PRIVATE KEY`",
        ),
        (
            "g.key",
            made.certificate.clone().into_bytes(),
            "the file has no private key, but `CERTIFICATE`",
        ),
        ("h.key", utf_16, "line 1: this is not UTF-8"),
    ] {
        let error = file(&folder, name, bytes).private_key().unwrap_err().to_string();
        assert!(
            error.contains(expected) && error.contains(name),
            "{name}: {error}"
        );
        assert!(!error.contains(&body[..20]), "{error}");
    }
    let spaced = file(&folder, "my key", block("ENCRYPTED PRIVATE KEY", &body));
    let error = spaced.private_key().unwrap_err().to_string();
    assert!(error.contains("my key' -out '"), "{error}");
}

#[test]
fn the_first_certificate_must_belong_to_the_key() {
    let (made, stranger) = (signed_certificate(), signed_certificate());
    let folder = TempDir::new().unwrap();
    let key = file(&folder, "own.key", made.key.serialize_pem());
    let judged = |name: &str, text: String, key: &PemFile| {
        let chain = file(&folder, name, text);
        certified_key(&chain, key, &provider())
            .map(|own| own.cert.len())
            .map_err(|error| error.to_string())
    };
    let (own, authority) = (&made.certificate, &made.authority);
    assert_eq!(judged("chain.pem", format!("{own}{authority}"), &key), Ok(2));
    let error = judged("swapped.pem", format!("{authority}{own}"), &key).unwrap_err();
    assert!(
        error.contains("swapped.pem: the certificates are in the wrong order"),
        "{error}"
    );
    assert!(error.contains("number 2 of 2"), "{error}");
    let other = file(&folder, "other.key", stranger.key.serialize_pem());
    let error = judged("chain.pem", own.clone(), &other).unwrap_err();
    assert!(
        error.contains("other.key: the key does not belong to ") && error.contains("-pubout"),
        "{error}"
    );
}

#[test]
fn the_first_unsigned_certificate_of_a_chain_is_found() {
    let (made, stranger) = (signed_certificate(), signed_certificate());
    let folder = TempDir::new().unwrap();
    let (own, authority, other) = (&made.certificate, &made.authority, &stranger.certificate);
    for (text, expected) in [
        (own.clone(), None),
        (format!("{own}{authority}"), None),
        (format!("{own}{other}"), Some(1)),
        (format!("{own}{authority}{other}"), Some(2)),
    ] {
        let chain = file(&folder, "chain.pem", text).certificates().unwrap();
        assert_eq!(first_unsigned(&chain), expected);
    }
}

#[test]
fn version_1_certificates_are_recognized_and_accepted_with_their_key() {
    let made = signed_certificate();
    let folder = TempDir::new().unwrap();
    let chain = file(&folder, "3.pem", &made.certificate);
    let der = chain.certificates().unwrap().remove(0);
    assert!(!is_version_1(&der));
    // Version 1 certificates have neither a version field nor extensions. The signature is not
    // checked here.
    let (fields, signature) = split(SEQUENCE, split(SEQUENCE, &der).unwrap().0).unwrap();
    let mut kept = elements(fields).unwrap();
    kept.retain(|field| field.class() == Class::Universal);
    let kept: Vec<u8> = kept
        .iter()
        .flat_map(|field| field.to_der_vec().unwrap())
        .collect();
    let old = sequence(&[&sequence(&[&kept]).unwrap(), signature]).unwrap();
    assert!(is_version_1(&old));
    let chain = file(&folder, "1.pem", block("CERTIFICATE", &STANDARD.encode(&old)));
    let key = file(&folder, "1.key", made.key.serialize_pem());
    assert!(certified_key(&chain, &key, &provider()).is_ok());
}

#[test]
fn malformed_certificates_are_not_rewritten() {
    let is_rewritten = |der: &[u8]| rewritten::Rewritten::parse(der).is_some();
    assert!(is_rewritten(b"\x30\x05\x30\x03\x02\x01\x07"));
    for (der, defect) in [
        (&b"\x30\x05\x30\x03\x02\x01"[..], "cut off"),
        (b"\x30\x05\x30\x03\x02\x01\x07\0", "a byte after the end"),
        (b"\x30\x81\x05\x30\x03\x02\x01\x07", "a needlessly long length"),
        (b"\x30\x80\x30\x03\x02\x01\x07\0\0", "no length"),
        (b"\x30\x05\xb0\x03\x02\x01\x07", "another class"),
        (
            b"\x30\x0a\x30\x88\xff\xff\xff\xff\xff\xff\xff\xff",
            "the largest length",
        ),
    ] {
        assert!(!is_rewritten(der), "{defect}");
    }
}
