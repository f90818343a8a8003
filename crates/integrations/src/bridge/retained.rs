//! Puts the retained messages that exist before a filter of a bridge into its backlog, once.

use std::collections::BTreeMap;

use bytes::Bytes;
use cluster::proto::{FilterList, Publication, Stream, change_integration::Field};
use cluster::{Cluster, StreamError};
use futures_util::future::try_join_all;
use tokio::time::sleep;
use tracing::warn;

use super::settings::Settings;
use crate::pace::Backoff;
use crate::target::Context;

const PAGE_MESSAGES: usize = 256;
/// Size from which a log entry gets no further messages.
const ENTRY_BYTES: usize = 512 << 10;

/// The last copied topic of each filter. A retry continues behind it.
type Cursors = BTreeMap<String, String>;

pub(super) async fn copy(settings: &Settings, context: &Context) {
    let Some(name) = context
        .stream
        .as_ref()
        .map(|stream| &stream.name)
        .filter(|_| settings.entry.retain)
    else {
        return;
    };
    let (streams, mut backoff) = (context.operator.cluster().streams(), Backoff::default());
    let mut cursors = Cursors::new();
    loop {
        let generation = streams.generation();
        match streams
            .find(name)
            .filter(|stream| stream.filters != stream.copied_filters)
        {
            None => streams.changed(generation).await,
            Some(stream) => {
                if let Err(error) = copy_new_filters(context, &stream, &mut cursors).await {
                    warn!(integration = settings.name, %error, "cannot copy the retained messages yet: retrying");
                    sleep(backoff.next_delay()).await;
                } else {
                    cursors.clear();
                }
            }
        }
    }
}

async fn copy_new_filters(
    context: &Context,
    stream: &Stream,
    cursors: &mut Cursors,
) -> Result<(), StreamError> {
    let cluster = context.operator.cluster();
    for filter in stream
        .filters
        .iter()
        .filter(|filter| !stream.copied_filters.contains(filter))
    {
        let behind = cursors.entry(filter.clone()).or_default();
        loop {
            let mut page = cluster
                .shards()
                .retained_page(filter, behind, PAGE_MESSAGES)
                .await?;
            let Some(last) = page.last().map(|last| last.topic.clone()) else {
                break;
            };
            // A device may publish between the read and the append. The remote broker would then
            // end with the older value.
            while !page.is_empty() {
                append(context, stream, &page).await?;
                page = changed(cluster, page).await?;
            }
            *behind = last;
        }
    }
    let filters = stream.filters.clone();
    cluster
        .streams()
        .change_integration(&stream.name, Field::CopiedFilters(FilterList { filters }))
        .await
}

async fn append(context: &Context, stream: &Stream, messages: &[Publication]) -> Result<(), StreamError> {
    let (streams, mut entry, mut bytes) = (context.operator.cluster().streams(), Vec::new(), 0);
    for message in messages.iter().filter(|message| message.publisher != stream.name) {
        let message = Publication {
            retain: true,
            ..message.clone()
        };
        entry.push(cluster::record_of(&message, context.operator.now_ms()));
        bytes += message.topic.len() + message.properties.len() + message.payload.len();
        if bytes >= ENTRY_BYTES {
            streams.insert(stream, std::mem::take(&mut entry)).await?;
            bytes = 0;
        }
    }
    if entry.is_empty() {
        Ok(())
    } else {
        streams.insert(stream, entry).await
    }
}

/// The present values of the topics whose value is another than in these messages. A deleted one is
/// empty.
async fn changed(cluster: &Cluster, copied: Vec<Publication>) -> Result<Vec<Publication>, StreamError> {
    let present = try_join_all(
        copied
            .iter()
            .map(|message| cluster.shards().retained(&message.topic, 1)),
    )
    .await?;
    let changed = copied
        .into_iter()
        .zip(present)
        .filter_map(|(copied, mut present)| {
            let deletion = || Publication {
                payload: Bytes::new(),
                ..copied.clone()
            };
            Some(present.pop().unwrap_or_else(deletion)).filter(|present| *present != copied)
        });
    Ok(changed.collect())
}
