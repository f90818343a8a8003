//! Records a bridge's state in the cluster: its state topic, and its remote subscriptions.

use std::time::Duration;

use broker::operator::{Feed, NewMessage, Outcome};
use bytes::Bytes;
use cluster::proto::{FilterList, Stream, change_integration::Field};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::target::Context;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The state topic is read this often. A replaced runner may have written it last.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const LAST_RECORD_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
pub(super) struct State {
    /// `None` until the first attempt has ended.
    pub(super) is_connected: Option<bool>,
    pub(super) remote_filters: Vec<String>,
}

impl State {
    pub(super) fn of(context: &Context) -> Self {
        Self {
            is_connected: None,
            remote_filters: context
                .stream
                .iter()
                .flat_map(|stream| stream.remote_filters.clone())
                .collect(),
        }
    }
}

/// Records each change, and at last that the bridge is disconnected.
pub(super) async fn record(mut current: watch::Receiver<State>, topic: &str, context: &Context) {
    let Some(stream) = &context.stream else { return };
    let mut recorded = State::of(context);
    let following = async {
        loop {
            let state = current.borrow_and_update().clone();
            if !catch_up(&mut recorded, state, topic, stream, context).await {
                sleep(RETRY_DELAY).await;
                continue;
            }
            match timeout(CHECK_INTERVAL, current.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return,
                Err(_) => read_back(&mut recorded, topic, context).await,
            }
        }
    };
    context.closing.run_until_cancelled(following).await;
    let last = State {
        is_connected: Some(false),
        ..current.borrow().clone()
    };
    // The next runner sets it again.
    let _ = timeout(
        LAST_RECORD_TIMEOUT,
        catch_up(&mut recorded, last, topic, stream, context),
    )
    .await;
}

/// Replaces the recorded state of the connection by the one that the state topic retains.
async fn read_back(recorded: &mut State, topic: &str, context: &Context) {
    let shards = context.operator.cluster().shards();
    if let Ok([message]) = shards.retained(topic, 1).await.as_deref() {
        recorded.is_connected = recorded.is_connected.map(|_| message.payload == "1");
    }
}

/// False: it has to be repeated.
async fn catch_up(
    recorded: &mut State,
    state: State,
    topic: &str,
    stream: &Stream,
    context: &Context,
) -> bool {
    if recorded.remote_filters != state.remote_filters {
        let filters = state.remote_filters.clone();
        let streams = context.operator.cluster().streams();
        if streams
            .change_integration(&stream.name, Field::RemoteFilters(FilterList { filters }))
            .await
            .is_err()
        {
            return false;
        }
        recorded.remote_filters = state.remote_filters;
    }
    if recorded.is_connected != state.is_connected {
        let message = NewMessage {
            topic: topic.to_owned(),
            payload: Bytes::from_static(if state.is_connected == Some(true) {
                b"1"
            } else {
                b"0"
            }),
            qos: 1,
            retain: true,
            ..NewMessage::default()
        };
        // A cancelled publish may have taken effect.
        recorded.is_connected = None;
        if let [Outcome::Failed(_)] = context.publish(Feed::Bridge, &stream.name, vec![message]).await[..] {
            return false;
        }
        recorded.is_connected = state.is_connected;
    }
    true
}
