//! Entry points for fuzzing: the parsers of configuration files and of PROXY protocol headers.

use std::path::Path;

use broker::proxy_protocol::{Progress, parse};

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

/// Parses the bytes as the beginning of a connection: once as a whole, and once cut off at a
/// position given by the first byte.
///
/// # Panics
/// The parsed header is longer than the input, or depends on the bytes behind it.
pub fn proxy_header(bytes: &[u8]) {
    let Some((cut, stream)) = bytes.split_first() else {
        return;
    };
    let whole = parse(stream);
    if let Ok(Progress::Complete(_, len)) = &whole {
        assert_eq!(
            whole,
            parse(&stream[..*len]),
            "the bytes behind the header change its meaning"
        );
        let partial = parse(&stream[..usize::from(*cut).min(len - 1)]);
        let Ok(Progress::Need(_) | Progress::NeedLine) = partial else {
            panic!("an incomplete header was not recognized as such: {partial:?}");
        };
    }
}
