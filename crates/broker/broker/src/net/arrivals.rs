//! Signals between a connection and its socket, with TLS or WebSocket in between. They are
//! thread-local flags, which works because a read begins and ends on one thread.

use std::cell::Cell;

thread_local! {
    static HAS_ARRIVED: Cell<bool> = const { Cell::new(false) };
    static IS_LAST_READ: Cell<bool> = const { Cell::new(false) };
}

/// Records that bytes were read from a client's socket.
pub(crate) fn note() {
    HAS_ARRIVED.set(true);
}

/// Records that the bytes so far belong to a WebSocket. If they contain MQTT, the read returns it.
pub(crate) fn forget() {
    HAS_ARRIVED.set(false);
}

/// Runs a read, and returns whether raw bytes arrived during it. They count for the keep alive,
/// although TLS returns nothing until a record is complete.
pub(crate) fn during<T>(read: impl FnOnce() -> T) -> (T, bool) {
    forget();
    let result = read();
    (result, HAS_ARRIVED.get())
}

/// Runs reads that cannot be repeated later, such as those of a closing connection. They also
/// return bytes that the kernel has received and the runtime has not reported yet.
pub(crate) fn as_last_reads<T>(reads: impl FnOnce() -> T) -> T {
    /// Also clears the flag after a panic, which ends only one task of the thread.
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            IS_LAST_READ.set(false);
        }
    }
    IS_LAST_READ.set(true);
    let _reset = Reset;
    reads()
}

/// Whether the present read runs within [`as_last_reads`].
pub(crate) fn is_last_read() -> bool {
    IS_LAST_READ.get()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bytes_read_during_the_call_count() {
        note();
        assert_eq!(during(|| 1), (1, false));
        assert_eq!(during(note), ((), true));
        assert_eq!(during(|| 1), (1, false));
    }
}
