//! Entry point of the `flotilla` program.

use std::process::ExitCode;

use command_line::{BuildInfo, Manual};

/// Unlike the system allocator, jemalloc returns memory to the system after many sessions or
/// messages were removed.
#[cfg(all(feature = "jemalloc", target_arch = "x86_64"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    command_line::main(BuildInfo {
        version: env!("CARGO_PKG_VERSION"),
        commit: env!("FLOTILLA_COMMIT"),
        rustc: env!("FLOTILLA_RUSTC"),
        manual: Manual {
            pages: include!(concat!(env!("OUT_DIR"), "/pages.rs")),
        },
    })
}
