//! `flotilla passwd`: adds, changes and removes users in a password file. The file is replaced
//! atomically: a running node reads either the old content or the new one.

use std::io::{self, BufRead, IsTerminal, Write};
use std::process::{Command, Stdio};

use access::password::{ArgonCost, PasswordHash, check_user_name, with_user, without_user};
use access::scram::Verifier;
use anyhow::{Context, bail, ensure};
use broker::edited_file;
use text_file::{NewFileMode, StagedFile};

use crate::arguments::PasswdArguments;

/// Iterations of a SCRAM verifier. Fewer than OWASP recommends for stored hashes, because the
/// client computes them at each login.
const SCRAM_ITERATIONS: u32 = 15_000;

pub(crate) fn run(arguments: &PasswdArguments) -> anyhow::Result<()> {
    // A running node may be upgrading an old hash in the same file.
    let _lock = edited_file::lock(&arguments.file);
    let (path, user) = (&arguments.file, &arguments.user);
    check_user_name(user).map_err(anyhow::Error::msg)?;
    let text = match path.exists() || arguments.delete {
        true => text_file::read_regular(path)?,
        false => String::new(),
    };
    let text = if arguments.delete {
        let (text, was_there) = without_user(&text, user);
        ensure!(was_there, "{}: no such user: `{user}`", path.display());
        text
    } else {
        let password = read_password()?;
        with_user(&text, user, &hashes(&password, arguments.scram)?)
    };
    StagedFile::create(path, NewFileMode::Private)
        .and_then(|file| file.finish(&text)?.commit())
        .with_context(|| format!("writing {}", path.display()))?;
    eprintln!(
        "{} updated. Running nodes reload it by themselves (`node.watch_files`), or on SIGHUP",
        path.display()
    );
    Ok(())
}

/// The hashes to store for a password.
pub(crate) fn hashes(password: &str, scram: bool) -> anyhow::Result<Vec<PasswordHash>> {
    ensure!(!password.is_empty(), "the password is empty");
    let mut hashes = vec![PasswordHash::argon2id(
        password.as_bytes(),
        rand::random(),
        ArgonCost::default(),
    )];
    if scram {
        // Clients normalize other characters before they hash the password (SASLprep, RFC 4013),
        // and not all in the same way.
        ensure!(
            password.is_ascii(),
            "a password for --scram may only contain ASCII characters"
        );
        let salt: [u8; 16] = rand::random();
        let verifier = Verifier::derive(password.as_bytes(), salt.to_vec(), SCRAM_ITERATIONS);
        hashes.push(PasswordHash::Scram(verifier));
    }
    Ok(hashes)
}

/// Prompts twice on a terminal, without echo. Otherwise, reads the first line of standard input.
pub(crate) fn read_password() -> anyhow::Result<String> {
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

#[cfg(test)]
mod tests {
    use access::password::PasswordFile;

    use super::*;

    #[test]
    fn stored_hashes_accept_the_password() {
        let text = with_user("", "anna", &hashes("secret", true).unwrap());
        let file = PasswordFile::parse(&text, [0; 32]).unwrap();
        assert!(file.check("anna").run(b"secret"));
        assert!(file.scram("anna").1);
        assert!(hashes("", false).is_err());
        assert!(hashes("geheimnüs", true).is_err());
        assert!(hashes("geheimnüs", false).is_ok());
    }
}
