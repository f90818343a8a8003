//! Runs `flotilla ctl` with a text on standard input.

use std::io::{Seek, Write};
use std::net::SocketAddr;

use anyhow::{Result, ensure};

/// Runs the command with these blank-separated arguments against a node, and returns its standard
/// output. An argument with blanks stands in single quotes.
///
/// # Errors
/// The command failed. The error has its exit status and its standard error.
pub fn ctl(admin: SocketAddr, line: &str, input: &str) -> Result<String> {
    let arguments = line
        .split('\'')
        .enumerate()
        .flat_map(|(index, piece)| match index % 2 {
            0 => piece.split_whitespace().collect(),
            _ => vec![piece],
        });
    let mut stdin = tempfile::tempfile()?;
    stdin.write_all(input.as_bytes())?;
    stdin.rewind()?;
    let output = crate::flotilla(admin)?
        .arg("ctl")
        .args(arguments)
        .stdin(stdin)
        .output()?;
    ensure!(
        output.status.success(),
        "ctl {line}: {}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}
