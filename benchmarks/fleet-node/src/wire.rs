//! The interface between `fleet-node` and `cargo xtask fleet`. Both compile this file, so that the
//! generator does not depend on the broker.

/// Port for links: sockets that carry the frames of many streams.
pub(crate) const LINK_PORT: u16 = 1884;
/// Port that answers each connection with one line. It is blank if the node's outboxes are empty.
pub(crate) const OUTBOX_PORT: u16 = 1885;
/// Bytes that are read from a link at a time.
pub(crate) const READ_BYTES: usize = 64 << 10;

/// One connection of one device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct StreamId {
    pub(crate) device: u32,
    pub(crate) attempt: u16,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum FrameKind {
    /// A new stream, with its first bytes.
    Open = 0,
    Data = 1,
    /// The end of a stream. The generator sends it for every stream, even if the node closed first.
    Close = 2,
    /// The listen backlog was full. The device repeats `Open`, as TCP repeats a SYN.
    Dropped = 3,
}

pub(crate) struct Frame<'a> {
    pub(crate) kind: FrameKind,
    pub(crate) id: StreamId,
    pub(crate) data: &'a [u8],
}

/// Appends a frame.
pub(crate) fn put(output: &mut Vec<u8>, kind: FrameKind, id: StreamId, data: &[u8]) {
    output.push(kind as u8);
    output.extend_from_slice(&id.device.to_le_bytes());
    output.extend_from_slice(&id.attempt.to_le_bytes());
    output.extend_from_slice(&(data.len() as u32).to_le_bytes());
    output.extend_from_slice(data);
}

/// Handles and removes the complete frames at the front of the input.
pub(crate) fn take_each(input: &mut Vec<u8>, mut handle: impl FnMut(Frame<'_>)) {
    let mut rest = input.as_slice();
    while let Some((frame, behind)) = split_frame(rest) {
        handle(frame);
        rest = behind;
    }
    input.drain(..input.len() - rest.len());
}

fn split_frame(input: &[u8]) -> Option<(Frame<'_>, &[u8])> {
    let (kind, rest) = input.split_first()?;
    let (device, rest) = rest.split_first_chunk()?;
    let (attempt, rest) = rest.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (data, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let kind = match kind {
        0 => FrameKind::Open,
        1 => FrameKind::Data,
        2 => FrameKind::Close,
        _ => FrameKind::Dropped,
    };
    let id = StreamId {
        device: u32::from_le_bytes(*device),
        attempt: u16::from_le_bytes(*attempt),
    };
    Some((Frame { kind, id, data }, rest))
}
