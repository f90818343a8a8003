//! Splits a text into PEM blocks (RFC 7468). Lost line feeds, and those written as `\n`, are
//! repaired.
//!
//! `rustls_pki_types::pem` would skip a block whose first line is damaged or indented, and so lose
//! a certificate authority or a revocation list without notice. Its errors have no line number.
//! This parser refuses such files.

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// A PEM block.
pub(crate) struct Block {
    /// The type of the content, such as `CERTIFICATE`.
    pub(crate) label: String,
    /// The number of its first line, counted from 1.
    pub(crate) line: usize,
    /// The text between the first and the last line.
    pub(crate) body: String,
}

impl Block {
    /// The encoded bytes.
    pub(crate) fn decode(&self) -> Result<Vec<u8>, String> {
        let text: String = self.body.split_whitespace().collect();
        BASE64.decode(text).map_err(|_| {
            format!(
                "line {}: the `{}` that begins here is damaged: copy the file again",
                self.line, self.label
            )
        })
    }
}

/// All blocks of a text in order. Text between them is skipped.
pub(crate) fn read(text: &str) -> Result<Vec<Block>, String> {
    // Environment variables and JSON have `\n` for line feeds, and concatenated files have
    // byte-order marks inside.
    let text = text.replace("\\n", "\n").replace('\u{feff}', "");
    let (mut blocks, mut rest) = (Vec::new(), text.as_str());
    loop {
        rest = rest.trim_start();
        let line = 1 + text[..text.len() - rest.len()].matches('\n').count();
        if let Some(begun) = rest.strip_prefix(BEGIN) {
            let (block, after) = block(begun, line)?;
            blocks.push(block);
            rest = after;
            continue;
        }
        let (between, after) = rest.split_once('\n').unwrap_or((rest, ""));
        if !between.starts_with('#') && between.contains("BEGIN ") && between.contains(['-', '–', '—']) {
            return Err(format!(
                "line {line}: expected `-----BEGIN`, with five plain dashes at the beginning of the line"
            ));
        }
        if after.is_empty() {
            return Ok(blocks);
        }
        rest = after;
    }
}

/// Reads the rest of a block after `-----BEGIN `. Also returns the text behind the block.
fn block(begun: &str, line: usize) -> Result<(Block, &str), String> {
    let unfinished = |label: &str| {
        format!("line {line}: the `{label}` that begins here is incomplete: was the whole file copied?")
    };
    let (label, rest) = begun.split_once(DASHES).ok_or_else(|| unfinished("block"))?;
    let end = format!("-----END {label}{DASHES}");
    let (body, after) = rest.split_once(&end).ok_or_else(|| unfinished(label))?;
    if body.contains(DASHES) {
        return Err(unfinished(label));
    }
    let block = Block {
        label: label.to_owned(),
        line,
        body: body.to_owned(),
    };
    Ok((block, after))
}
