//! The SUBSCRIBE and UNSUBSCRIBE of `sub`, and the check of their answers.

use anyhow::{Context, ensure};
use mqtt_codec::{
    Packet, PacketId, QoS, SubAck, Subscribe, SubscribeFilter, SubscriptionOptions, UnsubAck, Unsubscribe,
};

use crate::arguments::{SubArguments, subscription};
use crate::console::Console;
use crate::failure::Failure;
use crate::link::Link;
use crate::marker::Marker;
use crate::refusal;
use crate::settings::Settings;

pub(crate) struct Subscriptions {
    subscribe: Subscribe,
    unsubscribe: Unsubscribe,
    awaits_suback: bool,
    awaits_unsuback: bool,
}

impl Subscriptions {
    pub(crate) fn new(arguments: &SubArguments, settings: &Settings) -> anyhow::Result<Self> {
        let in_url = settings
            .url_topic
            .as_deref()
            .map(subscription)
            .transpose()
            .context("wrong topic filter in -L")?;
        let options = SubscriptionOptions {
            retain_as_published: arguments.retain_as_published,
            ..SubscriptionOptions::with_qos(arguments.qos)
        };
        let filters = in_url.iter().chain(&arguments.topic);
        let filters: Vec<_> = filters
            .map(|filter| SubscribeFilter {
                filter: filter.to_string().into(),
                options,
            })
            .collect();
        ensure!(
            !filters.is_empty() || !arguments.unsubscribe.is_empty(),
            "name a topic filter with -t or at the end of -L"
        );
        Ok(Self {
            subscribe: Subscribe {
                packet_id: PacketId::new(1).expect("1 is not 0"),
                subscription_id: settings.properties.subscription_id,
                user_properties: settings.properties.subscribe.clone(),
                filters,
            },
            unsubscribe: Unsubscribe {
                packet_id: PacketId::new(2).expect("2 is not 0"),
                filters: arguments
                    .unsubscribe
                    .iter()
                    .map(|filter| filter.to_string().into())
                    .collect(),
                user_properties: settings.properties.unsubscribe.clone(),
            },
            awaits_suback: false,
            awaits_unsuback: false,
        })
    }

    /// Refuses a shared subscription for a snapshot. A marker does not follow a group's backlog.
    pub(crate) fn refuse_shared(&self) -> anyhow::Result<()> {
        for SubscribeFilter { filter, .. } in &self.subscribe.filters {
            ensure!(
                !filter.starts_with("$share/") && !filter.starts_with("$queue/"),
                "--snapshot cannot tell when the backlog of \"{filter}\" ends: use -C or -W instead"
            );
        }
        Ok(())
    }

    /// Adds the subscription of a marker.
    pub(crate) fn add(&mut self, marker: &Marker) {
        self.subscribe.filters.push(SubscribeFilter {
            filter: marker.topic().into(),
            options: SubscriptionOptions::with_qos(QoS::AtLeastOnce),
        });
    }

    /// Removes the subscription of a marker from a session that stays.
    pub(crate) fn remove(&mut self, marker: &Marker, link: &mut Link) -> Result<(), Failure> {
        self.subscribe.filters.clear();
        self.unsubscribe.filters = vec![marker.topic().into()];
        self.send(link)
    }

    pub(crate) fn awaits_answer(&self) -> bool {
        self.awaits_suback || self.awaits_unsuback
    }

    pub(crate) fn send(&mut self, link: &mut Link) -> Result<(), Failure> {
        if !self.subscribe.filters.is_empty() {
            self.awaits_suback = true;
            link.send(&Packet::Subscribe(self.subscribe.clone()))?;
        }
        if !self.unsubscribe.filters.is_empty() {
            self.awaits_unsuback = true;
            link.send(&Packet::Unsubscribe(self.unsubscribe.clone()))?;
        }
        Ok(())
    }

    pub(crate) fn check_suback(
        &mut self,
        ack: &SubAck,
        marker: Option<&Marker>,
        console: Console,
    ) -> Result<(), Failure> {
        self.awaits_suback = false;
        if ack.reason_codes.len() != self.subscribe.filters.len() {
            return Err(Failure::Fatal(
                "the broker's SUBACK does not answer each filter".to_owned(),
            ));
        }
        for (entry, code) in self.subscribe.filters.iter().zip(&ack.reason_codes) {
            let marker = marker.filter(|marker| entry.filter == marker.topic());
            let request = match marker {
                Some(marker) => marker.request("the subscription to the marker"),
                None => format!("the subscription to \"{}\"", entry.filter),
            };
            if code.is_error() {
                return Err(refusal::of_request(&request, *code, ack.reason_string.as_deref()));
            }
            if code.code() < entry.options.qos as u8 && marker.is_none() {
                console.warn(format_args!("the broker limits {request} to QoS {}", code.code()));
            }
        }
        Ok(())
    }

    pub(crate) fn check_unsuback(&mut self, ack: &UnsubAck) -> Result<(), Failure> {
        self.awaits_unsuback = false;
        let mut results = self.unsubscribe.filters.iter().zip(&ack.reason_codes);
        let Some((filter, code)) = results.find(|(_, code)| code.is_error()) else {
            return Ok(());
        };
        let request = format!("to unsubscribe from \"{filter}\"");
        Err(refusal::of_request(&request, *code, ack.reason_string.as_deref()))
    }
}
