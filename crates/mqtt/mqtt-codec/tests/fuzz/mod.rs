//! Checks of arbitrary bytes. The targets in `fuzz/` include these files, too.

mod decode;
mod split;

pub(crate) use decode::decode_stream;
pub(crate) use split::split_stream;
