//! Printing macros that escape control characters and direction marks. With `#[macro_use] extern
//! crate terminal`, they replace those of `std` in a whole crate, so that no message is forgotten.

use std::borrow::Cow;

/// Escapes a text, but keeps its lines and tabs.
pub fn plain_lines(text: &str) -> Cow<'_, str> {
    text_file::escape(text, &['\n', '\t'])
}

/// Like `std::eprint`, with [`plain_lines`].
#[macro_export]
macro_rules! eprint {
    ($($format:tt)+) => {
        ::std::eprint!("{}", $crate::plain_lines(&::std::format!($($format)+)))
    };
}

/// Like `std::eprintln`, with [`plain_lines`].
#[macro_export]
macro_rules! eprintln {
    ($($format:tt)+) => {
        ::std::eprintln!("{}", $crate::plain_lines(&::std::format!($($format)+)))
    };
}

/// Like `std::println`, with [`plain_lines`].
#[macro_export]
macro_rules! println {
    ($($format:tt)+) => {
        ::std::println!("{}", $crate::plain_lines(&::std::format!($($format)+)))
    };
}
