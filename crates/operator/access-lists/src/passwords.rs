//! Hashes of new passwords.

use access::password::{ArgonCost, PasswordHash};
use access::scram::Verifier;
use anyhow::ensure;

/// Iterations of a SCRAM verifier. Fewer than OWASP recommends for stored hashes, because the
/// client computes them at each login.
const SCRAM_ITERATIONS: u32 = 15_000;

/// The hashes to store for a password.
pub fn hashes(password: &str, scram: bool) -> anyhow::Result<Vec<PasswordHash>> {
    ensure!(!password.is_empty(), "the password is empty");
    let mut hashes = vec![PasswordHash::argon2id(
        password.as_bytes(),
        rand::random(),
        ArgonCost::default(),
    )];
    if scram {
        // Clients normalize other characters before they hash the password (SASLprep, RFC 4013),
        // and not all in the same way.
        ensure!(
            password.is_ascii(),
            "a password for --scram may only contain ASCII characters"
        );
        let salt: [u8; 16] = rand::random();
        let verifier = Verifier::derive(password.as_bytes(), salt.to_vec(), SCRAM_ITERATIONS);
        hashes.push(PasswordHash::Scram(verifier));
    }
    Ok(hashes)
}

#[cfg(test)]
mod tests {
    use access::password::{PasswordFile, with_user};

    use super::*;

    #[test]
    fn stored_hashes_accept_the_password() {
        let text = with_user("", "anna", &hashes("secret", true).unwrap());
        let file = PasswordFile::parse(&text, [0; 32]).unwrap();
        assert!(file.check("anna").run(b"secret"));
        assert!(file.scram("anna").1);
        assert!(hashes("", false).is_err());
        assert!(hashes("geheimnüs", true).is_err());
        assert!(hashes("geheimnüs", false).is_ok());
    }
}
