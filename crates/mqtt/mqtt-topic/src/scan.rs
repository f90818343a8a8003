//! Searches short texts, such as the topic of every message, for a kind of byte.

/// Whether any byte of a text passes `test`. This is fast only if `test` has no branches: combine
/// its conditions with `|`, not with `||` or `matches!`.
#[inline]
pub fn has_byte(text: &str, test: impl Fn(u8) -> bool) -> bool {
    in_blocks::<16>(text.as_bytes(), &test)
        .or_else(|| in_blocks::<8>(text.as_bytes(), &test))
        .unwrap_or_else(|| text.bytes().any(test))
}

/// Tests `N` bytes at once, or returns `None` if there are fewer. The last block overlaps the
/// others, because a loop over the remaining bytes would take longer than all blocks.
#[inline]
fn in_blocks<const N: usize>(bytes: &[u8], test: impl Fn(u8) -> bool) -> Option<bool> {
    // An early exit would keep the compiler from using vector instructions.
    let is_in = |block: &[u8; N]| block.iter().fold(false, |found, byte| found | test(*byte));
    Some(is_in(bytes.last_chunk()?) || bytes.as_chunks().0.iter().any(is_in))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_is_found_at_each_place_of_each_length() {
        let is_mark = |byte| byte == b'#';
        for length in 0..50 {
            let plain = "a".repeat(length);
            assert!(!has_byte(&plain, is_mark), "{plain}");
            for place in 0..length {
                let mut marked = plain.clone();
                marked.replace_range(place..=place, "#");
                assert!(has_byte(&marked, is_mark), "{marked}");
            }
        }
    }
}
