//! Users, and each kind of password hash.

use super::*;

/// Algorithms, with the hash of `secret` and the salt `f00d` from Python's hashlib and crypt.
const HASHES: [(&str, &str); 17] = [
    (
        "name = md5, salt_position = prefix",
        "ccb456035b2fa90fc1a4a662a605e830",
    ),
    (
        "name = md5, salt_position = suffix",
        "a75359b4fbaf7808500fabbdf567b6ec",
    ),
    (
        "name = md5, salt_position = disable",
        "5ebe2294ecd0e0f08eab7690d2a6ee69",
    ),
    (
        "name = sha, salt_position = prefix",
        "78ae204ad182a3bde82f8f16579d5e0194411029",
    ),
    (
        "name = sha, salt_position = suffix",
        "e35f5b3709652310245526253f2f7091f1099e91",
    ),
    (
        "name = sha, salt_position = disable",
        "e5e9fa1ba31ecd1ae84f75caaa474f3a663f05f4",
    ),
    (
        "name = sha256, salt_position = prefix",
        "93c102b9acb455bd6d3fd030766183d6b4b4ffdc9d13ed7fb4483a371fe11baf",
    ),
    (
        "name = sha256, salt_position = suffix",
        "df37d318fb2d48fc8d0a30a46e2eec54746e2617d59f28b1e27956805c23a20b",
    ),
    (
        "name = sha256, salt_position = disable",
        "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b",
    ),
    (
        "name = sha512, salt_position = suffix",
        "313694d7ae81f0629419746bfa946108276cedb31fa2ea2ddd42574d692be098031cffe6a717b1de150376505e52f46fb6ae93c28ba3558f5fcbfe8c2f40cefe",
    ),
    (
        "name = pbkdf2, mac_fun = sha, iterations = 3, dk_length = 16",
        "89e6a362d735950d2c300e1d7fb6c825",
    ),
    (
        "name = pbkdf2, mac_fun = sha256, iterations = 3, dk_length = 16",
        "260f14ee65bcaedbc258a0432d32058b",
    ),
    (
        "name = pbkdf2, mac_fun = sha384, iterations = 3, dk_length = 16",
        "e14b7df792f2d10b314106118ad65c7c",
    ),
    (
        "name = pbkdf2, mac_fun = sha512, iterations = 3, dk_length = 16",
        "5c7e0af4f08c2dd102d018fc5edb5cae",
    ),
    (
        "name = pbkdf2, mac_fun = sha256, iterations = 2",
        "91B014EB761666F08AA6764E8B2E77F3CA74CF85A1C03A0B4E59427BEEBFC8CD",
    ),
    (
        "name = bcrypt, salt_rounds = 10",
        "$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW",
    ),
    ("name = plain, salt_position = suffix", "secretf00d"),
];

fn authenticator(keys: &str) -> String {
    format!("authentication {{ mechanism = password_based, backend = built_in_database, {keys} }}\n")
}

fn with_hash(algorithm: Option<&str>, hash: &str) -> Imported {
    let conf =
        algorithm.map(|algorithm| authenticator(&format!("password_hash_algorithm {{ {algorithm} }}")));
    let users = format!("user_id,password_hash,salt\nanna,\"{hash}\",f00d\n");
    imported(&conf.unwrap_or_default(), &[("users", &users)])
}

#[test]
fn users_log_in_with_each_kind_of_hash() {
    for (algorithm, hash) in HASHES {
        let result = with_hash(Some(algorithm), hash).clean();
        assert!(
            result.logs_in("anna", "secret") && !result.logs_in("anna", "f00d"),
            "{algorithm}"
        );
    }
}

#[test]
fn salt_may_be_on_either_side_if_no_authenticator_says() {
    let is_salted = |algorithm: &str| algorithm.ends_with("fix") && !algorithm.contains("plain");
    for (algorithm, hash) in HASHES.into_iter().filter(|(algorithm, _)| is_salted(algorithm)) {
        let result = with_hash(None, hash).clean();
        assert!(
            result.logs_in("anna", "secret") && !result.logs_in("anna", ""),
            "{algorithm}"
        );
    }
}

#[test]
fn users_who_could_not_log_in_are_named_and_left_out() {
    let md5 = HASHES[0].1;
    for (algorithm, hash, words) in [
        ("name = sha256", md5, "password_hash_algorithm"),
        ("name = bcrypt", md5, "password_hash_algorithm"),
        ("name = bcrypt", "$2b$10$a\nadmin:$2b$10$b", "invalid bcrypt"),
        ("name = pbkdf2, mac_fun = md4, iterations = 1", md5, "md4"),
        ("name = pbkdf2, mac_fun = sha224, iterations = 1", md5, "sha224"),
        ("name = scrypt", md5, "scrypt"),
        ("name = plain", "secret", "salt"),
    ] {
        let result = with_hash(Some(algorithm), hash);
        result.reports("warning", "`anna`");
        result.reports("warning", words);
        assert_eq!(result.file("users").lines().count(), 1, "only the comment");
    }
}

#[test]
fn duplicates_and_unknown_columns_are_errors() {
    let (head, anna) = USERS.1.split_once('\n').unwrap();
    imported("", &[("users", &format!("{head}\n{anna}{anna}"))]).reports("error", "`anna`");
    imported("", &[("users", &format!("{head},disabled\n{},1\n", anna.trim()))])
        .reports("error", "`disabled`");
}

#[test]
fn bootstrap_file_adds_users_but_changes_none() {
    let bootstrap = (
        "etc/first.json",
        r#"[{"user_id": "anna", "password": "old"}, {"user_id": "dora", "password": "d"}]"#,
    );
    let conf = authenticator(
        "password_hash_algorithm.name = bcrypt, bootstrap_file = \"etc/first.json\", bootstrap_type = plain",
    );
    let result = imported(&conf, &[USERS, bootstrap]).clean();
    assert!(result.logs_in("anna", "secret") && result.logs_in("dora", "d"));
}

#[test]
fn csv_variants_are_equivalent() {
    let csv = USERS.1;
    for text in [
        format!("sep=;\n{}", csv.replace(',', ";")),
        csv.replace(',', "\t"),
        csv.replace(',', ", ").replace('\n', "\r\n"),
        format!("\u{feff}{csv}"),
    ] {
        assert!(
            imported("", &[("users", &text)])
                .clean()
                .logs_in("anna", "secret"),
            "{text}"
        );
    }
}
