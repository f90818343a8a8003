//! User names as operators and subscribers see them. Some clients send a token as their name.

use std::borrow::Cow;

use aws_lc_rs::digest::{SHA256, digest};

/// The start of the text that replaces a JWT.
pub const DIGEST_PREFIX: &str = "jwt:";
/// Length of `{"alg":"none"}` in base64. Ordinary names such as `honeyJar.a.b` have shorter parts.
const HEADER_BYTES_MIN: usize = 19;

/// The user name for logs, lists and messages: each JWT in it is replaced by its digest.
///
/// The digest has no key, so it is the same on all nodes.
pub fn shown_user(user: &str) -> Cow<'_, str> {
    let mut shown = String::new();
    let mut rest = user;
    while let Some((before, token, after)) = split_at_token(rest) {
        shown += &format!("{before}{DIGEST_PREFIX}{}", token_digest(token));
        rest = after;
    }
    if shown.is_empty() {
        Cow::Borrowed(user)
    } else {
        Cow::Owned(shown + rest)
    }
}

/// The first half of a token's SHA-256 in hexadecimal, which names the token without revealing it.
pub fn token_digest(token: &str) -> String {
    let mut beginning = [0; 16];
    beginning.copy_from_slice(&digest(&SHA256, token.as_bytes()).as_ref()[..16]);
    format!("{:032x}", u128::from_be_bytes(beginning))
}

/// The form of a user name to compare with the `wanted` one, which may be a digest.
pub fn searched_user<'a>(user: &'a str, wanted: Option<&str>) -> Cow<'a, str> {
    if wanted.is_some_and(|wanted| wanted.contains(DIGEST_PREFIX)) {
        shown_user(user)
    } else {
        Cow::Borrowed(user)
    }
}

/// The text before the first JWT, the JWT, and the text after it. A JWT has three parts in base64url,
/// the first of which begins a JSON object.
pub fn split_at_token(text: &str) -> Option<(&str, &str, &str)> {
    let mut rest = text;
    while rest.len() > HEADER_BYTES_MIN {
        let start = &rest[rest.find("eyJ")?..];
        rest = skip_base64(start);
        if start.len() - rest.len() >= HEADER_BYTES_MIN
            && let Some(claims) = rest.strip_prefix('.')
            && let Some(signature) = skip_base64(claims).strip_prefix('.')
        {
            let after = skip_base64(signature);
            let before = &text[..text.len() - start.len()];
            return Some((before, &start[..start.len() - after.len()], after));
        }
    }
    None
}

fn skip_base64(text: &str) -> &str {
    text.trim_start_matches(|next: char| next.is_ascii_alphanumeric() || matches!(next, '-' | '_' | '='))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "eyJhbGciOiJub25lIn0";

    #[test]
    fn only_names_with_the_shape_of_a_jwt_are_replaced() {
        for name in [
            "",
            "a.b.c",
            "H.b",
            "H.b@example.com",
            "honeyJar.kitchen.example.com",
        ] {
            let name = name.replace('H', HEADER);
            assert_eq!(shown_user(&name), name);
        }
        for token in ["H.b-_.c==", "H.b."] {
            let token = token.replace('H', HEADER);
            let shown = shown_user(&token);
            assert!(shown.starts_with(DIGEST_PREFIX), "{shown}");
            assert_eq!(shown_user(&shown), shown);
        }
    }

    #[test]
    fn tokens_are_replaced_anywhere_in_a_name() {
        let token = format!("{HEADER}.b.c");
        for form in ["Bearer T", "jwt_T", "T ", "äTö", "honeyJar.T", "T:T"] {
            let name = form.replace('T', &token);
            let expected = form.replace('T', &shown_user(&token));
            assert_eq!(shown_user(&name), expected);
            assert_eq!(searched_user(&name, Some(&expected)), expected);
        }
    }
}
