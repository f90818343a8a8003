//! Valid and invalid tokens, and the example in RFC 7515.

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA256, RsaKeyPair,
};
use serde_json::json;
use x509_parser::asn1_rs::{Any, FromDer, Header, ToDer};

use super::*;
use crate::base64::{encode, encode_url};

const INTEGER: u8 = 0x02;
const SEQUENCE: u8 = 0x30;
const NOW: u64 = 1_800_000_000;
const SECRET: &[u8] = b"0123456789abcdef0123456789abcdef";

fn policy() -> TokenPolicy {
    TokenPolicy {
        algorithms: vec![
            Algorithm::Hs256,
            Algorithm::Rs256,
            Algorithm::Es256,
            Algorithm::EdDsa,
        ],
        leeway_seconds: 30,
        issuer: None,
        audience: None,
        user_claim: "sub".to_owned(),
        groups_claim: "groups".to_owned(),
    }
}

fn secret_keys() -> KeySet {
    let mut keys = KeySet::default();
    keys.add_any(SECRET).unwrap();
    keys
}

fn token(header: &Value, claims: &Value, sign: impl FnOnce(&[u8]) -> Vec<u8>) -> String {
    let signed = format!(
        "{}.{}",
        encode_url(header.to_string().as_bytes()),
        encode_url(claims.to_string().as_bytes())
    );
    let signature = sign(signed.as_bytes());
    format!("{signed}.{}", encode_url(&signature))
}

fn hmac_sign(secret: &[u8]) -> impl FnOnce(&[u8]) -> Vec<u8> {
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, secret);
    move |message| aws_lc_rs::hmac::sign(&key, message).as_ref().to_vec()
}

fn hs256(claims: &Value) -> String {
    token(&json!({"alg": "HS256"}), claims, hmac_sign(SECRET))
}

fn check(claims: &Value) -> Result<ValidToken, TokenError> {
    verify(&hs256(claims), &policy(), &secret_keys(), NOW)
}

fn pem(der: &[u8]) -> String {
    format!(
        "-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n",
        encode(der)
    )
}

#[test]
fn claims_give_user_groups_and_expiry() {
    let claims = json!({
        "sub": "anna", "exp": NOW + 60, "nbf": NOW - 5, "groups": ["ops", "dev"], "site": 7, "admin": true,
        "nested": {"a": 1}, "roles": ["x", null, 2],
    });
    let accepted = check(&claims).unwrap();
    assert_eq!(accepted.user, "anna");
    assert_eq!(accepted.groups, ["ops", "dev"]);
    assert_eq!(accepted.expires_at, NOW + 90);
    assert_eq!(accepted.claims["site"], ["7"]);
    assert_eq!(accepted.claims["admin"], ["true"]);
    assert_eq!(accepted.claims["roles"], ["x", "2"]);
    assert!(accepted.claims["nested"].is_empty());
    let words = json!({"sub": "anna", "exp": NOW + 60, "groups": "ops dev"});
    assert_eq!(check(&words).unwrap().groups, ["ops", "dev"]);
}

#[test]
fn nested_claims_lists_and_scopes_become_values() {
    let claims = json!({
        "exp": NOW + 60, "scope": "openid mqtt:read", "scp": "one", "name": "Anna Berg", "": "reserved",
        "realm_access": {"roles": ["north", "viewer"]},
        "https://id.example/app": {"user": {"id": "anna"}},
        "grants": [{"site": 1, "verbs": ["read"]}, {"site": 2}, ["inner"]],
        "acl": {"pub": ["a"]},
    });
    let policy = TokenPolicy {
        user_claim: "https://id.example/app.user.id".to_owned(),
        groups_claim: "realm_access.roles".to_owned(),
        ..policy()
    };
    let accepted = verify(&hs256(&claims), &policy, &secret_keys(), NOW).unwrap();
    assert_eq!(accepted.user, "anna");
    assert_eq!(accepted.groups, ["north", "viewer"]);
    assert_eq!(accepted.acl, Some(json!({"pub": ["a"]})));
    for (path, values) in [
        ("realm_access.roles", &["north", "viewer"][..]),
        ("scope", &["openid mqtt:read", "openid", "mqtt:read"]),
        ("scp", &["one"]),
        ("name", &["Anna Berg"]),
        ("grants.site", &["1", "2"]),
        ("grants.verbs", &["read"]),
        ("grants", &["inner"]),
    ] {
        assert_eq!(accepted.claims[path], values, "{path}");
    }
    assert!(!accepted.claims.contains_key(""));
}

#[test]
fn an_acl_of_plain_words_is_an_ordinary_claim() {
    let accepted = |acl: &Value| {
        let token = hs256(&json!({"sub": "a", "exp": NOW + 9, "acl": acl}));
        verify(&token, &policy(), &secret_keys(), NOW).unwrap()
    };
    for (acl, first) in [
        (json!("admin"), "admin"),
        (json!(["mqtt:read", "web"]), "mqtt:read"),
        (json!(7), "7"),
    ] {
        let token = accepted(&acl);
        assert_eq!((token.acl, &*token.claims["acl"][0]), (None, first));
    }
    for acl in [
        json!([]),
        json!(["a", "t/#"]),
        json!(r#"{"pub":["t"]}"#),
        json!({"paths": {}}),
    ] {
        assert_eq!(accepted(&acl).acl, Some(acl));
    }
}

#[test]
fn claims_that_grow_too_much_are_refused() {
    let members: Map<String, Value> = (0..200).map(|number| (number.to_string(), json!(1))).collect();
    let claims = json!({"sub": "a", "exp": NOW + 9, "n".repeat(1000): members});
    assert_eq!(check(&claims), Err(TokenError::TooLarge));
}

/// Whether a key set accepts a token, if this key follows keys that cannot verify it.
fn is_accepted_by(key: &Value, token: &str) -> bool {
    let other = Ed25519KeyPair::generate().unwrap();
    let set = json!({"keys": [
        {"kty": "RSA", "kid": "k", "use": "enc", "alg": "RSA-OAEP", "n": "AQAB", "e": "AQAB"},
        {"kty": "AKP", "kid": "k", "alg": "ML-DSA-44", "pub": "AAAA"},
        {"kty": "EC", "kid": "k", "crv": "P-256", "x": "damaged!", "y": 7},
        {"kty": "OKP", "kid": "k", "crv": "Ed25519", "x": encode_url(other.public_key().as_ref())},
        null,
        key,
    ], "issuer": "https://id.example"});
    let mut keys = KeySet::default();
    keys.add_jwks(&set.to_string()).unwrap();
    verify(token, &policy(), &keys, NOW).is_ok()
}

/// An element of DER. Its content is the concatenation of the parts.
fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let empty = [tag, 0];
    let (_, header) = Header::from_der(&empty).unwrap();
    Any::new(header, &parts.concat()).to_der_vec().unwrap()
}

/// A certificate with this public key. Its signature is not valid.
fn certificate(public_key: &[u8]) -> Vec<u8> {
    named_certificate(public_key, &[], &[])
}

fn named_certificate(public_key: &[u8], issuer: &[u8], subject: &[u8]) -> Vec<u8> {
    let algorithm = element(SEQUENCE, &[&[6, 3, 0x2B, 0x65, 0x70]]);
    let [issuer, subject] = [issuer, subject].map(|name| element(SEQUENCE, &[name]));
    let time = element(0x17, &[b"200101000000Z"]);
    let (serial, validity) = (element(INTEGER, &[&[1]]), element(SEQUENCE, &[&time, &time]));
    let body = element(
        SEQUENCE,
        &[&serial, &algorithm, &issuer, &validity, &subject, public_key],
    );
    element(SEQUENCE, &[&body, &algorithm, &[3, 2, 0, 0]])
}

#[test]
fn rsa_keys_are_read_as_providers_publish_them() {
    let rsa = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let header = json!({"alg": "RS256", "kid": "k", "x5t": "k", "typ": "at+jwt"});
    let token = token(&header, &json!({"sub": "a", "exp": NOW + 9}), |message| {
        let mut signature = vec![0; rsa.public_modulus_len()];
        rsa.sign(&RSA_PKCS1_SHA256, &SystemRandom::new(), message, &mut signature)
            .unwrap();
        signature
    });
    let n = &rsa.public_key().as_ref()[9..265];
    let der = AsDer::<aws_lc_rs::encoding::PublicKeyX509Der>::as_der(rsa.public_key()).unwrap();
    let x5c = json!([encode(&certificate(der.as_ref()))]);
    for (changes, is_accepted) in [
        (json!({}), true),
        (
            json!({"use": "sig", "alg": "RS256", "x5c": x5c, "x5t": "k", "x5t#S256": "k"}),
            true,
        ),
        (json!({"use": null, "alg": "", "x5c": [], "key_ops": []}), true),
        (json!({"key_ops": ["verify"], "kid": ""}), true),
        (json!({"n": encode(n)}), true),
        (json!({"n": encode_url(n) + "=="}), true),
        (
            json!({"n": encode_url(&[&[0], n].concat()), "e": "AAEAAQ=="}),
            true,
        ),
        (json!({"n": null, "e": null, "x5c": x5c}), true),
        (json!({"n": null, "e": null, "x5c": x5c, "use": "enc"}), false),
        (json!({"use": "enc"}), false),
        (json!({"key_ops": ["wrapKey"]}), false),
        (json!({"alg": "RSA-OAEP"}), false),
        (json!({"kid": "other"}), false),
    ] {
        let mut key = json!({"kty": "RSA", "kid": "k", "n": encode_url(n), "e": "AQAB"});
        key.as_object_mut()
            .unwrap()
            .extend(changes.as_object().unwrap().clone());
        assert_eq!(is_accepted_by(&key, &token), is_accepted, "{changes}");
    }
}

#[test]
fn coordinates_may_lack_or_add_leading_zeros() {
    let pairs = std::iter::repeat_with(|| EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap());
    let pair = pairs
        .take(100_000)
        .find(|pair| pair.public_key().as_ref()[1] == 0)
        .unwrap();
    let point = pair.public_key().as_ref();
    let (x, y) = (
        encode_url(&point[2..33]),
        encode_url(&[&[0], &point[33..]].concat()),
    );
    let token = token(
        &json!({"alg": "ES256", "kid": "k"}),
        &json!({"sub": "a", "exp": NOW + 9}),
        |message| {
            pair.sign(&SystemRandom::new(), message)
                .unwrap()
                .as_ref()
                .to_vec()
        },
    );
    assert!(is_accepted_by(
        &json!({"kty": "EC", "crv": "P-256", "kid": "k", "x": x, "y": y}),
        &token
    ));
}

#[test]
fn all_keys_with_the_same_id_are_tried() {
    let pair = Ed25519KeyPair::generate().unwrap();
    let token = token(
        &json!({"alg": "EdDSA", "kid": "k"}),
        &json!({"sub": "a", "exp": NOW + 9}),
        |message| pair.sign(message).as_ref().to_vec(),
    );
    let x = encode_url(pair.public_key().as_ref());
    let key = json!({"kty": "OKP", "crv": "Ed25519", "alg": "Ed25519", "kid": "k", "x": x});
    assert!(is_accepted_by(&key, &token));
}

#[test]
fn times_are_checked_with_leeway() {
    for (claims, expected) in [
        (json!({"sub": "a", "exp": NOW - 29}), None),
        (json!({"sub": "a", "exp": NOW - 30}), Some(TokenError::Expired)),
        (json!({"sub": "a", "exp": NOW as f64 + 0.5}), None),
        (json!({"sub": "a", "exp": -1}), Some(TokenError::Expired)),
        (json!({"sub": "a", "exp": 1e300}), None),
        (json!({"sub": "a", "exp": NOW + 9, "nbf": NOW + 30}), None),
        (
            json!({"sub": "a", "exp": NOW + 9, "nbf": NOW + 31}),
            Some(TokenError::NotYet),
        ),
        (
            json!({"sub": "a", "exp": NOW + 9, "nbf": "soon"}),
            Some(TokenError::Times),
        ),
        (json!({"sub": "a", "exp": "later"}), Some(TokenError::Times)),
        (json!({"sub": "a"}), Some(TokenError::Times)),
        (json!({"sub": "", "exp": NOW + 9}), Some(TokenError::User)),
        (json!({"sub": 7, "exp": NOW + 9}), None),
        (json!({"sub": 7.5, "exp": NOW + 9}), Some(TokenError::User)),
        (json!({"sub": 1e20, "exp": NOW + 9}), Some(TokenError::User)),
        (json!({"exp": NOW + 9}), Some(TokenError::User)),
    ] {
        assert_eq!(check(&claims).err(), expected, "{claims}");
    }
}

#[test]
fn issuer_and_audience_are_checked_if_configured() {
    let policy = TokenPolicy {
        issuer: Some("https://id.example".to_owned()),
        audience: Some("mqtt".to_owned()),
        ..policy()
    };
    for (issuer, audience, expected) in [
        (json!("https://id.example"), json!("mqtt"), None),
        (json!("https://id.example"), json!(["web", "mqtt"]), None),
        (
            json!("https://id.example"),
            json!("web"),
            Some(TokenError::Audience),
        ),
        (
            json!("https://evil.example"),
            json!("mqtt"),
            Some(TokenError::Issuer),
        ),
        (json!(null), json!("mqtt"), Some(TokenError::Issuer)),
    ] {
        let claims = json!({"sub": "a", "exp": NOW + 9, "iss": issuer, "aud": audience});
        let result = verify(&hs256(&claims), &policy, &secret_keys(), NOW);
        assert_eq!(result.err(), expected, "{claims}");
    }
}

#[test]
fn a_token_with_an_audience_needs_a_policy_that_accepts_it() {
    for (aud, accepting) in [
        (None, &[None, Some("*")][..]),
        (Some(json!(null)), &[None, Some("*")]),
        (Some(json!("mqtt")), &[Some("mqtt"), Some("*")]),
        (Some(json!("canteen")), &[Some("*")]),
        (Some(json!(["canteen"])), &[Some("*")]),
        (Some(json!("*")), &[Some("*")]),
        (Some(json!([])), &[Some("*")]),
        (Some(json!({"name": "mqtt"})), &[Some("*")]),
    ] {
        let mut claims = json!({"sub": "a", "exp": NOW + 9});
        if let Some(aud) = aud {
            claims["aud"] = aud;
        }
        for audience in [None, Some("mqtt"), Some("*")] {
            let policy = TokenPolicy {
                audience: audience.map(str::to_owned),
                ..policy()
            };
            let result = verify(&hs256(&claims), &policy, &secret_keys(), NOW);
            let expected = (!accepting.contains(&audience)).then_some(TokenError::Audience);
            assert_eq!(result.err(), expected, "{claims} for {audience:?}");
        }
    }
}

#[test]
fn the_token_does_not_choose_its_algorithm() {
    let claims = json!({"sub": "a", "exp": NOW + 9});
    let no_sign = |_: &[u8]| Vec::new();
    for header in [
        json!({"alg": "none"}),
        json!({"alg": "None"}),
        json!({"alg": "HS512"}),
        json!({"alg": null}),
        json!({}),
        json!({"alg": "HS256", "crit": ["exp"]}),
    ] {
        let made = token(&header, &claims, no_sign);
        let result = verify(&made, &policy(), &secret_keys(), NOW);
        assert_eq!(result, Err(TokenError::Algorithm), "{header}");
    }
    let only_es256 = TokenPolicy {
        algorithms: vec![Algorithm::Es256],
        ..policy()
    };
    let result = verify(&hs256(&claims), &only_es256, &secret_keys(), NOW);
    assert_eq!(result, Err(TokenError::Algorithm));
}

#[test]
fn public_keys_are_never_used_as_secrets() {
    let pair = Ed25519KeyPair::generate().unwrap();
    let der = pair.public_key().as_der().unwrap();
    let text = pem(der.as_ref());
    let mut keys = KeySet::default();
    keys.add_any(text.as_bytes()).unwrap();
    let claims = json!({"sub": "a", "exp": NOW + 9});
    for secret in [text.as_bytes(), der.as_ref(), pair.public_key().as_ref()] {
        let forged = token(&json!({"alg": "HS256"}), &claims, hmac_sign(secret));
        assert_eq!(verify(&forged, &policy(), &keys, NOW), Err(TokenError::NoKey));
    }
    // Other public formats: a key set without `keys`, text with a byte-order mark, SSH keys and
    // DER.
    let set = r#"[{"kty":"EC","crv":"P-256","kid":"1","x":"f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU"}]"#;
    let utf_16: Vec<u8> = [0xFEFF]
        .into_iter()
        .chain(set.encode_utf16())
        .flat_map(u16::to_le_bytes)
        .collect();
    let rsa = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    for public in [
        set.as_bytes(),
        format!("\u{feff}{set}").as_bytes(),
        format!(" \n{set}").as_bytes(),
        &utf_16,
        b"ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA me",
        b"\xE4 -----BEGIN CERTIFICATE----- 0123456789abcdef0123456789abcdef",
        der.as_ref(),
        rsa.public_key().as_ref(),
    ] {
        let mut keys = KeySet::default();
        let refused = keys.add_any(public).unwrap_err();
        assert!(
            matches!(refused, KeysError::NotSecret | KeysError::Encoding),
            "{public:?}: {refused}"
        );
    }
    let marked = format!("\u{feff}{text}");
    assert_eq!(KeySet::default().add_any(marked.as_bytes()), Ok(()));
    let marked = r#"{"keys":[{"kty":"oct","k":"AyM1SysPpbyDfgZld3umj1qzKObwVMkoqQ-EstJQLr_T-1qS0gZH75aKtMN3Yj0iPS4hcgUuTwjAzZr1Z9CAow"}]}"#;
    assert_eq!(
        KeySet::default().add_any(format!("\u{feff}{marked}").as_bytes()),
        Ok(())
    );
    for secret in [
        "0123456789abcdef0123456789abcdef",
        "00000000000000000000000000000000000000000000000000",
    ] {
        assert_eq!(KeySet::default().add_any(secret.as_bytes()), Ok(()), "{secret}");
    }
    let mut damaged = KeySet::default();
    let text = text.replace("BEGIN PUBLIC", "BEGIN PRIVATE");
    assert_eq!(damaged.add_any(text.as_bytes()), Err(KeysError::Private));
}

#[test]
fn keys_of_each_algorithm_are_read_from_pem_and_key_sets() {
    let random = SystemRandom::new();
    let ed = Ed25519KeyPair::generate().unwrap();
    let ec = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let rsa = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let point = ec.public_key().as_ref();
    // PKCS #1 in DER: nine bytes of headers, 256 bytes of modulus, two bytes of header, the
    // exponent.
    let rsa_der = rsa.public_key().as_ref();
    let (n, e) = (&rsa_der[9..265], &rsa_der[267..]);
    let set = json!({"keys": [
        {"kty": "OKP", "crv": "Ed25519", "kid": "ed", "x": encode_url(ed.public_key().as_ref())},
        {"kty": "EC", "crv": "P-256", "kid": "ec", "x": encode_url(&point[1..33]), "y": encode_url(&point[33..])},
        {"kty": "RSA", "kid": "rsa", "use": "sig", "alg": "RS256", "n": encode_url(n), "e": encode_url(e)},
        {"kty": "RSA", "kid": "rsa-enc", "use": "enc", "n": encode_url(n), "e": encode_url(e)},
        {"kty": "EC", "crv": "P-521", "kid": "other"},
    ]});
    let mut from_set = KeySet::default();
    from_set.add_any(set.to_string().as_bytes()).unwrap();
    assert_eq!(from_set.algorithms().count(), 3);
    let mut from_pem = KeySet::default();
    let blocks = [
        pem(ed.public_key().as_der().unwrap().as_ref()),
        pem(
            AsDer::<aws_lc_rs::encoding::PublicKeyX509Der>::as_der(ec.public_key())
                .unwrap()
                .as_ref(),
        ),
        pem(
            AsDer::<aws_lc_rs::encoding::PublicKeyX509Der>::as_der(rsa.public_key())
                .unwrap()
                .as_ref(),
        ),
    ];
    from_pem.add_any(blocks.concat().as_bytes()).unwrap();
    let claims = json!({"sub": "a", "exp": NOW + 9});
    let sign_rsa = |message: &[u8]| {
        let mut signature = vec![0; rsa.public_modulus_len()];
        rsa.sign(&RSA_PKCS1_SHA256, &random, message, &mut signature)
            .unwrap();
        signature
    };
    let tokens = [
        token(&json!({"alg": "EdDSA", "kid": "ed"}), &claims, |message| {
            ed.sign(message).as_ref().to_vec()
        }),
        token(&json!({"alg": "ES256", "kid": "ec"}), &claims, |message| {
            ec.sign(&random, message).unwrap().as_ref().to_vec()
        }),
        token(&json!({"alg": "RS256", "kid": "rsa"}), &claims, sign_rsa),
    ];
    for token in &tokens {
        assert!(verify(token, &policy(), &from_set, NOW).is_ok());
        assert!(verify(token, &policy(), &from_pem, NOW).is_ok());
        assert_eq!(
            verify(token, &policy(), &secret_keys(), NOW),
            Err(TokenError::NoKey)
        );
        // The signature of another key.
        let (signed, _) = token.rsplit_once('.').unwrap();
        let stolen = format!("{signed}.{}", tokens[0].rsplit_once('.').unwrap().1);
        if *token != tokens[0] {
            assert_eq!(
                verify(&stolen, &policy(), &from_set, NOW),
                Err(TokenError::Signature)
            );
        }
    }
    let unknown = token(&json!({"alg": "EdDSA", "kid": "new"}), &claims, |message| {
        ed.sign(message).as_ref().to_vec()
    });
    assert_eq!(
        verify(&unknown, &policy(), &from_set, NOW),
        Err(TokenError::NoKey)
    );
}

#[test]
fn the_example_in_rfc_7515_appendix_a_1_is_accepted() {
    let set = r#"{"keys":[{"kty":"oct","k":"AyM1SysPpbyDfgZld3umj1qzKObwVMkoqQ-EstJQLr_T-1qS0gZH75aKtMN3Yj0iPS4hcgUuTwjAzZr1Z9CAow"}]}"#;
    let mut keys = KeySet::default();
    keys.add_jwks(set).unwrap();
    let example = "eyJ0eXAiOiJKV1QiLA0KICJhbGciOiJIUzI1NiJ9.\
                   eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ.\
                   dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk";
    let policy = TokenPolicy {
        user_claim: "iss".to_owned(),
        ..policy()
    };
    let accepted = verify(example, &policy, &keys, 1_300_819_000).unwrap();
    assert_eq!(accepted.user, "joe");
    assert_eq!(accepted.claims["http://example.com/is_root"], ["true"]);
    assert_eq!(
        verify(example, &policy, &keys, 1_300_819_410),
        Err(TokenError::Expired)
    );
}

#[test]
fn a_token_changed_anywhere_is_refused() {
    let good = hs256(&json!({"sub": "anna", "exp": NOW + 9}));
    for position in 0..good.len() {
        let mut bytes = good.clone().into_bytes();
        bytes[position] = if bytes[position] == b'A' { b'B' } else { b'A' };
        let changed = String::from_utf8(bytes).unwrap();
        assert!(
            verify(&changed, &policy(), &secret_keys(), NOW).is_err(),
            "at {position}"
        );
    }
    for text in ["", ".", "..", "...", "a.b.c", "e30.e30.", "W10.e30.AA"] {
        assert!(verify(text, &policy(), &secret_keys(), NOW).is_err(), "{text}");
    }
    let long = format!("{}.{good}", "A".repeat(TOKEN_BYTES_MAX));
    assert_eq!(
        verify(&long, &policy(), &secret_keys(), NOW),
        Err(TokenError::Malformed)
    );
}

#[test]
fn unusable_keys_are_refused() {
    let mut keys = KeySet::default();
    assert_eq!(keys.add_any(b"short"), Err(KeysError::ShortSecret));
    assert_eq!(keys.add_any(b"{}"), Err(KeysError::Jwks));
    assert_eq!(
        keys.add_any(br#"{"keys":[{"kty":"oct","k":"AAAA"}]}"#),
        Err(KeysError::Jwks)
    );
    assert_eq!(keys.add_any(pem(b"nonsense").as_bytes()), Err(KeysError::Pem));
    assert_eq!(keys.algorithms().count(), 0);
    assert!(!format!("{:?}", secret_keys()).contains("0123"));
}

#[test]
fn public_text_is_refused_as_a_secret_in_any_wrapping() {
    let pair = Ed25519KeyPair::generate().unwrap();
    let der = pair.public_key().as_der().unwrap();
    let set = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "1", "x": encode_url(pair.public_key().as_ref())}]});
    let latin_1 = [b"# Schl\xfcssel\n".as_slice(), set.to_string().as_bytes()].concat();
    let utf_16 = |text: &str| -> Vec<u8> { text.encode_utf16().flat_map(u16::to_le_bytes).collect() };
    for public in [
        format!("# keys of id.example\n{set:#}").into_bytes(),
        format!("```json\n{set:#}\n```\n").into_bytes(),
        format!("{set:#}\n```\n").into_bytes(),
        format!("const keys = {set};").into_bytes(),
        format!("JWT_KEYS='{set}'").into_bytes(),
        encode(set.to_string().as_bytes()).into_bytes(),
        encode(pem(der.as_ref()).as_bytes()).into_bytes(),
        // Some issuers publish their key without the PEM header.
        encode(der.as_ref()).into_bytes(),
        hs256(&json!({"sub": "anna", "exp": NOW})).into_bytes(),
        b"https://id.example/realms/fleet/protocol/openid-connect/certs".to_vec(),
        b"<!DOCTYPE html><html><head><title>404 Not Found</title></head></html>".to_vec(),
        b"keys:\n  - kty: OKP\n    crv: Ed25519\n    x: 11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo\n"
            .to_vec(),
        latin_1,
        utf_16(&set.to_string()),
        utf_16("0123456789abcdef0123456789abcdef"),
    ] {
        let mut keys = KeySet::default();
        assert!(
            keys.add_any(&public).is_err(),
            "{}",
            String::from_utf8_lossy(&public)
        );
        assert_eq!(keys.algorithms().count(), 0);
    }
    let error = KeySet::default().add_any(b"{\"keys\": [\n  // new\n]}");
    assert_eq!(error, Err(KeysError::Json(2)));
}

#[test]
fn white_space_around_a_secret_is_ignored() {
    let claims = json!({"sub": "a", "exp": NOW + 9});
    let text = std::str::from_utf8(SECRET).unwrap();
    for saved in [
        format!("{text}\n"),
        format!("{text}\r\n"),
        format!("{text} \t\n\n\n"),
        format!("\n  {text}"),
        format!("\u{feff}{text}\r\n"),
    ] {
        let mut keys = KeySet::default();
        keys.add_any(saved.as_bytes()).unwrap();
        assert!(
            verify(&hs256(&claims), &policy(), &keys, NOW).is_ok(),
            "{saved:?}"
        );
    }
    for (saved, reason) in [
        (format!("\"{text}\"\n"), "quotes"),
        (format!("JWT_SECRET={text}\n"), "NAME=value"),
        (format!("# of the issuer\n{text}\n"), "2 lines"),
        ("# to be filled in by the secret store\n".to_owned(), "comment"),
    ] {
        let refused = KeySet::default()
            .add_any(saved.as_bytes())
            .unwrap_err()
            .to_string();
        assert!(
            refused.contains(reason) && !refused.contains(text),
            "{saved:?}: {refused}"
        );
    }
}

#[test]
fn binary_data_and_wrapped_base64_are_used_unchanged_as_secrets() {
    let claims = json!({"sub": "a", "exp": NOW + 9});
    let bytes: Vec<u8> = (0..64u8).map(|byte| byte.wrapping_mul(37) ^ 0xa5).collect();
    // The format of `openssl rand -base64 64`.
    let wrapped = format!("{}\n{}==", "Zq3w".repeat(16), "Zq3w".repeat(5) + "Zg");
    for secret in [&bytes, wrapped.as_bytes()] {
        let mut keys = KeySet::default();
        keys.add_any(&[secret, b"\n"].concat()).unwrap();
        let made = token(&json!({"alg": "HS256"}), &claims, hmac_sign(secret));
        assert!(verify(&made, &policy(), &keys, NOW).is_ok(), "{secret:?}");
    }
}

/// The accepted ones of these tokens, by their algorithms.
fn accepted(keys: &KeySet, algorithms: &[Algorithm], tokens: &[(Algorithm, String)]) -> Vec<Algorithm> {
    let algorithms = algorithms.to_vec();
    let policy = TokenPolicy {
        algorithms,
        ..policy()
    };
    let valid = tokens
        .iter()
        .filter(|(_, token)| verify(token, &policy, keys, NOW).is_ok());
    valid.map(|(algorithm, _)| *algorithm).collect()
}

fn signed_with(algorithm: Algorithm, sign: impl FnOnce(&[u8]) -> Vec<u8>) -> (Algorithm, String) {
    let header = json!({"alg": algorithm.as_str()});
    (
        algorithm,
        token(&header, &json!({"sub": "a", "exp": NOW + 9}), sign),
    )
}

fn keys_of(text: &str) -> KeySet {
    let mut keys = KeySet::default();
    keys.add_any(text.as_bytes()).unwrap();
    keys
}

#[test]
fn an_rsa_key_serves_one_algorithm() {
    use Algorithm::*;
    use aws_lc_rs::signature::{self, RsaEncoding};
    let rsa = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let paddings: [(_, &'static dyn RsaEncoding); 6] = [
        (Rs256, &RSA_PKCS1_SHA256),
        (Rs384, &signature::RSA_PKCS1_SHA384),
        (Rs512, &signature::RSA_PKCS1_SHA512),
        (Ps256, &signature::RSA_PSS_SHA256),
        (Ps384, &signature::RSA_PSS_SHA384),
        (Ps512, &signature::RSA_PSS_SHA512),
    ];
    let tokens = paddings.map(|(algorithm, padding)| {
        signed_with(algorithm, |message| {
            let mut signature = vec![0; rsa.public_modulus_len()];
            rsa.sign(padding, &SystemRandom::new(), message, &mut signature)
                .unwrap();
            signature
        })
    });
    let der = AsDer::<aws_lc_rs::encoding::PublicKeyX509Der>::as_der(rsa.public_key()).unwrap();
    let set = |alg: &str| {
        let n = encode_url(&rsa.public_key().as_ref()[9..265]);
        json!({"keys": [{"kty": "RSA", "alg": alg, "n": n, "e": "AQAB"}]}).to_string()
    };
    let in_certificate = pem(&certificate(der.as_ref())).replace("PUBLIC KEY", "CERTIFICATE");
    let pkcs_1 = pem(rsa.public_key().as_ref()).replace("PUBLIC", "RSA PUBLIC");
    for keys in [pem(der.as_ref()), in_certificate, pkcs_1, set("")].map(|text| keys_of(&text)) {
        for (algorithm, _) in paddings {
            assert_eq!(accepted(&keys, &[Hs256, algorithm], &tokens), [algorithm]);
        }
        assert_eq!(accepted(&keys, &[Ps256, Rs256], &tokens), [Rs256]);
        assert_eq!(accepted(&keys, &[Rs512, Ps256], &tokens), [Rs512]);
    }
    assert_eq!(
        accepted(&keys_of(&set("PS384")), &[Rs256, Ps384], &tokens),
        [Ps384]
    );
    assert_eq!(accepted(&keys_of(&set("PS384")), &[Rs256], &tokens), []);
}

#[test]
fn secrets_and_p_384_serve_the_longer_hashes() {
    use Algorithm::*;
    use aws_lc_rs::{hmac, signature};
    let hashes = [
        (Hs256, hmac::HMAC_SHA256),
        (Hs384, hmac::HMAC_SHA384),
        (Hs512, hmac::HMAC_SHA512),
    ];
    let tokens = hashes.map(|(algorithm, hash)| {
        signed_with(algorithm, |message| {
            hmac::sign(&hmac::Key::new(hash, SECRET), message)
                .as_ref()
                .to_vec()
        })
    });
    for (algorithms, expected) in [(&[Hs384][..], Hs384), (&[Hs512], Hs512), (&[Hs512, Hs256], Hs256)] {
        assert_eq!(accepted(&secret_keys(), algorithms, &tokens), [expected]);
    }

    let pair = EcdsaKeyPair::generate(&signature::ECDSA_P384_SHA384_FIXED_SIGNING).unwrap();
    let sign = |message: &[u8]| {
        pair.sign(&SystemRandom::new(), message)
            .unwrap()
            .as_ref()
            .to_vec()
    };
    let tokens = [signed_with(Es256, sign), signed_with(Es384, sign)];
    let (x, y) = pair.public_key().as_ref()[1..].split_at(48);
    let set = json!({"keys": [{"kty": "EC", "crv": "P-384", "x": encode_url(x), "y": encode_url(y)}]});
    for text in [pem(pair.public_key().as_der().unwrap().as_ref()), set.to_string()] {
        assert_eq!(accepted(&keys_of(&text), &[Es256, Es384], &tokens), [Es384]);
    }
}

#[test]
fn the_cas_in_a_certificate_file_sign_no_tokens() {
    let pairs = [(); 2].map(|()| Ed25519KeyPair::generate().unwrap());
    let name = |text: &[u8]| {
        let common_name = element(SEQUENCE, &[&[6, 3, 0x55, 4, 3], &element(0x0C, &[text])]);
        element(0x31, &[&common_name])
    };
    let block = |pair: &Ed25519KeyPair, subject: &[u8]| {
        let der = pair.public_key().as_der().unwrap();
        pem(&named_certificate(der.as_ref(), &name(b"ca"), &name(subject)))
            .replace("PUBLIC KEY", "CERTIFICATE")
    };
    let keys = keys_of(&(block(&pairs[0], b"issuer") + &block(&pairs[1], b"ca")));
    let is_accepted = |pair: &Ed25519KeyPair| {
        let token = signed_with(Algorithm::EdDsa, |message| pair.sign(message).as_ref().to_vec());
        !accepted(&keys, &[Algorithm::EdDsa], &[token]).is_empty()
    };
    assert_eq!(pairs.each_ref().map(is_accepted), [true, false]);
}
