//! The layout of each type of chunk in `mosquitto.db`. A chunk refers only to earlier ones.

use api::SavedSubscription;

use super::cursor::Cursor;
use super::{Client, Damage, Database, Message, QueueEntry, Stage};

// Types of chunks.
pub(super) const SETTINGS: u32 = 1;
const MESSAGE: u32 = 2;
const DELIVERY: u32 = 3;
const RETAINED: u32 = 4;
const SUBSCRIPTION: u32 = 5;
pub(super) const CLIENT: u32 = 6;

// States of a delivery. In the others, a message for the client may have been sent.
const RESEND_PUBREL: u8 = 6;
const AWAIT_PUBCOMP: u8 = 9;
const QUEUED: u8 = 11;

/// The only MQTT property of a delivery.
const SUBSCRIPTION_IDENTIFIER: u8 = 0x0b;

/// Builds a database from the chunks of a file.
pub(super) struct ChunkReader<'a> {
    database: Database<'a>,
    version: u32,
    /// Mosquitto up to 2.0.15 gives anonymous clients the user name of an earlier client. The first
    /// of them has stray bytes after that name, but the next looks valid. So no name can be trusted.
    has_false_users: bool,
}

impl<'a> ChunkReader<'a> {
    /// Reads the first chunk.
    pub(super) fn start(version: u32, file: &mut Cursor<'a>) -> Result<Self, Damage> {
        if file.u32()? != SETTINGS {
            return Err(file.damage("the chunk of settings is missing"));
        }
        let mut chunk = take_chunk(file)?;
        let _last_message_id = chunk.u64()?;
        let is_from_shutdown = chunk.u8()? != 0;
        if chunk.u8()? != 8 {
            return Err(chunk.damage("message ids are not 8 bytes long"));
        }
        let _padding = chunk.u16()?;
        chunk.skip_padding(0)?;
        chunk.end()?;
        Ok(Self {
            database: Database {
                is_from_shutdown,
                ..Database::default()
            },
            version,
            has_false_users: false,
        })
    }

    pub(super) fn read_next(&mut self, file: &mut Cursor<'a>) -> Result<(), Damage> {
        let read: fn(&mut Self, &mut Cursor<'a>) -> Result<(), Damage> = match file.u32()? {
            MESSAGE => Self::read_message,
            CLIENT => Self::read_client,
            DELIVERY => Self::read_delivery,
            SUBSCRIPTION => Self::read_subscription,
            RETAINED => Self::read_retained,
            other => return Err(file.damage(format!("unexpected chunk of type {other}"))),
        };
        let mut chunk = take_chunk(file)?;
        read(self, &mut chunk)?;
        chunk.end()
    }

    pub(super) fn finish(mut self) -> Database<'a> {
        if self.has_false_users {
            for client in self.database.clients.values_mut() {
                client.user = "";
            }
        }
        self.database
    }

    fn read_message(&mut self, chunk: &mut Cursor<'a>) -> Result<(), Damage> {
        let id = chunk.u64()?;
        if self.database.messages.contains_key(&id) {
            return Err(chunk.damage(format!("message {id} is repeated")));
        }
        let expires_at_s = chunk.time()?;
        let payload_length = chunk.u32()?;
        let _packet_id = chunk.u16()?;
        let publisher_length = chunk.u16()?;
        let user_length = chunk.u16()?;
        let topic_length = chunk.u16()?;
        let _port = chunk.u16()?;
        let qos = chunk.u8_up_to(2, "QoS")?;
        let retain = chunk.u8()? != 0;
        let publisher = chunk.text(publisher_length, "client id")?;
        let _user = chunk.bytes(user_length.into())?;
        let message = Message {
            topic: chunk.text(topic_length, "topic")?,
            payload: chunk.bytes(payload_length as usize)?,
            properties: chunk.properties()?.rest(),
            publisher,
            qos,
            retain,
            expires_at_s,
        };
        self.database.messages.insert(id, message);
        Ok(())
    }

    fn read_client(&mut self, chunk: &mut Cursor<'a>) -> Result<(), Damage> {
        let mut client = Client {
            expires_at_s: chunk.time()?,
            expiry_s: chunk.u32()?,
            ..Client::default()
        };
        let _last_packet_id = chunk.u16()?;
        let id_length = chunk.u16()?;
        let mut user_length = 0;
        if self.version >= 6 {
            let _port = chunk.u16()?;
            user_length = usize::from(chunk.u16()?);
            chunk.skip_padding(usize::from(id_length) + user_length)?;
        }
        let id = chunk.text(id_length, "client id")?;
        if self.database.clients.contains_key(id) {
            return Err(chunk.damage("the client id is repeated"));
        }
        match str::from_utf8(chunk.bytes(user_length)?) {
            Ok(user) if !user.contains('\0') => client.user = user,
            _ => self.has_false_users = true,
        }
        self.database.clients.insert(id, client);
        Ok(())
    }

    fn read_delivery(&mut self, chunk: &mut Cursor<'a>) -> Result<(), Damage> {
        let message = self.read_message_id(chunk)?;
        let packet_id = chunk.u16()?;
        let id_length = chunk.u16()?;
        let qos = chunk.u8_up_to(2, "QoS")?;
        let state = chunk.u8_up_to(QUEUED, "delivery state")?;
        let flags = chunk.u8()?;
        let is_from_client = chunk.u8_up_to(1, "direction")? == 0;
        let id = chunk.text(id_length, "client id")?;
        let Some(client) = self.database.clients.get_mut(id) else {
            return Err(chunk.damage("the session of a queued message is missing"));
        };
        let subscription_ids = subscription_ids(chunk.properties()?)?;
        if is_from_client {
            client.unreleased.push(message);
            return Ok(());
        }
        let is_duplicate = flags & 0x0f != 0;
        client.queue.push(QueueEntry {
            message,
            packet_id,
            qos,
            retain: flags & 0xf0 != 0,
            stage: match state {
                RESEND_PUBREL | AWAIT_PUBCOMP => Stage::Received,
                QUEUED if !is_duplicate => Stage::Queued,
                _ => Stage::Sent,
            },
            subscription_ids,
        });
        Ok(())
    }

    fn read_subscription(&mut self, chunk: &mut Cursor<'a>) -> Result<(), Damage> {
        let subscription_id = chunk.u32()?;
        let id_length = chunk.u16()?;
        let filter_length = chunk.u16()?;
        let qos = chunk.u8_up_to(2, "QoS")?;
        let options = chunk.u8()?;
        let _padding = chunk.u16()?;
        let id = chunk.text(id_length, "client id")?;
        let filter = chunk.text(filter_length, "topic filter")?;
        // Mosquitto may save the subscriptions of a bridge without its session.
        if let Some(client) = self.database.clients.get_mut(id) {
            client.subscriptions.push(SavedSubscription {
                filter: filter.to_owned(),
                qos,
                no_local: options & 0b0100 != 0,
                retain_as_published: options & 0b1000 != 0,
                retain_handling: (options >> 4) & 0b11,
                subscription_id,
            });
        }
        Ok(())
    }

    fn read_retained(&mut self, chunk: &mut Cursor<'a>) -> Result<(), Damage> {
        let id = self.read_message_id(chunk)?;
        self.database.retained.push(id);
        Ok(())
    }

    /// Reads a reference to an earlier message.
    fn read_message_id(&self, chunk: &mut Cursor<'a>) -> Result<u64, Damage> {
        let id = chunk.u64()?;
        if !self.database.messages.contains_key(&id) {
            return Err(chunk.damage(format!("message {id} is missing")));
        }
        Ok(id)
    }
}

/// Takes the length and the body that follow the type of a chunk.
fn take_chunk<'a>(file: &mut Cursor<'a>) -> Result<Cursor<'a>, Damage> {
    let length = file.u32()?;
    file.part("chunk", length)
}

fn subscription_ids(mut properties: Cursor<'_>) -> Result<Vec<u32>, Damage> {
    let mut ids = Vec::new();
    while !properties.rest().is_empty() {
        if properties.u8()? != SUBSCRIPTION_IDENTIFIER {
            return Err(properties.damage("unexpected property of a queued message"));
        }
        ids.push(properties.variable_integer()?);
    }
    Ok(ids)
}
