//! Password files, and the responses for user names that are not in them.

use aws_lc_rs::{digest, hmac};
use hash_maps::{HashMap, HashMapExt};

use super::hash::{ArgonCost, PasswordHash};
use crate::scram::Verifier;
use crate::{LineError, is_comment};

/// Maximum size of a password file in bytes.
const FILE_BYTES_MAX: usize = 64 << 20;
const DEFAULT_SCRAM_ITERATIONS: u32 = 4096;
/// Number of users whose lines determine the decoy salt of an unknown name. With several, knowing
/// one user's password is not enough to compute it.
pub const NEIGHBOURS: usize = 8;
/// The comment that lets a node replace the hashes in a file that Mosquitto could be reading.
pub const OWN_FILE_LINE: &str = "# flotilla: upgrade hashes";

/// The lines of a user: a hash for passwords, a verifier for SCRAM, or both.
#[derive(Debug, Clone, Default)]
struct Entry {
    hash: Option<PasswordHash>,
    scram: Option<Verifier>,
}

/// The users of a password file.
#[derive(Debug)]
pub struct PasswordFile {
    users: HashMap<String, Entry>,
    /// All users, ordered by the hash of their lines.
    ///
    /// An unknown user name gets its decoy hash and decoy salt from the users that follow the
    /// name's position. So decoys are as secret as the file. They are the same on all nodes and
    /// after a restart, and change only when those users' lines do, just as those of real users.
    ring: Vec<(u64, String)>,
    scram_iterations: u32,
    key: hmac::Key,
    /// Whether Mosquitto may be using the file. Its hashes are never replaced then.
    may_be_mosquittos: bool,
}

/// A password hash to be verified. It is separate from the file, so that the expensive part can run
/// on another thread.
#[derive(Debug, Clone)]
pub struct PasswordCheck {
    hash: PasswordHash,
    is_known: bool,
}

impl PasswordCheck {
    /// Whether this is the user's password. Unknown users take as long as known ones.
    pub fn run(&self, password: &[u8]) -> bool {
        // The hash is always computed, or the time would tell whether the user exists.
        let matches = self.hash.verify(password);
        matches & self.is_known
    }
}

impl PasswordFile {
    /// Parses a password file. `secret` should be random and stay the same until the process ends,
    /// because revisions depend on it.
    ///
    /// # Errors
    /// All invalid lines. The file must not be used then.
    pub fn parse(text: &str, secret: [u8; 32]) -> Result<Self, Vec<LineError>> {
        if text.len() > FILE_BYTES_MAX {
            return Err(vec![LineError::new(1, "the file is larger than 64 MiB")]);
        }
        let mut users: HashMap<String, Entry> = HashMap::new();
        let errors = LineError::of_lines(text, |_, line| read_line(line, &mut users));
        if !errors.is_empty() {
            return Err(errors);
        }
        let is_for_mosquitto = |entry: &Entry| {
            entry.scram.is_none()
                && entry
                    .hash
                    .as_ref()
                    .is_some_and(PasswordHash::is_kind_of_mosquitto)
        };
        let is_own = text.lines().any(|line| line.trim() == OWN_FILE_LINE);
        Ok(Self {
            may_be_mosquittos: !is_own && users.values().all(is_for_mosquitto),
            ..Self::new(users, secret)
        })
    }

    /// Builds the same from pairs of a user name and its hashes, which are separated by a blank. A
    /// user whose hashes are invalid is known, but has no password that matches.
    pub fn of_users<'a>(users: impl IntoIterator<Item = (&'a str, &'a str)>, secret: [u8; 32]) -> Self {
        let entry = |hashes: &str| {
            let mut entry = Entry::default();
            let added = hashes.split(' ').try_for_each(|hash| entry.add(hash));
            added.map(|()| entry).unwrap_or_default()
        };
        let users = users
            .into_iter()
            .map(|(name, hashes)| (name.to_owned(), entry(hashes)));
        Self::new(users.collect(), secret)
    }

    fn new(users: HashMap<String, Entry>, secret: [u8; 32]) -> Self {
        let place = |(name, entry): (&String, &Entry)| (place(entry.lines().as_bytes()), name.clone());
        let mut ring: Vec<_> = users.iter().map(place).collect();
        ring.sort_unstable();
        let scram_iterations = users
            .values()
            .filter_map(|entry| entry.scram.as_ref())
            .map(Verifier::iterations)
            .max()
            .unwrap_or(DEFAULT_SCRAM_ITERATIONS);
        Self {
            users,
            ring,
            scram_iterations,
            key: hmac::Key::new(hmac::HMAC_SHA256, &secret),
            may_be_mosquittos: false,
        }
    }

    /// Number of users.
    pub fn len(&self) -> usize {
        self.users.len()
    }

    /// Whether the file has no users.
    pub fn is_empty(&self) -> bool {
        self.users.is_empty()
    }

    /// Whether a user exists. Clients must not learn this.
    pub fn knows(&self, user: &str) -> bool {
        self.users.contains_key(user)
    }

    /// Returns the hash for verifying a user's password.
    pub fn check(&self, user: &str) -> PasswordCheck {
        match self.users.get(user).and_then(Entry::for_password) {
            Some(hash) => PasswordCheck { hash, is_known: true },
            None => PasswordCheck {
                hash: self.decoy(user),
                is_known: false,
            },
        }
    }

    /// Returns the SCRAM verifier of a user, and whether it is genuine. Users without one get a
    /// decoy, which looks genuine, is always the same and accepts no proof.
    pub fn scram(&self, user: &str) -> (Verifier, bool) {
        // The decoy is always computed, or the time would tell whether the user exists.
        let decoy = Verifier::decoy(&self.decoy_salt(user), self.scram_iterations);
        match self.users.get(user).and_then(|entry| entry.scram.clone()) {
            Some(verifier) => (verifier, true),
            None => (decoy, false),
        }
    }

    /// A number that changes when the lines of a user change. Returns `None` if the user does not
    /// exist.
    pub fn revision(&self, user: &str) -> Option<u64> {
        Some(self.revision_of(self.users.get(user)?))
    }

    /// The hash of a user, if `flotilla passwd` would write another kind today, and the node may
    /// replace it.
    pub fn outdated_hash(&self, user: &str) -> Option<&PasswordHash> {
        let hash = self.users.get(user)?.hash.as_ref();
        hash.filter(|hash| hash.is_outdated() && !self.may_be_mosquittos)
    }

    /// The revision that a user will have with another hash.
    pub fn revision_with(&self, user: &str, hash: &PasswordHash) -> Option<u64> {
        let entry = Entry {
            hash: Some(hash.clone()),
            scram: self.users.get(user)?.scram.clone(),
        };
        Some(self.revision_of(&entry))
    }

    fn revision_of(&self, entry: &Entry) -> u64 {
        number(hmac::sign(&self.key, entry.lines().as_bytes()).as_ref())
    }

    /// The hash of the user at the position of an unknown name. So an unknown name takes as long as
    /// that user, each time.
    fn decoy(&self, user: &str) -> PasswordHash {
        let hash = self.behind(user).find_map(Entry::for_password);
        hash.unwrap_or_else(|| PasswordHash::Argon2id {
            cost: ArgonCost::default(),
            salt: vec![0; 16],
            hash: vec![0; 32],
        })
    }

    fn decoy_salt(&self, user: &str) -> Vec<u8> {
        let lines: String = self.behind(user).take(NEIGHBOURS).map(Entry::lines).collect();
        let tag = match lines.as_str() {
            // An empty file has no users that a decoy has to resemble.
            "" => hmac::sign(&self.key, user.as_bytes()),
            lines => hmac::sign(
                &hmac::Key::new(hmac::HMAC_SHA256, lines.as_bytes()),
                user.as_bytes(),
            ),
        };
        tag.as_ref()[..16].to_vec()
    }

    /// All users, starting at the position of a name.
    fn behind(&self, name: &str) -> impl Iterator<Item = &Entry> {
        let place = place(name.as_bytes());
        let first = self.ring.partition_point(|(at, _)| *at < place);
        let (before, after) = self.ring.split_at(first);
        after
            .iter()
            .chain(before)
            .filter_map(|(_, user)| self.users.get(user))
    }
}

impl Entry {
    fn add(&mut self, hash: &str) -> Result<(), &'static str> {
        let is_second = match PasswordHash::parse(hash)? {
            PasswordHash::Scram(verifier) => self.scram.replace(verifier).is_some(),
            hash => self.hash.replace(hash).is_some(),
        };
        if is_second {
            return Err("this user already has a hash of this kind");
        }
        Ok(())
    }

    /// The lines of the user without the name.
    fn lines(&self) -> String {
        let text = |line: Option<String>| line.unwrap_or_default() + "\n";
        let hash = self.hash.as_ref().map(PasswordHash::to_string);
        text(hash) + &text(self.scram.as_ref().map(Verifier::to_string))
    }

    fn for_password(&self) -> Option<PasswordHash> {
        self.hash
            .clone()
            .or_else(|| self.scram.clone().map(PasswordHash::Scram))
    }
}

/// Checks the hashes of one user for [`PasswordFile::of_users`].
///
/// # Errors
/// A hash is invalid, or there are two for the same purpose.
pub fn check_hashes(hashes: &str) -> Result<(), &'static str> {
    let mut entry = Entry::default();
    hashes.split(' ').try_for_each(|hash| entry.add(hash))
}

/// Checks that a user name can be written to a password file.
///
/// # Errors
/// The name is empty, begins with `#`, has a blank at an end, or contains `:` or a control
/// character.
pub fn check_user_name(user: &str) -> Result<(), &'static str> {
    if user.is_empty() {
        return Err("the user name is empty");
    }
    if user.starts_with('#') || user.contains(|character: char| character == ':' || character.is_control()) {
        return Err("a user name cannot contain `:` or control characters, or begin with `#`");
    }
    if user.trim() != user {
        return Err("a user name cannot begin or end with a blank");
    }
    Ok(())
}

/// Replaces the lines of a user in a password file. All other lines stay as they are.
pub fn with_user(text: &str, user: &str, hashes: &[PasswordHash]) -> String {
    let (mut kept, _) = without_user(text, user);
    for hash in hashes {
        kept.push_str(&format!("{user}:{hash}\n"));
    }
    kept
}

/// Removes the lines of a user from a password file. Also returns whether there were any.
pub fn without_user(text: &str, user: &str) -> (String, bool) {
    let is_users =
        |line: &&str| !is_comment(line) && line.split_once(':').is_some_and(|(name, _)| name.trim() == user);
    let mut kept = String::with_capacity(text.len());
    for line in text.lines().filter(|line| !is_users(line)) {
        kept.push_str(line);
        kept.push('\n');
    }
    (kept, text.lines().any(|line| is_users(&line)))
}

/// The position of a text in the ring.
fn place(text: &[u8]) -> u64 {
    number(digest::digest(&digest::SHA256, text).as_ref())
}

/// The first eight bytes of a tag as a number.
fn number(tag: &[u8]) -> u64 {
    tag[..8].iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

fn read_line(line: &str, users: &mut HashMap<String, Entry>) -> Result<(), &'static str> {
    let (user, hash) = line.split_once(':').ok_or("expected `user:hash`")?;
    // Blanks around the name are ignored, as in mosquitto.
    let user = user.trim();
    check_user_name(user)?;
    users.entry(user.to_owned()).or_default().add(hash.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHEAP: ArgonCost = ArgonCost {
        memory_kib: 8,
        passes: 1,
        lanes: 1,
    };

    fn hash(password: &str) -> PasswordHash {
        PasswordHash::argon2id(password.as_bytes(), [3; 16], CHEAP)
    }

    #[test]
    fn hashes_are_not_replaced_in_a_file_that_mosquitto_can_read() {
        let anna = format!("anna:$6$c2FsdA==${}==\n", "A".repeat(86));
        let is_replaced = |more: &str| {
            let file = PasswordFile::parse(&format!("{anna}{more}\n"), [1; 32]).unwrap();
            file.outdated_hash("anna").is_some()
        };
        assert!(!is_replaced("# people"));
        assert!(!is_replaced(&format!("dora:{}", hash("d"))));
        assert!(is_replaced(OWN_FILE_LINE));
        assert!(is_replaced(&format!(
            "dora:{}",
            PasswordHash::sha256(b"d", [1; 16])
        )));
    }

    #[test]
    fn users_are_accepted_only_with_their_own_password() {
        let text = with_user("# people\n\n", "anna", &[hash("a")]);
        let text = with_user(&text, "b/ob", &[hash("b")]);
        let file = PasswordFile::parse(&text, [1; 32]).unwrap();
        assert_eq!(file.len(), 2);
        assert!(file.check("anna").run(b"a"));
        assert!(!file.check("anna").run(b"b"));
        assert!(file.check("b/ob").run(b"b"));
        assert!(!file.check("b/ob ").run(b"b"));
    }

    #[test]
    fn unknown_users_are_checked_against_a_real_hash_and_refused() {
        let text = with_user("", "anna", &[hash("a")]);
        let file = PasswordFile::parse(&text, [1; 32]).unwrap();
        let check = file.check("nobody");
        assert_eq!(check.hash, hash("a"), "the same kind, the same cost");
        assert!(!check.run(b"a"), "not even with the right password of the other");
    }

    #[test]
    fn unknown_users_take_as_long_as_known_ones() {
        let mut text = String::new();
        for (index, passes) in (1..20).enumerate() {
            let cost = ArgonCost { passes, ..CHEAP };
            let hash = PasswordHash::argon2id(b"a", [3; 16], cost);
            text = with_user(&text, &format!("user-{index}"), &[hash]);
        }
        let file = PasswordFile::parse(&text, [1; 32]).unwrap();
        let decoys: Vec<_> = (0..50)
            .map(|index| file.check(&format!("no-{index}")).hash)
            .collect();
        for (index, decoy) in decoys.iter().enumerate() {
            assert_eq!(&file.check(&format!("no-{index}")).hash, decoy);
        }
        assert!(
            decoys.iter().any(|decoy| *decoy != decoys[0]),
            "spread over what users have"
        );
    }

    #[test]
    fn an_empty_file_refuses_everybody_in_the_usual_time() {
        let file = PasswordFile::parse("", [1; 32]).unwrap();
        assert!(file.is_empty());
        let check = file.check("anna");
        let PasswordHash::Argon2id { cost, .. } = &check.hash else {
            panic!("{check:?}")
        };
        assert_eq!(*cost, ArgonCost::default());
        assert!(!check.run(b""));
    }

    #[test]
    fn a_user_may_have_a_verifier_beside_the_hash_and_either_alone_judges_passwords() {
        let verifier = Verifier::derive(b"a", vec![5; 16], 4096);
        let text = with_user("", "anna", &[hash("a"), PasswordHash::Scram(verifier.clone())]);
        let text = with_user(&text, "bob", &[PasswordHash::Scram(verifier.clone())]);
        let file = PasswordFile::parse(&text, [1; 32]).unwrap();
        assert_eq!(file.check("anna").hash, hash("a"));
        assert!(file.check("bob").run(b"a"));
        assert!(!file.check("bob").run(b"b"));
        assert_eq!(file.scram("bob"), (verifier, true));
    }

    #[test]
    fn decoy_verifiers_look_genuine_and_stay_the_same() {
        let verifier = Verifier::derive(b"a", vec![5; 16], 5000);
        let text = with_user("", "bob", &[PasswordHash::Scram(verifier)]);
        let file = PasswordFile::parse(&text, [1; 32]).unwrap();
        let (first, is_real) = file.scram("nobody");
        assert!(!is_real);
        assert_eq!(first.iterations(), 5000);
        assert_eq!(file.scram("nobody").0, first);
        assert_ne!(file.scram("someone").0.salt(), first.salt());
    }

    #[test]
    fn decoy_salts_are_the_same_after_restarts_and_on_all_nodes() {
        let verifier = |salt: u8| PasswordHash::Scram(Verifier::derive(b"a", vec![salt; 16], 4096));
        let user =
            |text: String, number: u8| with_user(&text, &format!("user-{number}"), &[verifier(number)]);
        let text = (0..100).fold(String::new(), user);
        let salts = |text: &str, secret: u8| -> Vec<Vec<u8>> {
            let file = PasswordFile::parse(text, [secret; 32]).unwrap();
            let salt = |number| file.scram(&format!("no-{number}")).0.salt().to_vec();
            (0..100).map(salt).collect()
        };
        let before = salts(&text, 1);
        assert_eq!(before, salts(&text, 2), "another process, another node");
        // A changed password changes the salts of some unknown names, and keeps most of them.
        let changed = with_user(&text, "user-7", &[verifier(200)]);
        let after = salts(&changed, 1);
        let same = before.iter().zip(&after).filter(|(a, b)| a == b).count();
        assert!((50..100).contains(&same), "{same} of 100");
        // Knowing the password of one user is not enough to compute the salt of an unknown name.
        let one_line = hmac::Key::new(hmac::HMAC_SHA256, format!("\n{}\n", verifier(7)).as_bytes());
        for (number, salt) in before.iter().enumerate() {
            let guess = hmac::sign(&one_line, format!("no-{number}").as_bytes());
            assert_ne!(salt[..], guess.as_ref()[..16]);
        }
        assert_ne!(
            salts("", 1),
            salts("", 2),
            "with nobody in the file nothing is known to all"
        );
    }

    #[test]
    fn a_revision_changes_only_with_the_lines_of_its_user() {
        let before = with_user(&with_user("", "anna", &[hash("a")]), "bob", &[hash("b")]);
        let after = with_user(&before, "anna", &[hash("c")]);
        let [before, after] = [before, after].map(|text| PasswordFile::parse(&text, [1; 32]).unwrap());
        assert_eq!(before.revision("bob"), after.revision("bob"));
        assert_ne!(before.revision("anna"), after.revision("anna"));
        assert_eq!(before.revision("nobody"), None);
        assert_eq!(before.revision_with("anna", &hash("c")), after.revision("anna"));
    }

    #[test]
    fn blanks_around_names_and_hashes_are_ignored() {
        let text = format!("  # people\n  anna:{}\nbob :{} \t\n\t\n", hash("a"), hash("b"));
        let file = PasswordFile::parse(&text, [1; 32]).unwrap();
        assert_eq!(file.len(), 2);
        assert!(file.check("anna").run(b"a") && file.check("bob").run(b"b"));
        // The user is found when it is changed.
        let (kept, was_there) = without_user(&text, "bob");
        assert!(was_there && !kept.contains("bob"), "{kept}");
    }

    #[test]
    fn all_invalid_lines_are_reported() {
        let text = format!(
            "anna:{}\nbob\n:{}\ncarl:plain\nanna:{}\n",
            hash("a"),
            hash("a"),
            hash("b")
        );
        let errors = PasswordFile::parse(&text, [1; 32]).unwrap_err();
        let lines: Vec<usize> = errors.iter().map(|error| error.line).collect();
        assert_eq!(lines, [2, 3, 4, 5], "{errors:?}");
        assert!(!errors[2].to_string().contains("plain"), "{errors:?}");
    }

    #[test]
    fn replacing_or_removing_a_user_keeps_all_other_lines() {
        let text = with_user("# keep\nbob:x\n", "anna", &[hash("a")]);
        let text = with_user(&text, "anna", &[hash("b")]);
        assert_eq!(text, format!("# keep\nbob:x\nanna:{}\n", hash("b")));
        assert_eq!(without_user(&text, "anna"), ("# keep\nbob:x\n".to_owned(), true));
        assert_eq!(without_user("bob:x\n", "anna"), ("bob:x\n".to_owned(), false));
    }

    #[test]
    fn invalid_user_names_are_refused() {
        for name in ["", "#a", "a:b", "a\nb", "a\0", " a", "a "] {
            assert!(check_user_name(name).is_err(), "{name:?}");
        }
        for name in ["a", "a b", "ä", "a#", "$a"] {
            assert!(check_user_name(name).is_ok(), "{name:?}");
        }
    }
}
