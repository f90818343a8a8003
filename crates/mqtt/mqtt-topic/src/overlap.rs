//! Filters that overlap, and the copies of a message for a client that has such subscriptions.

/// With more identifiers, a client gets a single copy. Otherwise it could multiply each message at will.
const COPIES_MAX: usize = 32;

/// The subscription identifiers of each copy, if a client gets one copy for each different identifier.
/// There is at least one copy. [MQTT-3.3.4-5]
pub fn copies_per_identifier(identifiers: &[u32]) -> Vec<&[u32]> {
    if identifiers.is_empty() || identifiers.len() > COPIES_MAX {
        return vec![identifiers];
    }
    let mut copies: Vec<&[u32]> = identifiers.chunks(1).collect();
    copies.sort_unstable();
    copies.dedup();
    copies
}

/// Whether any topic matches both filters.
pub fn overlaps(one: &str, other: &str) -> bool {
    // Leading wildcards do not match topics that begin with `$`. [MQTT-4.7.2-1]
    let is_wild = |filter: &str| filter.starts_with(['+', '#']);
    if (one.starts_with('$') && is_wild(other)) || (other.starts_with('$') && is_wild(one)) {
        return false;
    }
    levels_overlap(one, other)
}

/// Whether a topic can match both filters, if wildcards also match a first level with `$`.
pub fn levels_overlap(one: &str, other: &str) -> bool {
    let mut one = one.split('/');
    let mut other = other.split('/');
    loop {
        match (one.next(), other.next()) {
            (None, None) | (Some("#"), _) | (_, Some("#")) => return true,
            (Some(one), Some(other)) if one == other || one == "+" || other == "+" => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_different_identifier_has_a_copy_up_to_the_limit() {
        assert_eq!(copies_per_identifier(&[7, 2, 7]), [[2], [7]]);
        let many: Vec<u32> = (1..=33).collect();
        for (identifiers, copies) in [(0, 1), (32, 32), (33, 1)] {
            assert_eq!(copies_per_identifier(&many[..identifiers]).len(), copies);
        }
    }
}
