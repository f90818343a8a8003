//! The table of certificate set-ups, and the `openssl` commands that make their files.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use harness::LIMIT;

use crate::support::output_within;

const CA: &str = "basicConstraints=critical,CA:TRUE keyUsage=keyCertSign";
const DEVICE: &str = "basicConstraints=CA:FALSE subjectAltName=DNS:localhost";

/// Name, signer, common name and extensions of each certificate. Without extensions, OpenSSL 3.0
/// makes version 1. The validity of those named `expired` ends at once.
#[rustfmt::skip]
const CERTIFICATES: &[(&str, &str, &str, &str)] = &[
    ("root", "root", "root", CA),
    ("other-root", "other-root", "other root", CA),
    ("old-root", "old-root", "old root", ""),
    ("expired-root", "expired-root", "expired root", CA),
    ("short-root", "short-root", "short root", "basicConstraints=CA:TRUE,pathlen:0"),
    ("intermediate", "root", "intermediate", CA),
    ("too-deep", "short-root", "too deep", CA),
    ("no-signer", "root", "no signer", "basicConstraints=CA:TRUE keyUsage=digitalSignature"),
    ("device", "root", "localhost", DEVICE),
    ("old-device", "root", "old device", ""),
    ("expired-device", "root", "localhost", DEVICE),
    ("version-1", "root", "localhost", ""),
    ("only-common-name", "root", "localhost", "basicConstraints=CA:FALSE"),
    ("marked", "root", "localhost", "basicConstraints=critical,CA:TRUE"),
    ("for-mail", "root", "localhost", "extendedKeyUsage=emailProtection"),
    ("self-signed", "self-signed", "self", DEVICE),
    ("self-marked", "self-marked", "localhost", "basicConstraints=critical,CA:TRUE"),
    ("self-unmarked", "self-unmarked", "unmarked", "subjectAltName=DNS:localhost"),
    ("by-self-signed", "self-signed", "localhost", DEVICE),
    ("by-self-unmarked", "self-unmarked", "localhost", DEVICE),
    ("by-old-device", "old-device", "localhost", DEVICE),
    ("by-device", "device", "admin", DEVICE),
    ("by-intermediate", "intermediate", "localhost", DEVICE),
    ("by-old-root", "old-root", "localhost", DEVICE),
    ("by-expired-root", "expired-root", "localhost", DEVICE),
    ("by-too-deep", "too-deep", "localhost", DEVICE),
    ("by-no-signer", "no-signer", "localhost", DEVICE),
];

/// The brokers that accept a set-up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Accepted {
    ByAll,
    /// Only by Flotilla without `client_ca_strict`, and by its bridges.
    UnlessStrict,
    /// Flotilla's reason has these words.
    ByNone(&'static str),
}

/// The file of CAs, the chain that the other side presents, and the expected result.
pub(super) type Setup = (&'static str, &'static str, Accepted);

#[rustfmt::skip]
pub(super) const SETUPS: &[Setup] = {
    use Accepted::*;
    &[
        ("root", "device", ByAll),
        ("root", "version-1", ByAll),
        ("root", "only-common-name", ByAll),
        ("root", "marked", ByAll),
        ("root", "by-intermediate intermediate", ByAll),
        ("root intermediate", "by-intermediate", ByAll),
        ("old-root", "by-old-root", ByAll),
        ("root self-signed", "self-signed", ByAll),
        ("self-marked", "self-marked", ByAll),
        ("other-root intermediate", "by-intermediate", UnlessStrict),
        ("other-root intermediate", "by-intermediate intermediate root", UnlessStrict),
        ("other-root device", "device", UnlessStrict),
        ("expired-root", "by-expired-root", UnlessStrict),
        ("short-root", "by-too-deep too-deep", UnlessStrict),
        ("other-root", "device", ByNone("is not signed by a trusted CA")),
        ("root", "self-marked", ByNone("is not signed by a trusted CA")),
        ("root", "by-intermediate", ByNone("without its intermediate CA")),
        ("root", "expired-device", ByNone("has expired")),
        ("root expired-device", "expired-device", ByNone("has expired")),
        ("root", "for-mail", ByNone("extendedKeyUsage")),
        ("root self-signed", "by-self-signed", ByNone("may not sign")),
        ("root self-unmarked", "by-self-unmarked", ByNone("may not sign")),
        ("root old-device", "by-old-device", ByNone("may not sign")),
        ("root", "by-device device", ByNone("may not sign")),
        ("root", "by-no-signer no-signer", ByNone("may not sign")),
        ("root no-signer", "by-no-signer", ByNone("may not sign")),
    ]
};

/// Writes `NAME.pem` and `NAME.key` for each certificate. Each set-up gets `ca-N.pem`,
/// `chain-N.pem` and `key-N.pem`.
pub(super) fn write_files(folder: &Path) -> Result<()> {
    for (name, signer, common_name, extensions) in CERTIFICATES {
        issue(folder, name, signer, common_name, extensions)?;
    }
    let joined = |names: &str, ending: &str| -> Result<String> {
        let files = names
            .split(' ')
            .map(|name| folder.join(format!("{name}.{ending}")));
        Ok(files.map(std::fs::read_to_string).collect::<Result<_, _>>()?)
    };
    for (number, (trusted, chain, _)) in SETUPS.iter().enumerate() {
        let own = chain.split(' ').next().unwrap_or_default();
        std::fs::write(folder.join(format!("ca-{number}.pem")), joined(trusted, "pem")?)?;
        std::fs::write(folder.join(format!("chain-{number}.pem")), joined(chain, "pem")?)?;
        std::fs::write(folder.join(format!("key-{number}.pem")), joined(own, "key")?)?;
    }
    Ok(())
}

pub(super) fn issue(
    folder: &Path,
    name: &str,
    signer: &str,
    common_name: &str,
    extensions: &str,
) -> Result<()> {
    let openssl = |line: String, last: &[&str]| -> Result<()> {
        let mut command = Command::new("openssl");
        let output = output_within(
            command.args(line.split(' ')).args(last).current_dir(folder),
            LIMIT,
        )?;
        ensure!(output.status.success(), "{line}: {output:?}");
        Ok(())
    };
    let key = format!("-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key");
    openssl(
        format!("req -new {key} -out request -subj"),
        &[&format!("/CN={common_name}")],
    )?;
    std::fs::write(folder.join("extensions"), extensions.replace(' ', "\n"))?;
    let by = if signer == name {
        format!("-signkey {name}.key")
    } else {
        format!("-CA {signer}.pem -CAkey {signer}.key -CAcreateserial")
    };
    let days = if name.starts_with("expired") { 0 } else { 30 };
    let extended: &[&str] = if extensions.is_empty() {
        &[]
    } else {
        &["-extfile", "extensions"]
    };
    openssl(
        format!("x509 -req -in request {by} -days {days} -out {name}.pem"),
        extended,
    )
}
