//! The entry point for fuzzing the parser of configuration files.

use std::path::Path;

use crate::config;

/// Parses a configuration file. The output of `check-config` for a valid configuration must be
/// valid, too.
///
/// # Panics
/// The output is not accepted, or an error has no message.
pub fn configuration(text: &str) {
    match config::from_text(Path::new("flotilla.toml"), text) {
        Ok(loaded) => {
            let shown = loaded.to_string();
            let again = config::from_text(Path::new("shown.toml"), &shown);
            assert!(
                again.is_ok(),
                "output is not a valid configuration: {shown}\n{:?}",
                again.err()
            );
        }
        Err(mistakes) => assert!(!mistakes.to_string().is_empty()),
    }
}
