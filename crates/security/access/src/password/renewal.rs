//! Replaces hashes in a password file, and leaves everything else as it is.

use hash_maps::HashMap;

use super::PasswordHash;
use crate::is_comment;

/// A hash to be replaced by a stronger one.
#[derive(Debug, Clone)]
pub struct HashUpgrade {
    /// The user name.
    pub user: String,
    /// The old hash.
    pub old: PasswordHash,
    /// The new hash.
    pub new: PasswordHash,
}

/// Replaces the old hashes in the text of a password file. Also returns the renewals that were
/// applied: a line may have changed since it was read.
pub fn with_upgrades<'a>(text: &str, renewals: &'a [HashUpgrade]) -> (String, Vec<&'a HashUpgrade>) {
    let by_user: HashMap<&str, &HashUpgrade> = renewals
        .iter()
        .map(|renewal| (renewal.user.as_str(), renewal))
        .collect();
    let mut changed = String::with_capacity(text.len());
    let mut found = Vec::new();
    for line in text.split_inclusive(['\n', '\r']) {
        let renewed = renewed_line(line, &by_user);
        changed.push_str(renewed.as_ref().map_or(line, |(line, _)| line.as_str()));
        found.extend(renewed.map(|(_, renewal)| renewal));
    }
    (changed, found)
}

fn renewed_line<'a>(
    line: &str,
    by_user: &HashMap<&str, &'a HashUpgrade>,
) -> Option<(String, &'a HashUpgrade)> {
    let (name, rest) = line.split_once(':').filter(|_| !is_comment(line))?;
    // The first line may begin with a byte-order mark.
    let renewal = *by_user.get(name.trim_start_matches('\u{feff}').trim())?;
    let hash = rest.trim();
    let is_old = PasswordHash::parse(hash).is_ok_and(|hash| hash == renewal.old);
    is_old.then(|| {
        (
            format!("{name}:{}", rest.replace(hash, &renewal.new.to_string())),
            renewal,
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::password::ArgonCost;

    fn renewal(user: &str, old: &str) -> HashUpgrade {
        let cost = ArgonCost {
            memory_kib: 8,
            passes: 1,
            lanes: 1,
        };
        HashUpgrade {
            user: user.to_owned(),
            old: PasswordHash::parse(old).unwrap(),
            new: PasswordHash::argon2id(b"secret", [1; 16], cost),
        }
    }

    #[test]
    fn only_the_hash_in_a_line_is_replaced() {
        let old = "$sha256$$2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
        let other = "$sha256$c2FsdA$bede90386d450cea8b77b822f8887065e4e5abf132c2f9dccfcc7fbd4cba5e35";
        let renewals = [renewal("anna", old), renewal("bob", old), renewal("dora", old)];
        let new = renewals[0].new.to_string();
        for end in ["\n", "\r\n", "\r", "\n\n# anna:x\n"] {
            let text = |anna: &str| {
                format!(
                    "\u{feff} anna :\t{anna} {end}bob:{other}{end}annabel:{old}{end}#dora:{old}{end}last:{old}"
                )
            };
            let (changed, found) = with_upgrades(&text(old), &renewals);
            assert_eq!(changed, text(&new));
            let found: Vec<_> = found.iter().map(|renewal| renewal.user.as_str()).collect();
            assert_eq!(found, ["anna"], "the hash of bob has changed meanwhile");
            assert!(with_upgrades(&changed, &renewals).1.is_empty());
        }
    }
}
