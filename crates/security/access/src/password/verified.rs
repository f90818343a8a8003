//! Passwords that have been verified, so that a reconnect needs no slow hash.

use aws_lc_rs::hmac;

use crate::RecentMap;

/// Keyed digests of passwords, by user and [revision](super::PasswordFile::revision). A changed
/// password has another revision, so its old digest is never found.
pub struct VerifiedPasswords {
    secret: hmac::Key,
    digests: RecentMap<u128, u128>,
}

impl VerifiedPasswords {
    /// Creates a table for `users_max` users. `secret` must be random, and never leave the process.
    pub fn new(secret: [u8; 32], users_max: usize) -> Self {
        Self {
            secret: hmac::Key::new(hmac::HMAC_SHA256, &secret),
            digests: RecentMap::new(users_max),
        }
    }

    /// Whether this is the user's verified password.
    pub fn matches(&mut self, user: &str, revision: u64, password: &[u8]) -> bool {
        let (key, digest) = self.entry(user, revision, password);
        // Digests are unpredictable, so the time of this comparison reveals nothing.
        let is_same = self.digests.get(&key) == Some(&digest);
        if is_same {
            self.digests.insert(key, digest);
        }
        is_same
    }

    /// Remembers a password that has matched the user's hash.
    pub fn insert(&mut self, user: &str, revision: u64, password: &[u8]) {
        let (key, digest) = self.entry(user, revision, password);
        self.digests.insert(key, digest);
    }

    fn entry(&self, user: &str, revision: u64, password: &[u8]) -> (u128, u128) {
        let key = self.digest(revision.into(), user.as_bytes());
        (key, self.digest(key, password))
    }

    fn digest(&self, salt: u128, text: &[u8]) -> u128 {
        let mut context = hmac::Context::with_key(&self.secret);
        context.update(&salt.to_be_bytes());
        context.update(text);
        let mut digest = [0; 16];
        digest.copy_from_slice(&context.sign().as_ref()[..16]);
        u128::from_be_bytes(digest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_remembered_for_its_user_and_revision() {
        let mut verified = VerifiedPasswords::new([7; 32], 10);
        verified.insert("anna", 1, b"secret");
        assert!(!verified.matches("anna", 1, b"wrong"));
        assert!(verified.matches("anna", 1, b"secret"));
        assert!(!verified.matches("anna", 2, b"secret"));
        assert!(!verified.matches("bob", 1, b"secret"));
    }
}
