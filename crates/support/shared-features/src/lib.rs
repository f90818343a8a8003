//! Turns on features of dependencies, so that all usual commands share one build. It has no code.
//!
//! Cargo gives a dependency only the features that the selected packages ask for. One different
//! feature compiles that dependency again, and every crate above it. Without this crate, `cargo run`,
//! `cargo test` and `cargo test -p broker` would each compile the broker.
//!
//! `cluster` depends on this crate. The crates below it do not, so their tests build little.
//! `tests/tidy` names each feature that is missing from `Cargo.toml`.

// Cargo would otherwise report these as unused.
use {
    axum as _, base64 as _, md5 as _, num_traits as _, regex_automata as _, tokio_stream as _, zerocopy as _,
};
