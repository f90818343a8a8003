//! Puts retained messages of this cluster into a bridge's backlog, page by page.

use std::collections::BTreeMap;

use bytes::Bytes;
use cluster::proto::{Publication, Stream};
use cluster::{Cluster, StreamError};
use futures_util::future::try_join_all;

use crate::target::Context;

/// Size from which a log entry gets no further messages.
const ENTRY_BYTES: usize = 512 << 10;

/// The last copied topic of each filter. A retry continues behind it.
pub(super) type Cursors = BTreeMap<String, String>;

/// Copies the pages behind a filter's cursor. `read` returns the page behind a topic.
pub(super) async fn copy_filter<Read, Write>(
    filter: &str,
    cursors: &mut Cursors,
    read: impl Fn(String) -> Read,
    mut write: impl FnMut(Vec<Publication>) -> Write,
) -> Result<(), StreamError>
where
    Read: Future<Output = Result<Vec<Publication>, StreamError>>,
    Write: Future<Output = Result<(), StreamError>>,
{
    let behind = cursors.entry(filter.to_owned()).or_default();
    loop {
        let page = read(behind.clone()).await?;
        let Some(last) = page.last().map(|last| last.topic.clone()) else {
            return Ok(());
        };
        write(page).await?;
        *behind = last;
    }
}

pub(super) async fn copy_page(
    context: &Context,
    stream: &Stream,
    mut page: Vec<Publication>,
) -> Result<(), StreamError> {
    // A device may publish between the read and the append. The remote broker would then end with
    // the older value.
    while !page.is_empty() {
        append(context, stream, &page).await?;
        page = changed(context.operator.cluster(), page).await?;
    }
    Ok(())
}

async fn append(context: &Context, stream: &Stream, messages: &[Publication]) -> Result<(), StreamError> {
    let streams = context.operator.cluster().streams();
    let mut entry = Vec::new();
    let mut bytes = 0;
    for message in messages.iter().filter(|message| message.publisher != stream.name) {
        let message = Publication {
            retain: true,
            ..message.clone()
        };
        entry.push(cluster::record_of(&message, context.operator.now_ms()));
        bytes += message.topic.len() + message.properties.len() + message.payload.len();
        if bytes >= ENTRY_BYTES {
            streams.insert(stream, std::mem::take(&mut entry), false).await?;
            bytes = 0;
        }
    }
    if entry.is_empty() {
        Ok(())
    } else {
        streams.insert(stream, entry, false).await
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
    let mut changed = Vec::new();
    for (copied, mut found) in copied.into_iter().zip(present) {
        let present = found.pop().unwrap_or_else(|| Publication {
            payload: Bytes::new(),
            ..copied.clone()
        });
        if present != copied {
            changed.push(present);
        }
    }
    Ok(changed)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures_util::FutureExt;

    use super::*;

    /// Copies the topics `a` to `e` in pages of two. The page that begins with `failing` fails.
    /// Returns the copied topics, and whether the copy is complete.
    fn attempt(filter: &str, cursors: &mut Cursors, failing: &str) -> (String, bool) {
        let read = |behind: String| {
            let topics = ["a", "b", "c", "d", "e"]
                .into_iter()
                .filter(|topic| **topic > *behind);
            let page = topics.take(2).map(|topic| Publication {
                topic: topic.to_owned(),
                ..Publication::default()
            });
            ready(Ok(page.collect()))
        };
        let mut copied = String::new();
        let write = |page: Vec<Publication>| {
            if page[0].topic == failing {
                return ready(Err(StreamError::NotFound));
            }
            copied.extend(page.into_iter().map(|message| message.topic));
            ready(Ok(()))
        };
        let result = copy_filter(filter, cursors, read, write).now_or_never().unwrap();
        (copied, result.is_ok())
    }

    #[test]
    fn a_failed_copy_resumes_at_the_failed_page_of_its_filter() {
        let mut cursors = Cursors::new();
        assert_eq!(attempt("#", &mut cursors, "c"), ("ab".to_owned(), false));
        assert_eq!(attempt("#", &mut cursors, "c"), (String::new(), false));
        assert_eq!(attempt("#", &mut cursors, ""), ("cde".to_owned(), true));
        assert_eq!(attempt("+", &mut cursors, ""), ("abcde".to_owned(), true));
        // A later filter has failed, so the retry passes this one again.
        assert_eq!(attempt("#", &mut cursors, ""), (String::new(), true));
    }
}
