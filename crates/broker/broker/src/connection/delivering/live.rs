//! Delivers the messages that publishers have put into the client's mailbox.
//!
//! A message is sent at once, queued in the session, or *postponed*: QoS 0 must not overtake
//! earlier messages of its publisher in that queue. A *grant* has the options of the matching
//! subscriptions. A waiting message is copied, so that it does not pin its publisher's read buffer.

use std::sync::Arc;

use mqtt_codec::QoS;
use mqtt_session::{Delivery, DeliveryOutcome, DeliveryRef};

use super::Delivering;
use super::live_order::Precedence;
use super::own_messages::LiveDelivery;
use crate::connection::Client;
use crate::limits::queue_memory::LARGE_BYTES;
use crate::routing::mailbox::{Batch, DeliveryOptions, Event, LiveMessage};

impl Delivering {
    /// Delivers the messages of an event until the output has `out_max` bytes. Returns the rest.
    pub(crate) fn deliver_event(
        &mut self,
        client: &mut Client,
        event: Event,
        out_max: usize,
    ) -> Option<Event> {
        match event {
            Event::DeliverOne(delivery) => self.deliver_shared(client, *delivery),
            Event::Deliver { batch, grant, taken } => {
                let has_copies =
                    grant.subscription_ids.len() > 1 && client.node.dispatcher.copy_per_identifier;
                for number in taken..batch.messages.len() {
                    if client.out.len() >= out_max {
                        return Some(Event::Deliver {
                            batch,
                            grant,
                            taken: number,
                        });
                    }
                    if has_copies {
                        self.deliver_copies(client, &batch, number, &grant);
                    } else {
                        self.deliver_from_batch(client, &batch, number, &grant);
                    }
                }
                if let Some(from) = batch.measured_from {
                    client.node.metrics.delivery_duration.record(from.elapsed());
                }
            }
            _ => {}
        }
        None
    }

    /// Delivers all messages of an event, however long the output is.
    pub(crate) fn deliver_whole(&mut self, client: &mut Client, event: Event) {
        self.deliver_event(client, event, usize::MAX);
    }

    /// Delivers a message of a shared subscription that chose this client.
    fn deliver_shared(&mut self, client: &mut Client, mut delivery: Delivery) {
        let must_wait = self.note_shared(client, &delivery);
        if must_wait
            || self.has_to_wait(client, delivery.qos)
            || delivery.publication.payload_len() >= LARGE_BYTES
        {
            delivery.publication = self.memory.keep(&delivery.publication);
        }
        if must_wait {
            self.postpone(client, delivery, false, Precedence::default());
        } else {
            self.deliver(client, delivery);
        }
    }

    /// Delivers a message of a batch once for each subscription identifier.
    #[cold]
    fn deliver_copies(
        &mut self,
        client: &mut Client,
        batch: &Arc<Batch>,
        number: usize,
        grant: &DeliveryOptions,
    ) {
        for identifiers in mqtt_topic::copies_per_identifier(&grant.subscription_ids) {
            let grant = DeliveryOptions {
                subscription_ids: identifiers.into(),
                ..*grant
            };
            self.deliver_from_batch(client, batch, number, &grant);
        }
    }

    /// Sends, queues or postpones the message with this number.
    #[inline]
    fn deliver_from_batch(
        &mut self,
        client: &mut Client,
        batch: &Arc<Batch>,
        number: usize,
        grant: &DeliveryOptions,
    ) {
        let goes_as_it_is =
            client.access.tenant.is_none() && self.limiter.is_none() && !client.access.judges_each;
        let message = &batch.messages[number];
        let LiveMessage {
            publication,
            qos,
            retain,
            ..
        } = message;
        let expires_at = message.expires_at.map(u64::from);
        let qos = (*qos).min(grant.qos);
        // A persistent session gets messages above QoS 0 from its replicated queue.
        if client.session.is_durable() && qos > QoS::AtMostOnce {
            return;
        }
        let is_new_value = *retain && self.awaits_copies();
        let retain = *retain && grant.retain_as_published;
        let is_own = batch.publisher == self.client_key;
        let mut precedence = Precedence::of(batch, message);
        if is_own {
            precedence.follow_queue(client);
        }
        let follows_retained = self.follows_retained(is_own, publication.topic().as_str());
        let must_wait = follows_retained || qos == QoS::AtMostOnce && self.would_overtake(client, precedence);
        // Fast path: most messages are encoded without being copied.
        if goes_as_it_is && !must_wait && !self.has_to_wait(client, qos) {
            let sending = DeliveryRef {
                publication,
                qos,
                retain,
                subscription_ids: &grant.subscription_ids,
                expires_at,
            };
            let outcome = client
                .session
                .send_now(sending, client.now_for(expires_at), &mut client.out);
            let topic = publication.topic().as_str();
            self.note(
                client,
                outcome,
                topic,
                qos,
                publication.payload_len(),
                publication.size(),
            );
            if is_new_value && outcome == DeliveryOutcome::Sent {
                let payload = publication.payload_slice();
                self.work.superseded.note(topic, payload, &client.node.metrics);
            }
            return;
        }
        let kept = if must_wait || self.has_to_wait(client, qos) {
            batch.compact(&self.memory)
        } else {
            batch
        };
        let delivery = Delivery {
            publication: kept.messages[number].publication.clone(),
            qos,
            retain,
            subscription_ids: grant.subscription_ids.clone(),
            expires_at,
            share: None,
        };
        if follows_retained {
            self.wait_for_retained(LiveDelivery {
                delivery,
                is_new_value,
                precedence,
            });
        } else if must_wait {
            self.postpone(client, delivery, is_new_value, precedence);
        } else {
            self.deliver_live(client, delivery, is_new_value);
        }
    }
}
