//! Checks a PUBLISH against the access rules, and asks the login service if none matches. Later
//! packets wait for its answer, so the client's messages stay in order.
//!
//! Before MQTT 5.0, a denied message can be acknowledged like any other, and is then lost silently.
//! So a sudden denial of a topic that was allowed is *doubted*: the question is repeated for a
//! while.

use std::sync::Arc;

use access::rules::Verdict;
use admission::Priority;
use cluster::proto::Author;
use config::DenyAction;
use mqtt_codec::ProtocolVersion;
use mqtt_topic::TopicName;

use super::answers::{acknowledge, fail, refuse};
use super::{PendingPublish, Publishing, keyed};
use crate::auth::client_access::Denied;
use crate::auth::question::{Question, QuestionKind, TopicAnswer};
use crate::connection::client::Failure;
use crate::connection::{Answer, Client, End, Operation, asking};
use crate::limits::decision::{Decision, Fault};
use crate::node::author;
use crate::node::idempotency::KEY_PROPERTY;
use crate::routing::mailbox::LiveMessage;

/// A PUBLISH with the answer of the login service.
pub(crate) struct AskedPublish {
    publish: PendingPublish,
    answer: Option<TopicAnswer>,
    /// The generation of the connection's cache when the service was asked.
    generation: u32,
}

impl Publishing {
    /// Accepts or refuses a PUBLISH, or begins to ask the login service about it.
    #[inline(always)]
    pub(in crate::connection) fn publish(
        &mut self,
        client: &mut Client,
        operation: &mut Operation,
        mut publish: PendingPublish,
    ) -> Result<(), End> {
        if publish.message.publication.has_user_property(KEY_PROPERTY) {
            publish.key = keyed::key_of(client, &publish.message);
        }
        match client
            .node
            .take_timer(client.id(), &mut publish.message.publication)
        {
            Ok(None) => {}
            Ok(Some(mut timer)) => {
                timer.author = author_of(client, publish.message.publication.topic(), &publish.message);
                publish.message.timer = Some(timer);
            }
            Err(reason) => return refuse_timer(client, &publish, reason),
        }
        let topic = publish.message.publication.topic();
        if topic.is_reserved() {
            client.record_message(Failure::ReservedTopic, topic.as_str());
            acknowledge(client, publish.packet_id, Decision::NotAuthorized);
            return Ok(());
        }
        if publish.message.has_owner() && denial_to_store(client, &publish).is_some() {
            return deny(client, &publish);
        }
        if client.access.grants.is_some() {
            renew_permission(client, &publish);
        }
        match client
            .access
            .may_publish_as(topic, publish.message.qos, publish.message.retain, client.steady)
        {
            Some(true) => return self.accept(client, operation, publish),
            Some(false) => return deny(client, &publish),
            None => ask(client, operation, publish),
        }
        Ok(())
    }

    /// Continues a PUBLISH that has waited for the login service.
    pub(in crate::connection) fn decided(
        &mut self,
        client: &mut Client,
        operation: &mut Operation,
        asked: AskedPublish,
    ) -> Result<(), End> {
        let publish = asked.publish;
        let topic = publish.message.publication.topic();
        let Some(answer) = asked.answer else {
            let topic = client.access.in_cluster_view(topic.as_str());
            return fail(client, publish.packet_id, &topic, Fault::Undecided);
        };
        let is_silent = denies_silently(client, &publish);
        let grants = client.access.grants.get_or_insert_default();
        if is_silent {
            grants.reversals.note(topic, answer.is_allowed, client.steady);
        }
        if grants.generation == asked.generation {
            grants.note_publish(
                topic,
                publish.message.qos,
                publish.message.retain,
                &answer,
                client.steady,
            );
        }
        if answer.is_allowed {
            return self.accept(client, operation, publish);
        }
        deny(client, &publish)
    }
}

/// Renews the login service's permission for a message in the background, if it ends soon.
#[inline(never)]
fn renew_permission(client: &mut Client, publish: &PendingPublish) {
    let Some(mut grants) = client.access.grants.take() else {
        return;
    };
    let topic = publish.message.publication.topic();
    if let Some(permission) = grants.permission(topic, publish.message.qos, publish.message.retain) {
        permission.renew(client.steady, || {
            client
                .node
                .authenticator
                .ask_about_topic(question(client, publish, Priority::Renewal))
        });
    }
    client.access.grants = Some(grants);
}

fn question(client: &Client, publish: &PendingPublish, priority: Priority) -> Question {
    let message = &publish.message;
    Question {
        topic: message.publication.topic().as_str().to_owned(),
        qos: message.qos as u8,
        retain: message.retain,
        payload: message.publication.payload(),
        ..asking::question_of(QuestionKind::Publish, &client.access, &client.origin, priority)
    }
}

fn denial_to_store(client: &Client, publish: &PendingPublish) -> Option<Verdict> {
    let message = &publish.message;
    let is_timer = message.timer.is_some();
    let topic = message.publication.topic();
    client.access.denial_to_store(topic, message.retain, is_timer)
}

/// Whether the client would take a denied message for delivered.
fn denies_silently(client: &Client, publish: &PendingPublish) -> bool {
    publish.packet_id.is_some()
        && client.session.version() != ProtocolVersion::V5
        && client.node.config.auth.deny_action == DenyAction::Ignore
}

#[cold]
fn ask(client: &mut Client, operation: &mut Operation, publish: PendingPublish) {
    let message = &publish.message;
    let topic = message.publication.topic();
    let is_silent = denies_silently(client, &publish);
    let grants = client.access.grants.get_or_insert_default();
    let generation = grants.generation;
    let doubts_denial = is_silent && grants.reversals.would_doubt(topic, client.steady);
    let was_allowed = doubts_denial || grants.permission(topic, message.qos, message.retain).is_some();
    let priority = if was_allowed {
        Priority::Renewal
    } else {
        Priority::Begun
    };
    let question = question(client, &publish, priority);
    let asked = if doubts_denial {
        Box::pin(asking::outlast_denial(Arc::clone(&client.node), question))
    } else {
        client.node.authenticator.ask_about_topic(question)
    };
    let has_own_answer = publish.packet_id.is_some();
    operation.ask_service(async move {
        Answer::Decided(Box::new(AskedPublish {
            publish,
            answer: asked.await,
            generation,
        }))
    });
    operation.hold_message(has_own_answer);
}

/// The author of a message that is published later, if a removed value may have to stop it.
/// `topic` is in the tenant's view.
pub(super) fn author_of(client: &Client, topic: &TopicName, message: &LiveMessage) -> Option<Box<Author>> {
    let principal = &client.access.login.principal;
    author::of_owner(&client.node, principal, topic, message.qos, message.retain)
}

#[cold]
fn refuse_timer(client: &mut Client, publish: &PendingPublish, reason: &'static str) -> Result<(), End> {
    client.record_message(
        Failure::InvalidTimer(reason),
        publish.message.publication.topic().as_str(),
    );
    refuse(client, publish.packet_id, Decision::InvalidTopic, reason)
}

#[cold]
fn deny(client: &mut Client, publish: &PendingPublish) -> Result<(), End> {
    let topic = publish.message.publication.topic().as_str();
    let denial = denial_to_store(client, publish);
    client
        .node
        .audit
        .denied_by(denial, &client.access, Denied::Publish, topic);
    if client.node.config.auth.deny_action == DenyAction::Disconnect {
        return Err(End::Denied);
    }
    // MQTT 3.1.1 has no reason code for this. [MQTT-3.3.5-2]
    acknowledge(client, publish.packet_id, Decision::NotAuthorized);
    Ok(())
}
