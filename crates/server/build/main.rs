//! Gives `src/main.rs` the commit and the manual.
//!
//! Cargo compiles a whole package again after its build script has run, and everything that depends
//! on it. So this package has no library, and no library has a build script.

mod manual;
mod version;

fn main() {
    version::set_variables();
    manual::write_pages();
}
