//! Recognizes keys and certificates in formats other than PEM, and names the command that converts
//! them.

use std::path::Path;

use crate::blocks::Block;
use crate::der::SEQUENCE;

/// First bytes of a Java key store.
const JAVA_KEY_STORE: &[u8] = &[0xFE, 0xED, 0xFE, 0xED];
/// The version at the beginning of a PKCS #12 file: an INTEGER of one byte.
const PKCS_12_VERSION: &[u8] = &[2, 1, 3];

/// The OpenSSL command that converts a file. It writes a new file next to the old one.
pub(crate) fn convert(tool: &str, options: &str, path: &Path) -> String {
    let new = path.with_extension("new.pem");
    format!(
        "run `openssl {tool} {options}-in {} -out {}` and name the new file",
        quoted(path),
        quoted(&new)
    )
}

/// Quotes a path for the shell.
pub fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = |character: char| character.is_alphanumeric() || "/._-+:@%,".contains(character);
    if text.chars().all(is_plain) {
        text
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Whether a private key is encrypted. PKCS #8 shows that in the label, the traditional format in a
/// header.
pub(crate) fn is_encrypted(block: &Block) -> bool {
    block.label == "ENCRYPTED PRIVATE KEY" || block.body.contains("ENCRYPTED")
}

/// Returns an error if the file is binary. `tool` is the OpenSSL command for the expected content.
pub(crate) fn refuse_binary(path: &Path, bytes: &[u8], tool: &str) -> Result<(), String> {
    if bytes.starts_with(JAVA_KEY_STORE) {
        return Err(format!(
            "this is a Java key store, not PEM: run `keytool -importkeystore -srckeystore {} -destkeystore store.p12 -deststoretype \
             PKCS12`, and convert that",
            quoted(path)
        ));
    }
    let is_text = std::str::from_utf8(bytes).is_ok_and(|text| !text.contains('\0'));
    let (Some(&SEQUENCE), Some(&length), false) = (bytes.first(), bytes.get(1), is_text) else {
        return Ok(());
    };
    // Long lengths are preceded by the number of their bytes.
    let header_bytes = if length < 0x80 {
        2
    } else {
        2 + usize::from(length & 0x7F)
    };
    let is_pkcs_12 = bytes[header_bytes.min(bytes.len())..].starts_with(PKCS_12_VERSION);
    Err(match (is_pkcs_12, tool) {
        (true, "pkey") => format!(
            "this is PKCS #12, not PEM: {}",
            convert("pkcs12", "-nodes -nocerts ", path)
        ),
        (true, _) => format!(
            "this is PKCS #12, not PEM: {}",
            convert("pkcs12", "-nokeys ", path)
        ),
        (false, _) => format!("this is DER, not PEM: {}", convert(tool, "-inform DER ", path)),
    })
}
