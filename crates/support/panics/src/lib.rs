//! The node's rule for panics: a panic ends the process, so that its supervisor restarts it.
//!
//! A node that has lost a task, or holds half-changed state, would look healthy and serve wrongly.
//! The exception is code inside [`contained`], which changes no shared state.

use std::backtrace::Backtrace;
use std::cell::Cell;
use std::io::{self, Write};
use std::panic::{self, AssertUnwindSafe, PanicHookInfo};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{process, thread};

use tracing::{Level, enabled, error};

/// Exit code after a panic, the same as that of any Rust program.
pub const EXIT_CODE: i32 = 101;
/// Limit for logging a fatal panic. The log may be a pipe that nobody reads.
const LOG_TIMEOUT: Duration = Duration::from_secs(5);

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// Makes a panic in any thread or task end the process after it is logged, unless it is
/// [`contained`].
pub fn exit_on_panic() {
    panic::set_hook(Box::new(|panic| match IS_CONTAINED.get() {
        true => log_contained(panic),
        false => log_and_exit(panic),
    }));
}

/// Restores Rust's own handling of panics, for a node that has stopped.
pub fn stop_exiting_on_panic() {
    drop(panic::take_hook());
}

/// Runs code whose panic only unwinds, and so ends its task instead of the process.
///
/// `work` must change no shared state, and nothing may depend on the task. Parsing one client's
/// input is such work: a packet that ended the process would end every node that it is sent to.
#[inline]
pub fn contained<T>(work: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        #[inline]
        fn drop(&mut self) {
            IS_CONTAINED.set(self.0);
        }
    }
    let _restore = Restore(IS_CONTAINED.replace(true));
    work()
}

/// Like [`contained`], for each poll of a future.
pub fn contained_future<F: Future + Unpin>(mut future: F) -> impl Future<Output = F::Output> + Unpin {
    std::future::poll_fn(move |cx| contained(|| Pin::new(&mut future).poll(cx)))
}

/// Like [`contained`], but returns the panic, as for a library that reports errors by panicking.
///
/// # Errors
/// The payload of the panic. The caller must not rely on the state that `work` was changing.
pub fn catch<T>(work: impl FnOnce() -> T) -> thread::Result<T> {
    panic::catch_unwind(AssertUnwindSafe(|| contained(work)))
}

fn log_and_exit(panic: &PanicHookInfo<'_>) -> ! {
    // A watchdog thread ends the process if logging blocks. Failing to start it is no error.
    let _ = thread::Builder::new().spawn(|| {
        thread::sleep(LOG_TIMEOUT);
        process::exit(EXIT_CODE)
    });
    log(panic, &Backtrace::force_capture(), "panic: stopping the process");
    process::exit(EXIT_CODE)
}

/// Only the first one gets a backtrace: it is slow and long, and a client may repeat its packet.
fn log_contained(panic: &PanicHookInfo<'_>) {
    static IS_FIRST: AtomicBool = AtomicBool::new(true);
    let backtrace = match IS_FIRST.swap(false, Ordering::Relaxed) {
        true => Backtrace::force_capture(),
        false => Backtrace::disabled(),
    };
    log(
        panic,
        &backtrace,
        "contained panic: one connection or operation failed",
    );
}

fn log(panic: &PanicHookInfo<'_>, backtrace: &Backtrace, summary: &str) {
    let reason = panic.payload_as_str().unwrap_or("unknown");
    let location = panic.location().map(ToString::to_string).unwrap_or_default();
    if enabled!(Level::ERROR) {
        error!(reason, %location, %backtrace, "{summary}");
    } else {
        // No log level hides a panic.
        let _ = writeln!(io::stderr(), "{summary}: {reason:?} at {location}\n{backtrace}");
    }
}
