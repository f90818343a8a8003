//! Numbers that environment variables give to tests.

use anyhow::{Context, Result};

/// Value of an environment variable; `None` if it is not set.
///
/// # Errors
/// The value is not a number.
pub fn number_from_env(name: &str) -> Result<Option<u64>> {
    let Ok(text) = std::env::var(name) else {
        return Ok(None);
    };
    let number = text.parse();
    number
        .map(Some)
        .with_context(|| format!("{name}={text}: not a number"))
}
