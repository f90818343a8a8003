//! The conditions of a search for sessions, and the comparison of texts in all searches.

impl crate::SessionQuery {
    /// Whether a session meets them. `node` is the node that its client is connected to.
    pub fn selects(&self, client: &str, user: &str, node: Option<u64>) -> bool {
        has_part(client, &self.client_part)
            && self.user.as_ref().is_none_or(|wanted| wanted == user)
            && self.connected.is_none_or(|wanted| wanted == node.is_some())
            && self.node.is_none_or(|wanted| Some(wanted) == node)
    }
}

/// Whether a text contains what an operator has searched for, in any letter case.
pub fn has_part(text: &str, part: &str) -> bool {
    if part.is_empty() {
        return true;
    }
    // A search may read millions of ids, so the usual ones need no allocation.
    if text.is_ascii() && part.is_ascii() {
        let mut windows = text.as_bytes().windows(part.len());
        return windows.any(|window| window.eq_ignore_ascii_case(part.as_bytes()));
    }
    text.to_uppercase().contains(&part.to_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_found_in_any_letter_case() {
        for (text, part) in [
            ("Meter-7", "mETER"),
            ("Zähler", "ZÄH"),
            ("ΟΔΟΣΑ", "οδος"),
            ("", ""),
        ] {
            assert!(has_part(text, part), "{part} in {text}");
        }
        assert!(!has_part("meter", "meter-7") && !has_part("zahler", "zäh"));
    }
}
