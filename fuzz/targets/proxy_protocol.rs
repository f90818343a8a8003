//! Arbitrary bytes at the start of a proxy's connection cause no panic, and a header does not
//! depend on what follows it.
#![no_main]

use broker::proxy_protocol::{Progress, parse};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| proxy_header(bytes));

/// Parses the bytes as the beginning of a connection: once as a whole, and once cut off at a
/// position given by the first byte.
///
/// # Panics
/// The parsed header is longer than the input, or depends on the bytes behind it.
fn proxy_header(bytes: &[u8]) {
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
