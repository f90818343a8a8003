//! The code blocks of the manual's pages, by section.

use anyhow::Result;

/// A fenced block of a page.
#[derive(Debug)]
pub(crate) struct CodeBlock {
    /// The heading above it.
    pub(crate) section: String,
    /// The word after the opening fence.
    pub(crate) language: String,
    /// Its lines, without the indentation of a list.
    pub(crate) text: String,
}

/// All blocks of a page, in their order.
pub(crate) fn code_blocks(page: &str) -> Result<Vec<CodeBlock>> {
    let text = crate::support::read(page)?;
    let mut lines = text.lines();
    let mut section = "";
    let mut blocks = Vec::new();
    while let Some(line) = lines.next() {
        if line.starts_with('#') {
            section = line.trim_start_matches(['#', ' ']);
        } else if let Some((indentation, language)) = line.split_once("```") {
            let inside = lines.by_ref().take_while(|line| line.trim() != "```");
            let inside: Vec<&str> = inside
                .map(|line| line.strip_prefix(indentation).unwrap_or(line))
                .collect();
            blocks.push(CodeBlock {
                section: section.to_owned(),
                language: language.to_owned(),
                text: inside.join("\n"),
            });
        }
    }
    Ok(blocks)
}
