//! Admission of virtual streams. `Broker::serve_stream` skips the broker's listener, so this module
//! repeats its rules and numbers: backlog, giving way, and the bound of unfinished connections.

use std::sync::Arc;
use std::time::Duration;

use admin::SharedBroker;
use admission::{HANDSHAKE_WAIT, Priority, Queue};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::link::VirtualStream;
use crate::wire::BUDGET_VARIABLE;

const BACKLOG: usize = 4096;
const ACCEPTS_PER_TURN: u64 = 32;
const HANDSHAKES_PER_MIB: usize = 2;
const HANDSHAKES_MIN: usize = 1000;
const WAITING_MAX: usize = 16_384;
const CLUSTER_WAIT_MAX: Duration = Duration::from_millis(500);

/// Starts to accept streams by the rules of the listener with this name. Returns the backlog.
pub(crate) fn start(broker: SharedBroker, name: String) -> mpsc::Sender<VirtualStream> {
    let (sender, backlog) = mpsc::channel(BACKLOG);
    tokio::spawn(accept(broker, name.into(), backlog));
    sender
}

async fn accept(broker: SharedBroker, name: Arc<str>, mut backlog: mpsc::Receiver<VirtualStream>) {
    let budget_mib: usize = std::env::var(BUDGET_VARIABLE)
        .unwrap_or_default()
        .parse()
        .unwrap_or(0);
    let handshakes = HANDSHAKES_MIN.max(budget_mib * HANDSHAKES_PER_MIB);
    let slots = Queue::new(handshakes, WAITING_MAX, HANDSHAKE_WAIT);
    for count in 1_u64.. {
        if count.is_multiple_of(ACCEPTS_PER_TURN)
            && let Some(giving_way) = broker.with(|broker| broker.give_way())
        {
            giving_way.await;
        }
        let Some(stream) = backlog.recv().await else {
            return;
        };
        tokio::spawn(admit(broker.clone(), Arc::clone(&name), slots.clone(), stream));
    }
}

async fn admit(broker: SharedBroker, name: Arc<str>, slots: Queue, mut stream: VirtualStream) {
    // The generator counts the streams that are closed here.
    let Ok(_turn) = slots.turn(Priority::New).await else {
        return;
    };
    let answered = stream.first_answer();
    let peer = stream.peer();
    broker.with(|broker| broker.serve_stream(stream, peer, &name));
    timeout(CLUSTER_WAIT_MAX, answered).await.ok();
}
