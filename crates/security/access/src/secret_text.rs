//! Detects quotes, variable names, comments and placeholders around a secret in a file or a
//! variable.

/// Minimum length of a variable name. A shorter one may be the beginning of a secret.
const NAME_CHARS_MIN: usize = 3;
const TOKEN_NAME_BYTES_MAX: usize = 30;

/// Describes text around a secret, and how to fix it. Returns `None` if there is none. The message
/// does not contain the text.
pub fn secret_mistake(text: &str) -> Option<&'static str> {
    let is_comment = ["#", "//", ";"].iter().any(|sign| text.starts_with(sign)) && text.contains(' ');
    if is_comment {
        return Some("is a comment");
    }
    if is_placeholder(text) {
        return Some("is a placeholder that was not replaced");
    }
    if has_name(text) {
        return Some("has a name in front of it, as in `NAME=value`: write the value alone");
    }
    let closed = text.trim_end_matches([',', ';']);
    let is_quoted = ['"', '\'', '`', '“', '„', '‘']
        .iter()
        .any(|open| closed.starts_with(*open) && closed.ends_with(closing(*open)));
    is_quoted.then_some("has quotes around it: write it without them")
}

/// Splits `tenant=NAME REST` into the tenant that a token is bound to, and the rest.
pub fn split_tenant(text: &str) -> (Option<&str>, &str) {
    match text
        .strip_prefix("tenant=")
        .and_then(|rest| rest.split_once([' ', '\t']))
    {
        Some((tenant, rest)) => (Some(tenant), rest.trim_start()),
        None => (None, text),
    }
}

/// Splits `@NAME TOKEN` into its parts, and skips a tenant in front. A name is shorter than any
/// token, which may begin with `@`.
pub fn split_name(text: &str) -> (Option<&str>, &str) {
    let (_, text) = split_tenant(text);
    match text
        .strip_prefix('@')
        .and_then(|rest| rest.split_once([' ', '\t']))
    {
        Some((name, token)) if (1..=TOKEN_NAME_BYTES_MAX).contains(&name.len()) => {
            (Some(name), token.trim_start())
        }
        _ => (None, text),
    }
}

fn closing(quote: char) -> &'static [char] {
    match quote {
        '"' => &['"'],
        '\'' => &['\''],
        '`' => &['`'],
        '‘' => &['’'],
        _ => &['”', '“'],
    }
}

/// Whether a text is a template's placeholder: `${NAME}`, `$(command)`, `{{ name }}` or `<name>`.
fn is_placeholder(text: &str) -> bool {
    [("${", "}"), ("$(", ")"), ("{{", "}}"), ("<", ">")]
        .iter()
        .any(|(open, close)| text.starts_with(open) && text.ends_with(close))
}

/// Whether a text begins with an assignment: `NAME=`, `export NAME=` or `name: `. A random secret
/// rarely begins with three or more letters of one case before its first symbol.
fn has_name(text: &str) -> bool {
    let text = text.strip_prefix("export ").unwrap_or(text);
    let Some(end) = text.find(|character: char| !character.is_ascii_alphanumeric() && character != '_')
    else {
        return false;
    };
    let (name, rest) = text.split_at(end);
    let value = rest.strip_prefix('=').or_else(|| rest.strip_prefix(": "));
    let value = value.or_else(|| rest.strip_prefix(" = "));
    // Base64 may end with `=`, but nothing follows it.
    let has_value = value.is_some_and(|value| !value.trim_start_matches('=').is_empty());
    let letters = || name.chars().filter(char::is_ascii_alphabetic);
    let is_word = letters().all(|letter| letter.is_ascii_uppercase())
        || letters().all(|letter| letter.is_ascii_lowercase())
        || ["secret", "key", "token", "password"]
            .iter()
            .any(|word| name.to_ascii_lowercase().ends_with(word));
    let starts_as_name = name.starts_with(|first: char| !first.is_ascii_digit());
    has_value && is_word && starts_as_name && letters().count() >= NAME_CHARS_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_names_comments_and_placeholders_are_detected() {
        for secret in [
            "0123456789abcdef0123456789abcdef",
            "3q2+7wABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijk=",
            "MFRGGZDFMZTWQ2LKNNWG23TPOBYXE43UOV3HO6DZPI======",
            "it's=\"fine\" to have signs: inside {of} it",
            "#0123456789abcdef0123456789abcdef",
            "\"only one quote",
        ] {
            assert_eq!(secret_mistake(secret), None, "{secret}");
        }
        for (text, expected) in [
            ("\"0123456789abcdef\"", "quotes"),
            ("'0123456789abcdef',", "quotes"),
            ("“0123456789abcdef”", "quotes"),
            ("JWT_SECRET=0123456789abcdef", "NAME=value"),
            ("export TOKEN='0123456789abcdef'", "NAME=value"),
            ("jwtSecret=0123456789abcdef", "NAME=value"),
            ("secret: 0123456789abcdef", "NAME=value"),
            ("# to be filled in by the secret store", "comment"),
            ("${SECRET_OF_THE_ISSUER}", "placeholder"),
            ("{{ .Values.secret }}", "placeholder"),
        ] {
            let said = secret_mistake(text).unwrap_or_default();
            assert!(said.contains(expected), "{text}: {said}");
        }
    }
}
