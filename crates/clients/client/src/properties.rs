//! The MQTT 5.0 properties that `-D PACKET PROPERTY VALUE` sets.

use std::num::NonZeroU16;
use std::ops::RangeInclusive;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use bytestring::ByteString;
use mqtt_codec::{ConnectProperties, Disconnect, MessageProperties, Publication, UserProperties};
use mqtt_topic::TopicName;

use crate::arguments::topic_name;

const INTERVAL: RangeInclusive<u32> = 0..=u32::MAX;
const MESSAGE_NAMES: &str = "content-type, correlation-data, message-expiry-interval, \
    payload-format-indicator, response-topic";
const CONNECT_NAMES: &str = "session-expiry-interval, receive-maximum, maximum-packet-size, \
    topic-alias-maximum, request-problem-information, request-response-information, \
    authentication-method, authentication-data";

#[derive(Default)]
pub(crate) struct Properties {
    pub(crate) connect: ConnectProperties,
    pub(crate) publish: MessageOptions,
    pub(crate) topic_alias: Option<NonZeroU16>,
    pub(crate) will: MessageOptions,
    pub(crate) will_delay: u32,
    pub(crate) subscription_id: Option<u32>,
    pub(crate) subscribe: UserProperties,
    pub(crate) unsubscribe: UserProperties,
    pub(crate) disconnect: Disconnect,
}

/// The properties that messages and wills have in common.
#[derive(Default)]
pub(crate) struct MessageOptions {
    forwarded: MessageProperties,
    expiry: Option<u32>,
}

impl Properties {
    /// Parses the words of all `-D` flags. `packets` names the packets that the command sends.
    pub(crate) fn parse(mut words: &[String], packets: &[&str]) -> Result<Self> {
        let mut properties = Self::default();
        while let [packet, name, value, rest @ ..] = words {
            let (packet, name) = (packet.to_lowercase(), name.to_lowercase());
            ensure!(
                packet != "will" || packets.contains(&"will"),
                "-D will needs --will-topic"
            );
            ensure!(
                packets.contains(&packet.as_str()),
                "-D {packet}: this command sends only {}",
                packets.join(", ")
            );
            words = rest;
            let result = if name == "user-property" {
                let second = words
                    .split_off_first()
                    .context("-D: user-property takes a name and a value")?;
                properties.add_user_property(&packet, value, second)
            } else {
                properties.set(&packet, &name, value)
            };
            result.with_context(|| format!("-D {packet} {name}"))?;
        }
        ensure!(
            words.is_empty(),
            "-D takes PACKET PROPERTY VALUE, or PACKET user-property NAME VALUE"
        );
        Ok(properties)
    }

    fn add_user_property(&mut self, packet: &str, name: &str, value: &str) -> Result<()> {
        let list = match packet {
            "connect" => &mut self.connect.user_properties,
            "publish" => &mut self.publish.forwarded.user_properties,
            "will" => &mut self.will.forwarded.user_properties,
            "subscribe" => &mut self.subscribe,
            "unsubscribe" => &mut self.unsubscribe,
            _ => &mut self.disconnect.user_properties,
        };
        list.push((text(name)?, text(value)?));
        Ok(())
    }

    fn set(&mut self, packet: &str, name: &str, value: &str) -> Result<()> {
        match (packet, name) {
            ("connect", _) => set_connect(&mut self.connect, name, value)?,
            ("publish", "topic-alias") => self.topic_alias = NonZeroU16::new(number(value, 1..=65_535)?),
            ("publish", _) => self.publish.set(name, value, "topic-alias")?,
            ("will", "will-delay-interval") => self.will_delay = number(value, INTERVAL)?,
            ("will", _) => self.will.set(name, value, "will-delay-interval")?,
            ("subscribe", "subscription-identifier") => {
                self.subscription_id = Some(number(value, 1..=268_435_455)?)
            }
            ("subscribe", _) => bail!("expected subscription-identifier or user-property"),
            ("disconnect", "session-expiry-interval") => {
                self.disconnect.session_expiry_interval = Some(number(value, INTERVAL)?)
            }
            ("disconnect", "reason-string") => self.disconnect.reason_string = Some(text(value)?),
            ("disconnect", _) => bail!("expected session-expiry-interval, reason-string or user-property"),
            _ => bail!("expected user-property"),
        }
        Ok(())
    }
}

fn set_connect(connect: &mut ConnectProperties, name: &str, value: &str) -> Result<()> {
    match name {
        "session-expiry-interval" => connect.session_expiry_interval = Some(number(value, INTERVAL)?),
        "receive-maximum" => connect.receive_maximum = NonZeroU16::new(number(value, 1..=65_535)?),
        "maximum-packet-size" => connect.maximum_packet_size = Some(number(value, 1..=u32::MAX)?),
        "topic-alias-maximum" => connect.topic_alias_maximum = Some(number(value, 0..=65_535)?),
        "request-problem-information" => connect.request_problem_information = Some(flag(value)?),
        "request-response-information" => connect.request_response_information = Some(flag(value)?),
        "authentication-method" => connect.authentication_method = Some(text(value)?),
        "authentication-data" => connect.authentication_data = Some(text(value)?.into_bytes()),
        _ => bail!("expected {CONNECT_NAMES} or user-property"),
    }
    Ok(())
}

impl MessageOptions {
    /// `other_name` is the one further property of the packet, for the error message.
    fn set(&mut self, name: &str, value: &str, other_name: &str) -> Result<()> {
        match name {
            "content-type" => self.forwarded.content_type = Some(text(value)?),
            "correlation-data" => self.forwarded.correlation_data = Some(text(value)?.into_bytes()),
            "message-expiry-interval" => self.expiry = Some(number(value, INTERVAL)?),
            "payload-format-indicator" => self.forwarded.payload_format_indicator = Some(flag(value)?),
            "response-topic" => self.forwarded.response_topic = Some(topic_name(value)?.as_str().into()),
            _ => bail!("expected {MESSAGE_NAMES}, {other_name} or user-property"),
        }
        Ok(())
    }

    pub(crate) fn message(&self, topic: TopicName, payload: Bytes) -> Publication {
        Publication::from_parts(topic, &self.forwarded, payload).with_message_expiry_interval(self.expiry)
    }
}

fn text(value: &str) -> Result<ByteString> {
    ensure!(value.len() <= 65_535, "the value is longer than 65,535 bytes");
    Ok(value.into())
}

fn flag(value: &str) -> Result<bool> {
    Ok(number::<u8>(value, 0..=1)? == 1)
}

fn number<T: TryFrom<u32>>(value: &str, range: RangeInclusive<u32>) -> Result<T> {
    let number = value.parse::<u32>().ok().filter(|number| range.contains(number));
    number
        .and_then(|number| number.try_into().ok())
        .with_context(|| format!("expected a number from {} to {}", range.start(), range.end()))
}
