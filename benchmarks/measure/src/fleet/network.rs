//! Carries the devices' frames to the nodes: over one link for each node, or over real sockets.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::Scene;
use super::wire::{self, Frame, FrameKind, StreamId};

/// Interval of timers and of batched writes.
const TICK: Duration = Duration::from_millis(5);
const RELINK_WAIT: Duration = Duration::from_millis(100);
/// Writes that may wait for one real socket. A device has only a few packets under way.
const SOCKET_WRITES_MAX: usize = 64;

/// Runs the devices on this thread, until the process ends.
#[tokio::main(flavor = "current_thread")]
pub(super) async fn run(scene: &Arc<Scene>, is_multiplexed: bool) {
    for node in 0..scene.nodes.len() {
        if is_multiplexed {
            tokio::spawn(keep_link(Arc::clone(scene), node));
        } else {
            tokio::spawn(keep_sockets(Arc::clone(scene), node));
        }
    }
    loop {
        scene
            .devices
            .lock()
            .tick(scene.begun.elapsed().as_millis() as u32);
        sleep(TICK).await;
    }
}

async fn next_output(scene: &Scene, node: usize) -> Vec<u8> {
    sleep(TICK).await;
    std::mem::take(&mut scene.devices.lock().backends[node].output)
}

async fn keep_link(scene: Arc<Scene>, node: usize) {
    loop {
        if let Ok(mut link) = TcpStream::connect((scene.nodes[node].mqtt.ip(), wire::LINK_PORT)).await {
            link.set_nodelay(true).ok();
            scene.devices.lock().backends[node].is_linked = true;
            let (reader, writer) = link.split();
            tokio::select! {
                () = read_link(&scene, reader) => {}
                () = write_link(&scene, node, writer) => {}
            }
            scene.devices.lock().on_link_lost(node);
        }
        sleep(RELINK_WAIT).await;
    }
}

async fn read_link(scene: &Scene, mut link: impl AsyncRead + Unpin) {
    let mut input = Vec::with_capacity(wire::READ_BYTES);
    while let Ok(1..) = link.read_buf(&mut input).await {
        wire::take_each(&mut input, |frame| scene.devices.lock().on_frame(&frame));
        tokio::task::yield_now().await;
    }
}

async fn write_link(scene: &Scene, node: usize, mut link: impl AsyncWrite + Unpin) {
    while link.write_all(&next_output(scene, node).await).await.is_ok() {}
}

/// Gives each stream to a node a socket of its own.
async fn keep_sockets(scene: Arc<Scene>, node: usize) {
    scene.devices.lock().backends[node].is_linked = true;
    let mut sockets = HashMap::new();
    loop {
        wire::take_each(&mut next_output(&scene, node).await, |frame| {
            if frame.kind == FrameKind::Open {
                let (writes, queue) = mpsc::channel(SOCKET_WRITES_MAX);
                let task = tokio::spawn(run_socket(Arc::clone(&scene), node, frame.id, queue));
                sockets.insert(frame.id, (writes, task));
            }
            let Some((writes, task)) = sockets.get(&frame.id) else {
                return;
            };
            if frame.kind == FrameKind::Close {
                task.abort();
                sockets.remove(&frame.id);
            } else if writes.try_send(frame.data.to_vec()).is_err() {
                // The task ends with its queue, and the device counts a closed connection.
                sockets.remove(&frame.id);
            }
        });
    }
}

async fn run_socket(scene: Arc<Scene>, node: usize, id: StreamId, writes: mpsc::Receiver<Vec<u8>>) {
    let pass = |kind, data: &[u8]| scene.devices.lock().on_frame(&Frame { kind, id, data });
    let socket = match bound_socket(id.device) {
        Ok(socket) => socket,
        Err(error) => return scene.abort(format!("cannot open a socket: {error}: use --multiplex")),
    };
    if let Ok(stream) = socket.connect(scene.nodes[node].mqtt).await {
        relay(stream, writes, |data| pass(FrameKind::Data, data))
            .await
            .ok();
    }
    pass(FrameKind::Close, &[]);
}

/// A socket on one of many loopback addresses. A single address has too few ports.
fn bound_socket(device: u32) -> io::Result<TcpSocket> {
    let [_, _, high, low] = device.to_be_bytes();
    let socket = TcpSocket::new_v4()?;
    socket.set_nodelay(true)?;
    socket.bind(SocketAddr::from(([127, 1, high, low], 0)))?;
    Ok(socket)
}

async fn relay(
    mut stream: TcpStream,
    mut writes: mpsc::Receiver<Vec<u8>>,
    on_read: impl Fn(&[u8]),
) -> io::Result<()> {
    let mut buffer = [0; 128];
    loop {
        tokio::select! {
            read = stream.read(&mut buffer) => match read? {
                0 => return Ok(()),
                length => on_read(&buffer[..length]),
            },
            bytes = writes.recv() => match bytes {
                None => return Ok(()),
                Some(bytes) => stream.write_all(&bytes).await?,
            },
        }
    }
}
