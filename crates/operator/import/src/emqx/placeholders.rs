//! Rewrites texts with the placeholders of EMQX as templates of Flotilla.

use anyhow::{Context, Result};
use api::escaped;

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

/// Escapes a template of Flotilla for a form, but keeps its placeholders.
pub(super) fn for_form(template: &str) -> String {
    let escape = |piece: &str| match piece.split_once("${") {
        Some((before, name)) if !before.ends_with('$') => format!("{}${{{name}", escaped(before)),
        _ => escaped(&piece.replace("$${", "${")),
    };
    template.split_inclusive('}').map(escape).collect()
}
