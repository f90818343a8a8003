//! Suggestions for misspelled names.

// Counts letters to insert, remove, replace or swap with their neighbour.
use strsim::osa_distance as edits;

/// The candidate most similar to `word`, if any is similar enough.
pub(super) fn nearest<'a>(word: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let edits_max = (word.len() / 4).clamp(1, 3);
    let distance = |candidate: &str| {
        let by_letters = edits(word, candidate);
        // `max_connections` should suggest `connections_max`.
        let by_words = edits(&sorted_words(word), &sorted_words(candidate));
        by_letters.min(by_words)
    };
    candidates
        .map(|candidate| (distance(candidate), candidate))
        .filter(|(edits, _)| *edits <= edits_max)
        .min_by_key(|(edits, _)| *edits)
        .map(|(_, candidate)| candidate)
}

fn sorted_words(name: &str) -> String {
    let mut words: Vec<&str> = name.split(['_', '-']).collect();
    words.sort_unstable();
    words.join("_")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&str; 4] = ["connections_max", "connect_timeout", "receive_maximum", "bind"];

    #[test]
    fn misspelled_names_have_a_suggestion() {
        for (word, expected) in [
            ("recieve_maximum", Some("receive_maximum")),
            ("max_connections", Some("connections_max")),
            ("connection_max", Some("connections_max")),
            ("connect-timeout", Some("connect_timeout")),
            ("bnid", Some("bind")),
            ("colour", None),
            ("kind_", None),
            ("connections_rate_max", None),
            ("", None),
        ] {
            assert_eq!(nearest(word, NAMES.into_iter()), expected, "{word}");
        }
    }
}
