//! Short forms of the calls to `asn1-rs` that take certificates apart and put them together.

use x509_parser::asn1_rs::{Any, DerParser, FromDer, Sequence, SequenceIterator, ToDer};

/// The first byte of a SEQUENCE. The library's `Sequence` would also accept other classes of tags.
pub(crate) const SEQUENCE: u8 = 0x30;

/// The content of the element at the start, if it has this tag, and the bytes after the element.
pub(crate) fn split(tag: u8, der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (rest, element) = Any::from_der(der).ok()?;
    der.starts_with(&[tag]).then_some((element.data, rest))
}

/// All elements of a content. `None` if one is malformed.
pub(crate) fn elements(content: &[u8]) -> Option<Vec<Any<'_>>> {
    let elements = SequenceIterator::<Any<'_>, DerParser>::new(content);
    elements.map(Result::ok).collect()
}

/// A SEQUENCE whose content is the concatenation of the parts.
pub(crate) fn sequence(parts: &[&[u8]]) -> Option<Vec<u8>> {
    Sequence::new(parts.concat().into()).to_der_vec().ok()
}
