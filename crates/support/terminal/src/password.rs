//! Reads a password from standard input.

use std::io::{self, BufRead, IsTerminal, Write};
use std::process::{Command, Stdio};

use anyhow::{Context, bail};

/// Prompts twice on a terminal, without echo. Otherwise, reads the first line of standard input.
pub fn read_password() -> anyhow::Result<String> {
    if !io::stdin().is_terminal() {
        return read_line();
    }
    let first = ask("Password: ")?;
    if ask("Repeat the password: ")? != first {
        bail!("the passwords do not match");
    }
    Ok(first)
}

fn ask(prompt: &str) -> anyhow::Result<String> {
    eprint!("{prompt}");
    io::stderr().flush()?;
    let echo = |mode| Command::new("stty").arg(mode).stdin(Stdio::inherit()).status();
    let is_hidden = echo("-echo").is_ok_and(|status| status.success());
    let line = read_line();
    if is_hidden {
        let _ = echo("echo");
        eprintln!();
    }
    line
}

fn read_line() -> anyhow::Result<String> {
    let mut line = String::new();
    io::stdin()
        .lock()
        .read_line(&mut line)
        .context("reading the password")?;
    let line = line.trim_start_matches('\u{feff}');
    let line = line.strip_suffix('\n').unwrap_or(line);
    Ok(line.strip_suffix('\r').unwrap_or(line).to_owned())
}
