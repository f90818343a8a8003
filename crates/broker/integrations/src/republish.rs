//! The target `republish`: publishes messages again in this cluster.
//!
//! No entry takes a message that any entry has published, or a receipt about one. So every message
//! is republished at most once by each entry, whatever their topics are.

use std::sync::{Arc, OnceLock};

use broker::operator::{Feed, NewMessage};
use cluster::fault;
use config::{Integration, OrderBy};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use mqtt_topic::TopicSpace;

use crate::consume::mark_as_consumed;
use crate::definition::{Mistake, Open, or_default};
use crate::failure::Outcome;
use crate::health::Source;
use crate::inlet::Inlet;
use crate::message::{Message, RECEIPTS};
use crate::shape::{Shape, identify};
use crate::target::{BATCH_MESSAGES, Context, Target};

/// The publisher of the new messages is this prefix and the entry's name.
const PUBLISHER_PREFIX: &str = "$republish/";

pub(crate) fn prepare(name: &str, entry: &Integration) -> Result<(String, Open), Mistake> {
    let shape = Arc::new(Shape::of(entry)?);
    let publisher = format!("{PUBLISHER_PREFIX}{name}");
    let order_by = entry.order_by;
    let batch_max = or_default(entry.batch_max, BATCH_MESSAGES);
    let open = move || {
        Box::new(Republish {
            shape: Arc::clone(&shape),
            publisher: publisher.clone(),
            order_by,
            batch_max,
            context: OnceLock::new(),
        }) as Box<dyn Target>
    };
    Ok((entry.topic.clone().unwrap_or_default(), Box::new(open)))
}

/// Whether a message was republished, or is a receipt about one that was.
pub(crate) fn is_own(message: &Message) -> bool {
    let stored = &message.publication;
    if stored.publisher.starts_with(PUBLISHER_PREFIX) {
        return true;
    }
    if !stored.topic.starts_with('$') {
        return false;
    }
    let space = TopicSpace::containing(&stored.topic);
    let local = space.and_then(|space| space.to_local_topic_text(&stored.topic));
    if !local.unwrap_or(&stored.topic).starts_with(RECEIPTS) {
        return false;
    }
    message
        .publisher_in_receipt()
        .is_some_and(|publisher| publisher.starts_with(PUBLISHER_PREFIX))
}

struct Republish {
    shape: Arc<Shape>,
    publisher: String,
    order_by: OrderBy,
    batch_max: usize,
    /// Set at the start of the run.
    context: OnceLock<Context>,
}

impl Target for Republish {
    fn batch_max(&self) -> usize {
        self.batch_max
    }

    fn send<'a>(&'a self, batch: &'a [Arc<Message>]) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let Some(context) = self.context.get() else {
                return vec![Outcome::Untried; batch.len()];
            };
            let mut publisher = self.publisher.as_str();
            fault!(context.operator.cluster().faults(), republishes_again => publisher = "a device");
            let inlet = Inlet {
                context,
                feed: Feed::Republish,
                publisher,
                order_by: self.order_by,
            };
            let has_tenants = context.operator.cluster().has_tenants();
            let now_ms = context.operator.now_ms();
            inlet
                .send(batch, |message| self.copies_of(message, has_tenants, now_ms))
                .await
        })
    }

    fn preview(&self, message: &Message) -> Result<String, String> {
        self.shape.preview(message)
    }

    fn serve<'a>(&'a self, context: &'a Context) -> BoxFuture<'a, ()> {
        self.context.get_or_init(|| context.clone());
        context.health.pass(Source::Connection);
        std::future::ready(()).boxed()
    }
}

impl Republish {
    fn copies_of(
        &self,
        original: &Message,
        has_tenants: bool,
        now_ms: u64,
    ) -> Result<Vec<NewMessage>, String> {
        let mut copies = self.shape.messages(original, has_tenants, now_ms)?;
        identify(
            &mut copies,
            &[self.publisher.as_bytes(), original.id().as_bytes()],
        );
        for copy in &mut copies {
            mark_as_consumed(copy, &original.publication.publisher);
        }
        Ok(copies)
    }
}
