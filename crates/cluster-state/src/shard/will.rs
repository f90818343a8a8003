//! The will of a session. It is rarely read, so it is kept encoded, in a third of the memory.

use bytes::Bytes;
use cluster_proto::Will;
use prost::Message;

use super::messages::size_of;

#[derive(Debug)]
pub(crate) struct StoredWill {
    pub(crate) delay_s: u32,
    pub(crate) message_expiry_s: u32,
    /// The size of the message for limits and totals.
    pub(crate) size: u64,
    /// Kept apart, so that a large payload is never copied.
    payload: Bytes,
    /// The will without its payload.
    encoded: Box<[u8]>,
}

impl StoredWill {
    pub(crate) fn encode(mut will: Will) -> Box<Self> {
        let size = will.publication.as_ref().map_or(0, size_of);
        let payload = match &mut will.publication {
            Some(publication) => std::mem::take(&mut publication.payload),
            None => Bytes::new(),
        };
        Box::new(Self {
            delay_s: will.delay_s,
            message_expiry_s: will.message_expiry_s,
            size,
            payload,
            encoded: will.encode_to_vec().into(),
        })
    }

    pub(crate) fn decode(&self) -> Will {
        let mut will = Will::decode(&*self.encoded).expect("`encode` has written these bytes");
        if let Some(publication) = &mut will.publication {
            publication.payload = self.payload.clone();
        }
        will
    }
}
