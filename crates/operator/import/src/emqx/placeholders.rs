//! Rewrites texts with the placeholders of EMQX as templates of Flotilla.

use anyhow::{Context, Result};

/// Replaces each `${NAME}` by the result of `convert`, which gets the name and the text so far.
pub(super) fn replace(
    mut text: &str,
    mut convert: impl FnMut(&str, &str) -> Result<String>,
) -> Result<String> {
    let mut result = String::new();
    while let Some((before, rest)) = text.split_once("${") {
        let (name, after) = rest.split_once('}').context("a placeholder has no `}`")?;
        anyhow::ensure!(
            !before.ends_with('$'),
            "`$` before a placeholder is not supported"
        );
        result.push_str(before);
        let converted = convert(name, &result)?;
        result.push_str(&converted);
        text = after;
    }
    Ok(result + text)
}

/// Escapes a text for a URL or a form.
pub(super) fn percent_encoded(text: &str) -> String {
    let mut result = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            result.push(byte.into());
        } else {
            result.push_str(&format!("%{byte:02X}"));
        }
    }
    result
}

/// Escapes a template of Flotilla for a form, but keeps its placeholders.
pub(super) fn for_form(template: &str) -> String {
    let escaped = |piece: &str| match piece.split_once("${") {
        Some((before, name)) if !before.ends_with('$') => format!("{}${{{name}", percent_encoded(before)),
        _ => percent_encoded(&piece.replace("$${", "${")),
    };
    template.split_inclusive('}').map(escaped).collect()
}
