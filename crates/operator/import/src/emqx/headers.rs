//! Converts the headers of HTTP requests, and moves a secret among them to its own file.

use std::collections::BTreeMap;

use access::secret_text::secret_mistake;
use anyhow::{Context, Result};

use super::object::Object;
use crate::output::{Lines, Output};

/// Headers that EMQX adds by default, and that only concern the transport.
const TRANSPORT: [&str; 3] = ["connection", "keep-alive", "cache-control"];
const SECRET_WORDS: [&str; 5] = ["auth", "key", "token", "secret", "password"];

/// Templates by the names of their headers, in lower case.
pub(super) type Headers = BTreeMap<String, String>;

/// Reads lists of headers, of which a later one overrides an earlier one.
pub(super) fn read(lists: &[Object<'_>], convert: impl Fn(&str) -> Result<String>) -> Result<Headers> {
    let mut headers = Headers::new();
    for header in lists.iter().flat_map(Object::children) {
        let name = header
            .name()
            .to_ascii_lowercase()
            .replace("content_type", "content-type");
        let value = header
            .text()
            .with_context(|| format!("the header `{name}` is not a text"))?;
        if !TRANSPORT.contains(&name.as_str()) {
            headers.insert(name, convert(value)?);
        }
    }
    Ok(headers)
}

/// Sets `headers`, `token_file` and `token_header`.
pub(super) fn write(mut headers: Headers, file_name: &str, lines: &mut Lines, output: &mut Output) {
    // Further secrets may be anywhere in a request.
    output.is_private = true;
    let is_token = |(name, value): &(&String, &String)| {
        let is_fixed = !value.trim().is_empty() && !value.contains("${") && secret_mistake(value).is_none();
        is_fixed && SECRET_WORDS.iter().any(|word| name.contains(word))
    };
    if let Some((name, value)) = headers.iter().find(is_token) {
        let name = name.clone();
        lines.path("token_file", &output.add_file(file_name, format!("{value}\n")));
        headers.remove(&name);
        lines.set("token_header", name);
    }
    if !headers.is_empty() {
        lines.set("headers", headers);
    }
}
