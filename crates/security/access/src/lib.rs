//! Authentication and authorization: passwords, tokens, certificates, SCRAM, access rules and
//! back-off. Texts, times and random bytes go in; decisions come out. The broker does all I/O.

pub mod backoff;
mod base64;
mod certificate;
mod cidr;
mod client_id;
pub mod failure_budget;
pub mod http_auth;
pub mod jwt;
pub mod password;
mod principal;
mod recent;
pub mod rules;
pub mod scram;
pub mod secret_text;

pub use certificate::{Certificate, CertificateName, common_names};
pub use cidr::{Cidr, CidrError};
pub use client_id::ClientIds;
pub use principal::Principal;
pub use recent::RecentMap;

/// Maximum number of invalid lines named in an error.
const LINES_NAMED_MAX: usize = 5;

/// An invalid line of a file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct LineError {
    /// The line number, counted from 1.
    pub line: usize,
    /// The mistake. Never contains a hash or a key.
    pub message: String,
}

impl LineError {
    /// Names the first invalid lines of a file, and counts the others.
    pub fn summary(errors: &[Self]) -> String {
        let mut messages: Vec<String> = errors.iter().take(LINES_NAMED_MAX).map(Self::to_string).collect();
        if errors.len() > LINES_NAMED_MAX {
            messages.push(format!("and {} more", errors.len() - LINES_NAMED_MAX));
        }
        messages.join("; ")
    }

    /// Calls `read` with the number and the trimmed text of each line that is not blank or a
    /// comment, and collects its errors.
    pub(crate) fn of_lines<E: Into<String>>(
        text: &str,
        mut read: impl FnMut(usize, &str) -> Result<(), E>,
    ) -> Vec<Self> {
        let mut errors = Vec::new();
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !is_comment(line)) {
            if let Err(message) = read(number, line.trim()) {
                errors.push(Self::new(number, message));
            }
        }
        errors
    }

    pub(crate) fn new(line: usize, message: impl Into<String>) -> Self {
        Self {
            line,
            message: message.into(),
        }
    }
}

/// Whether a line of a file is blank or a comment.
fn is_comment(line: &str) -> bool {
    let line = line.trim_start();
    line.is_empty() || line.starts_with('#')
}
