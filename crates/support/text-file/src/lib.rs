//! Reads text files as saved by editors, Windows and spreadsheets. Byte-order marks are removed,
//! and line ends become line feeds.
//!
//! A file is in UTF-8, unless it starts with the byte-order mark of UTF-16. Anything else is refused,
//! and the error names the line.
//!
//! [`StagedFile`] writes files, so that a failure never leaves a part of one. [`escape`] makes
//! text from others safe to show.

mod escape;
mod staged;

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

pub use escape::{escape, needs_escape};
pub use staged::{NewFileMode, StagedFile, SyncedFile};

/// Maximum size of a file in bytes.
pub const BYTES_MAX: u64 = 256 << 20;

/// A file that cannot be read as text. The message includes the cause, so a chain of errors must not
/// repeat it: no field is named `source`.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file cannot be opened or read.
    #[error("{}: {cause}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        cause: io::Error,
    },
    /// The path is a directory, a pipe or a device.
    #[error("{} is not a regular file", path.display())]
    NotRegular {
        /// The path.
        path: PathBuf,
    },
    /// The file is larger than [`BYTES_MAX`].
    #[error("{} is larger than {} MiB", path.display(), BYTES_MAX >> 20)]
    TooLarge {
        /// The file.
        path: PathBuf,
    },
    /// The text has another encoding.
    #[error("{}, {cause}", path.display())]
    Encoding {
        /// The file.
        path: PathBuf,
        /// The line.
        cause: EncodingError,
    },
}

/// Bytes that are not UTF-8 text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "line {line}: this is not UTF-8 text. Save the file as UTF-8, or convert it: iconv -f ENCODING -t UTF-8, \
     where ENCODING is often WINDOWS-1252 or UTF-16"
)]
pub struct EncodingError {
    /// The line number, counted from 1.
    pub line: usize,
}

/// Reads a text from a file or a pipe.
///
/// # Errors
/// The file cannot be opened, is too large, or has another encoding.
pub fn read(path: &Path) -> Result<String, FileError> {
    let bytes = read_to_end(path)?;
    decode(&bytes).map_err(|cause| FileError::Encoding {
        path: path.to_path_buf(),
        cause,
    })
}

/// Reads a text from a regular file. Pipes are refused: opening one would wait for a writer, and a
/// second read would find it empty.
///
/// # Errors
/// The path is not a regular file, or the file cannot be opened, is too large, or has another encoding.
pub fn read_regular(path: &Path) -> Result<String, FileError> {
    ensure_regular(path)?;
    read(path)
}

/// Reads the bytes of a regular file.
///
/// # Errors
/// The path is not a regular file, or the file cannot be opened or is too large.
pub fn read_bytes(path: &Path) -> Result<Vec<u8>, FileError> {
    ensure_regular(path)?;
    read_to_end(path)
}

fn ensure_regular(path: &Path) -> Result<(), FileError> {
    let path = path.to_path_buf();
    match std::fs::metadata(&path) {
        Ok(metadata) if metadata.is_file() => Ok(()),
        Ok(_) => Err(FileError::NotRegular { path }),
        Err(cause) => Err(FileError::Io { path, cause }),
    }
}

fn read_to_end(path: &Path) -> Result<Vec<u8>, FileError> {
    let failed = |cause| FileError::Io {
        path: path.to_path_buf(),
        cause,
    };
    let file = File::open(path).map_err(failed)?;
    let bytes = read_at_most(file, BYTES_MAX).map_err(failed)?;
    bytes.ok_or_else(|| FileError::TooLarge {
        path: path.to_path_buf(),
    })
}

/// Reads a source to its end. `None`: it has more than `bytes_max` bytes.
///
/// # Errors
/// The source cannot be read.
pub fn read_at_most(source: impl Read, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    let length = source.take(bytes_max + 1).read_to_end(&mut bytes)?;
    Ok((length as u64 <= bytes_max).then_some(bytes))
}

/// Decodes the content of a file.
///
/// # Errors
/// The bytes have another encoding, or are binary data.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    // Zero bytes are valid UTF-8, but only binary data and UTF-16 without a mark have them.
    let is_wrong =
        |character| character == '\0' || (is_malformed && character == char::REPLACEMENT_CHARACTER);
    if let Some(at) = text.find(is_wrong) {
        let line = 1 + text[..at].matches('\n').count();
        return Err(EncodingError { line });
    }
    // Concatenated files have byte-order marks at later lines.
    Ok(text.replace("\n\u{feff}", "\n"))
}

/// The lines that are not empty, with their numbers counted from 1, and without trailing white
/// space.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().map(str::trim_end).zip(1..);
    lines
        .filter(|(line, _)| !line.is_empty())
        .map(|(line, number)| (number, line))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

    fn utf_16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    #[test]
    fn line_ends_and_byte_order_marks_do_not_change_the_text() {
        let clean = "first\nsecond: ü \u{fffd} 🔧\n\nlast\n";
        let windows = clean.replace('\n', "\r\n");
        let old_mac = clean.replace('\n', "\r");
        for saved in [clean, &windows, &old_mac] {
            assert_eq!(decode(saved.as_bytes()).unwrap(), clean);
            let marked = [BYTE_ORDER_MARK, saved.as_bytes()].concat();
            assert_eq!(decode(&marked).unwrap(), clean);
            let joined = marked.repeat(2);
            assert_eq!(decode(&joined).unwrap(), clean.repeat(2));
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let marked = utf_16(&format!("\u{feff}{saved}"), order);
                assert_eq!(decode(&marked).unwrap(), clean);
                assert_eq!(decode(&marked.repeat(2)).unwrap(), clean.repeat(2));
            }
        }
    }

    #[test]
    fn other_encodings_are_refused_with_their_line() {
        let line = |bytes: &[u8]| decode(bytes).unwrap_err().line;
        assert_eq!(line(&utf_16("a\nb", u16::to_le_bytes)), 1);
        assert_eq!(line(&utf_16("a\nb", u16::to_be_bytes)), 1);
        assert_eq!(line(b"one\r\ntwo\r\nM\xfcller\r\n"), 3);
        assert_eq!(line(b"one\rM\xfcller\r"), 2);
        // UTF-16 that ends within a character, UTF-32, and gzip.
        assert_eq!(line(b"\xff\xfea\0\n\0b"), 2);
        assert_eq!(line(b"\xff\xfe\0\0a\0\0\0"), 1);
        assert_eq!(line(b"\x1f\x8b\x08\0"), 1);
    }

    #[test]
    fn lines_keep_their_numbers_without_trailing_white_space() {
        let found: Vec<_> = lines("\n a \t\n\n   \nb").collect();
        assert_eq!(found, [(2, " a"), (5, "b")]);
    }

    #[test]
    fn an_error_names_the_file() {
        let files = tempfile::tempdir().unwrap();
        let path = files.path().join("users.txt");
        assert!(read(&path).unwrap_err().to_string().contains("users.txt: "));
        std::fs::write(&path, b"anna\nM\xfcller\n").unwrap();
        let error = read(&path).unwrap_err().to_string();
        assert!(error.contains("users.txt, line 2: "), "{error}");
        assert_eq!(read_bytes(&path).unwrap(), b"anna\nM\xfcller\n");
    }

    #[test]
    fn reading_stops_beyond_the_limit() {
        assert_eq!(read_at_most(b"abc".as_slice(), 3).unwrap().unwrap(), b"abc");
        assert_eq!(read_at_most(io::repeat(b'a'), 3).unwrap(), None);
    }

    #[test]
    fn a_directory_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let refused = read_regular(folder.path()).unwrap_err();
        assert!(matches!(refused, FileError::NotRegular { .. }), "{refused}");
    }

    #[test]
    fn an_error_states_its_cause_once() {
        let folder = tempfile::tempdir().unwrap();
        let latin = folder.path().join("latin");
        std::fs::write(&latin, b"h\xe4fen").unwrap();
        for (path, cause) in [
            (latin, "not UTF-8"),
            (folder.path().join("missing"), "No such file"),
        ] {
            let error = read(&path).unwrap_err();
            assert!(error.to_string().contains(cause), "{error}");
            assert!(std::error::Error::source(&error).is_none(), "{error}");
        }
    }
}
