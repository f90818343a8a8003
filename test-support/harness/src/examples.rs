//! Code blocks of a Markdown page.

use std::path::Path;

use anyhow::{Context, Result};

/// A fenced code block.
#[derive(Debug, PartialEq, Eq)]
pub struct CodeBlock {
    /// The language after the opening fence: `sh`, `toml`.
    pub language: String,
    /// The lines of the block, without the indentation of a surrounding list.
    pub text: String,
}

impl CodeBlock {
    /// The file name for the block, from a comment in its first line: `# flotilla.toml`.
    pub fn file_name(&self) -> Option<&str> {
        let name = self.text.lines().next()?.strip_prefix("# ")?;
        let is_name = |character: char| character.is_ascii_alphanumeric() || ".-_".contains(character);
        name.chars().all(is_name).then_some(name)
    }
}

/// All fenced code blocks of a page, in order.
pub fn code_blocks(page: &str) -> Vec<CodeBlock> {
    let mut blocks = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        let Some((indentation, language)) = line.split_once("```") else {
            continue;
        };
        if !indentation.trim().is_empty() {
            continue;
        }
        let own = lines.by_ref().take_while(|line| line.trim() != "```");
        let own = own.map(|line| line.strip_prefix(indentation).unwrap_or(line).to_owned() + "\n");
        blocks.push(CodeBlock {
            language: language.to_owned(),
            text: own.collect(),
        });
    }
    blocks
}

/// The first block in this language on a page of the manual, such as `streams.md`.
pub fn example(page: &str, language: &str) -> Result<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../docs")
        .join(page);
    let blocks = code_blocks(&std::fs::read_to_string(path)?);
    let found = blocks.into_iter().find(|block| block.language == language);
    Ok(found.with_context(|| format!("{page} has no {language}"))?.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fences_and_list_indentation_are_removed() {
        let page = "1. Save it:\n\n   ```toml\n   # a.toml\n   [limits]\n   ```\n\n```\nplain\n```\n";
        let blocks = code_blocks(page);
        assert_eq!(blocks.len(), 2);
        assert_eq!(blocks[0].text, "# a.toml\n[limits]\n");
        assert_eq!(blocks[0].file_name(), Some("a.toml"));
        assert_eq!(blocks[1].text, "plain\n");
        assert_eq!(blocks[1].file_name(), None);
    }
}
