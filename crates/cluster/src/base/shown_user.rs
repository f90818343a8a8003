//! User names as operators and subscribers see them. Some clients send a token as their name.

use std::borrow::Cow;

use aws_lc_rs::digest::{SHA256, digest};

const DIGEST_PREFIX: &str = "jwt:";

/// The user name for logs, lists and messages: a JWT is replaced by its digest.
///
/// The digest has no key, so it is the same on all nodes.
pub fn shown_user(user: &str) -> Cow<'_, str> {
    if !is_jwt(user) {
        return Cow::Borrowed(user);
    }
    let mut beginning = [0; 16];
    beginning.copy_from_slice(&digest(&SHA256, user.as_bytes()).as_ref()[..16]);
    Cow::Owned(format!("{DIGEST_PREFIX}{:032x}", u128::from_be_bytes(beginning)))
}

/// The form of a user name to compare with the `wanted` one, which may be a digest.
pub fn searched_user<'a>(user: &'a str, wanted: Option<&str>) -> Cow<'a, str> {
    if wanted.is_some_and(|wanted| wanted.starts_with(DIGEST_PREFIX)) {
        shown_user(user)
    } else {
        Cow::Borrowed(user)
    }
}

/// Whether a text has three parts in base64url, the first of which begins a JSON object.
fn is_jwt(text: &str) -> bool {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'=' | b'.');
    text.starts_with("eyJ") && text.split('.').count() == 3 && text.bytes().all(is_legal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_with_the_shape_of_a_jwt_are_replaced() {
        for name in ["", "a.b.c", "eyJa.b", "eyJa.b.c.d", "eyJa.b@example.com"] {
            assert_eq!(shown_user(name), name);
        }
        for token in ["eyJa.b-_.c==", "eyJa.b."] {
            let shown = shown_user(token);
            assert!(shown.starts_with(DIGEST_PREFIX), "{shown}");
            assert_eq!(shown_user(&shown), shown);
        }
    }
}
