//! A fake node that records requests, and answers as a test needs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cluster_proto::{
    AdoptRequest, AdoptResponse, Failed, ForwardMessage, HeartbeatsRepeated, HelloRequest, HelloResponse,
    Introduction, NodeId, Opening, Proposed, ReadIndex, ReadIndexAnswer, Sighting, call_request,
    call_response, failed,
};
use memory_net::MemoryNet;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use transport::{BoxFuture, Net, PeerService, Peers, Proof, Received, Reply, TcpNet, serve};

/// Timeout for operations whose duration does not matter.
pub(crate) const AMPLE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Fake {
    node: NodeId,
    /// Whether calls are held instead of answered.
    holds: AtomicBool,
    held: Mutex<Vec<(u64, Reply)>>,
    calls: Mutex<Vec<u64>>,
    forwarded: Mutex<Vec<u64>>,
    seen: Mutex<Vec<(u64, String)>>,
    /// The streams that were opened for another node.
    pub(crate) misdirected: AtomicU64,
    /// The sightings of the last opening.
    pub(crate) heard: Mutex<Vec<Sighting>>,
    /// Addresses that the certificate of every caller must name.
    members_at: Mutex<Vec<String>>,
}

impl Fake {
    pub(crate) fn new(node: NodeId) -> Arc<Self> {
        Arc::new(Self {
            node,
            ..Self::default()
        })
    }

    /// Requires that the certificate of every caller names this address.
    pub(crate) fn expect_from(&self, address: &str) {
        *self.members_at.lock() = vec![address.to_owned()];
    }

    /// Sets whether calls are held instead of answered.
    pub(crate) fn hold(&self, holds: bool) {
        self.holds.store(holds, Ordering::SeqCst);
    }

    pub(crate) fn take_held(&self) -> Vec<(u64, Reply)> {
        std::mem::take(&mut self.held.lock())
    }

    pub(crate) fn held(&self) -> usize {
        self.held.lock().len()
    }

    /// The numbers of all calls, in order of arrival.
    pub(crate) fn calls(&self) -> Vec<u64> {
        self.calls.lock().clone()
    }

    /// The numbers of all messages, in order of arrival.
    pub(crate) fn forwarded(&self) -> Vec<u64> {
        self.forwarded.lock().clone()
    }

    /// Accepted nodes, with the addresses that they connected from.
    pub(crate) fn seen(&self) -> Vec<(u64, String)> {
        self.seen.lock().clone()
    }
}

impl PeerService for Fake {
    fn hello(&self, request: HelloRequest, _proof: Proof) -> BoxFuture<'_, HelloResponse> {
        let seeds = request.introduction.unwrap_or_default().seeds;
        Box::pin(async move {
            HelloResponse {
                introduction: Some(Introduction {
                    seeds,
                    ..introduction(self.node)
                }),
                ..HelloResponse::default()
            }
        })
    }

    fn adopt(&self, request: AdoptRequest, _proof: Proof) -> BoxFuture<'_, AdoptResponse> {
        Box::pin(async move {
            AdoptResponse {
                accepted: true,
                reason: request.cluster_id,
            }
        })
    }

    fn check_peer(&self, opening: &Opening, proof: &Proof) -> Result<(), Failed> {
        let covered = self.members_at.lock();
        if !covered.iter().all(|address| proof.covers(address)) {
            return Err(Failed {
                reason: failed::Reason::Refused.into(),
                leader: 0,
                detail: "not its certificate".to_owned(),
            });
        }
        if NodeId(opening.to) != self.node {
            self.misdirected.fetch_add(1, Ordering::Relaxed);
            return Err(Failed {
                reason: failed::Reason::Refused.into(),
                leader: 0,
                detail: "the request is for another node".to_owned(),
            });
        }
        Ok(())
    }

    fn seen(&self, node: NodeId, from: &str, others: &[Sighting]) {
        *self.heard.lock() = others.to_vec();
        self.seen.lock().push((node.0, from.to_owned()));
    }

    fn call(&self, _from: &Introduction, body: call_request::Body, reply: Reply) {
        match body {
            call_request::Body::ReadIndex(ReadIndex { group, .. }) => {
                self.calls.lock().push(group);
                if self.holds.load(Ordering::SeqCst) {
                    self.held.lock().push((group, reply));
                } else {
                    reply.send(answer(group));
                }
            }
            // Answers with as many bytes as the group number.
            call_request::Body::Propose(propose) => {
                let bytes = usize::try_from(propose.group).unwrap();
                let topic = "x".repeat(bytes);
                reply.send(call_response::Body::Retained(cluster_proto::Retained {
                    publications: vec![cluster_proto::Publication {
                        topic,
                        ..cluster_proto::Publication::default()
                    }],
                    more: false,
                    withheld_bytes: 0,
                }));
            }
            // Counts as a call with the number of its heartbeats. Accepts those of even groups.
            call_request::Body::RepeatHeartbeats(repeated) => {
                let count = repeated.heartbeats.len() as u64;
                self.calls.lock().push(count);
                let accepted = repeated.heartbeats.iter().map(|one| one.group % 2 == 0).collect();
                if self.holds.load(Ordering::SeqCst) {
                    self.held.lock().push((count, reply));
                } else {
                    reply.send(call_response::Body::HeartbeatsRepeated(HeartbeatsRepeated {
                        accepted,
                    }));
                }
            }
            call_request::Body::Barrier(_) => drop(reply),
            _ => reply.send(call_response::Body::Proposed(Proposed::default())),
        }
    }

    fn forward(&self, _from: &Introduction, messages: Vec<ForwardMessage>) {
        let numbers = messages.iter().map(|message| message.source_number);
        self.forwarded.lock().extend(numbers);
    }
}

/// A call that carries a number.
pub(crate) fn question(number: u64) -> call_request::Body {
    call_request::Body::ReadIndex(ReadIndex {
        group: number,
        ..ReadIndex::default()
    })
}

/// The answer to `question`.
pub(crate) fn answer(number: u64) -> call_response::Body {
    call_response::Body::ReadIndex(ReadIndexAnswer {
        index: number,
        ..Default::default()
    })
}

/// A message that carries a number.
pub(crate) fn message(number: u64, bytes: usize) -> ForwardMessage {
    ForwardMessage {
        publication: Some(cluster_proto::Publication {
            topic: "a/topic".to_owned(),
            payload: vec![0; bytes].into(),
            ..cluster_proto::Publication::default()
        }),
        source_number: number,
        ..ForwardMessage::default()
    }
}

pub(crate) fn introduction(node: NodeId) -> Introduction {
    Introduction {
        node: node.0,
        cluster_id: "c".to_owned(),
        ..Introduction::default()
    }
}

/// The peers of node 1.
pub(crate) fn peers(net: Arc<dyn Net>) -> Peers {
    Peers::new(net, Arc::new(|| introduction(NodeId(1))))
}

/// A running server.
pub(crate) struct Running {
    pub(crate) address: String,
    stop: CancellationToken,
    task: JoinHandle<std::io::Result<()>>,
}

impl Running {
    pub(crate) async fn start(
        net: &dyn Net,
        address: &str,
        fake: &Arc<Fake>,
        received: &Arc<Received>,
    ) -> Self {
        let incoming = net.listen(address).await.unwrap();
        let address = incoming.local_address();
        let stop = CancellationToken::new();
        let serving = serve(
            incoming,
            Arc::clone(fake) as _,
            Arc::clone(received),
            peers(Arc::new(TcpNet::plain())),
            stop.clone(),
        );
        Self {
            address,
            stop,
            task: tokio::spawn(serving),
        }
    }

    pub(crate) async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap().unwrap();
    }
}

/// A network from the point of view of node 1 and of node 2, and the address that node 2 listens
/// on.
type Network = (Arc<dyn Net>, Arc<dyn Net>, &'static str);

pub(crate) fn networks() -> [Network; 2] {
    [
        in_memory(&MemoryNet::default()),
        (
            Arc::new(TcpNet::plain()),
            Arc::new(TcpNet::plain()),
            "127.0.0.1:0",
        ),
    ]
}

/// Node 1 and node 2 on a network in memory, in which a test can cut their link.
pub(crate) fn in_memory(net: &MemoryNet) -> Network {
    (Arc::new(net.at("one:1")), Arc::new(net.at("two:1")), "two:1")
}

/// Starts node 2. Returns it with its server, and the peers of node 1, which know its address.
pub(crate) async fn pair((one, two, address): Network) -> (Arc<Fake>, Running, Peers) {
    let fake = Fake::new(NodeId(2));
    let server = Running::start(&*two, address, &fake, &Received::new()).await;
    let peers = peers(one);
    peers.set_address(NodeId(2), &server.address);
    (fake, server, peers)
}

/// Waits until a condition holds.
pub(crate) async fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let waited = tokio::time::timeout(AMPLE, async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    assert!(waited.await.is_ok(), "timed out waiting for {what}");
}
