//! The will of a session. It is rarely read, so it is kept encoded, in a third of the memory.

use bytes::Bytes;
use cluster_proto::{Will, WillFacts};
use prost::Message;

use super::ShardState;
use super::deadlines::Due;
use super::dormant::DORMANT_MS;
use super::messages::size_of;
use super::session::SessionId;

#[derive(Debug)]
pub(crate) struct StoredWill {
    pub(crate) delay_s: u32,
    pub(crate) grace_s: u32,
    pub(crate) message_expiry_s: u32,
    /// The size of the message for limits and totals.
    pub(crate) size: u64,
    /// The payload, kept apart so that it is never copied.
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
            grace_s: will.grace_s,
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

impl ShardState {
    /// Removes a will with its deadline, and the session if nothing else was left of it.
    pub(super) fn take_will(&mut self, id: SessionId) -> Option<Box<StoredWill>> {
        let (client, session) = self.sessions.get_mut(id)?;
        let is_only_will = session.is_only_will();
        self.deadlines
            .cancel(session.will_due_ms.take(), Due::Will, client);
        if is_only_will {
            self.totals.sessions -= 1;
            return self.sessions.remove(id)?.1.will;
        }
        self.sessions.session_changed(id);
        self.sessions.replace_will(id, None)
    }

    /// The will of a session, without its payload.
    pub fn will_facts(&self, client: &str) -> Option<WillFacts> {
        let session = self.sessions.named(client)?;
        let will = session.will.as_ref()?.decode();
        let publication = will.publication?;
        // The end of the session cuts the delay short, but not the grace.
        let ends_at_ms = match session.expires_at_ms {
            Some(at_ms) if will.grace_s == 0 => at_ms,
            _ => u64::MAX,
        };
        let due_ms = session.will_due_ms.filter(|due_ms| *due_ms < DORMANT_MS);
        Some(WillFacts {
            topic: publication.topic,
            qos: publication.qos,
            retain: publication.retain,
            delay_s: will.delay_s,
            grace_s: will.grace_s,
            payload_bytes: publication.payload.len() as u64,
            due_ms: due_ms.map(|due_ms| due_ms.min(ends_at_ms)),
            is_timer: publication.timer.is_some(),
        })
    }
}
