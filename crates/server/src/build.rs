//! Version information of this build.

/// Version of Flotilla.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Git commit, taken from the environment variable `FLOTILLA_COMMIT` of the build.
pub(crate) const COMMIT: &str = match option_env!("FLOTILLA_COMMIT") {
    Some(commit) => commit,
    None => "unknown",
};
/// Version of the Rust compiler.
pub(crate) const RUSTC: &str = env!("FLOTILLA_RUSTC");

/// The same for the API and the metrics.
pub(crate) const BUILD: admin::BuildInfo = admin::BuildInfo {
    version: VERSION,
    commit: COMMIT,
    rustc: RUSTC,
};
