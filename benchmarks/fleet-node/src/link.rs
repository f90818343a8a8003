//! The node's end of a link, and its virtual streams. A stream at rest has no buffer and no task.

use std::io;
use std::mem;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use hash_maps::HashMap;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{Notify, mpsc};

use crate::wire::{self, Frame, FrameKind, StreamId};

/// Unsent bytes of a link at which its streams have to wait.
const OUTPUT_MAX: usize = 32 << 20;
/// Time for which frames collect before they are written together.
const BATCH_WAIT: Duration = Duration::from_millis(1);
/// The address that the broker sees for the first device. Nothing is sent to it.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 64, 0, 0);

/// The frames that wait to be written to a link.
#[derive(Default)]
struct Output {
    queue: Mutex<OutputQueue>,
    filled: Notify,
}

#[derive(Default)]
struct OutputQueue {
    frames: Vec<u8>,
    blocked: Vec<Waker>,
}

impl Output {
    fn put(&self, kind: FrameKind, id: StreamId, data: &[u8]) {
        let mut queue = self.queue.lock();
        if queue.frames.is_empty() {
            self.filled.notify_one();
        }
        wire::put(&mut queue.frames, kind, id, data);
    }

    fn poll_room(&self, context: &Context<'_>) -> Poll<()> {
        let mut queue = self.queue.lock();
        if queue.frames.len() < OUTPUT_MAX {
            return Poll::Ready(());
        }
        queue.blocked.push(context.waker().clone());
        Poll::Pending
    }

    async fn write_to(self: Arc<Self>, mut socket: OwnedWriteHalf) -> io::Result<()> {
        loop {
            self.filled.notified().await;
            tokio::time::sleep(BATCH_WAIT).await;
            let queue = mem::take(&mut *self.queue.lock());
            queue.blocked.into_iter().for_each(Waker::wake);
            socket.write_all(&queue.frames).await?;
        }
    }
}

/// The unread bytes of a stream. They are few, because a device waits for its answers.
#[derive(Default)]
struct Input {
    bytes: Vec<u8>,
    is_closed: bool,
    reader: Option<Waker>,
}

type Backlog = mpsc::Sender<(VirtualStream, SocketAddr)>;
type Inputs = HashMap<StreamId, Arc<Mutex<Input>>>;

fn feed(input: &Mutex<Input>, bytes: &[u8], is_last: bool) {
    let mut input = input.lock();
    input.bytes.extend_from_slice(bytes);
    input.is_closed = is_last;
    let reader = input.reader.take();
    drop(input);
    if let Some(reader) = reader {
        reader.wake();
    }
}

/// Serves a link until the generator closes it.
pub(crate) async fn serve(socket: TcpStream, backlog: Backlog) {
    socket.set_nodelay(true).ok();
    let (mut reader, writer) = socket.into_split();
    let output = Arc::new(Output::default());
    let writing = tokio::spawn(Arc::clone(&output).write_to(writer));
    let mut inputs = Inputs::default();
    let mut buffer = Vec::with_capacity(wire::READ_BYTES);
    while let Ok(1..) = reader.read_buf(&mut buffer).await {
        wire::take_each(&mut buffer, |frame| {
            dispatch(&frame, &mut inputs, &output, &backlog)
        });
        // The runtime also runs tasks between two batches of socket events.
        tokio::task::yield_now().await;
    }
    inputs.values().for_each(|input| feed(input, &[], true));
    writing.abort();
}

fn dispatch(frame: &Frame<'_>, inputs: &mut Inputs, output: &Arc<Output>, backlog: &Backlog) {
    match frame.kind {
        FrameKind::Open => {
            let Ok(place) = backlog.try_reserve() else {
                return output.put(FrameKind::Dropped, frame.id, &[]);
            };
            let input = Arc::new(Mutex::default());
            feed(&input, frame.data, false);
            inputs.insert(frame.id, Arc::clone(&input));
            let stream = VirtualStream {
                id: frame.id,
                input,
                output: Arc::clone(output),
                is_shut_down: false,
            };
            let peer = stream.peer();
            place.send((stream, peer));
        }
        FrameKind::Data => {
            if let Some(input) = inputs.get(&frame.id) {
                feed(input, frame.data, false);
            }
        }
        FrameKind::Close | FrameKind::Dropped => {
            if let Some(input) = inputs.remove(&frame.id) {
                feed(&input, &[], true);
            }
        }
    }
}

/// The connection of one device.
pub(crate) struct VirtualStream {
    id: StreamId,
    input: Arc<Mutex<Input>>,
    output: Arc<Output>,
    is_shut_down: bool,
}

impl VirtualStream {
    fn peer(&self) -> SocketAddr {
        let ip = Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + self.id.device);
        SocketAddr::from((ip, self.id.attempt))
    }

    fn shut_down(&mut self) {
        if !mem::replace(&mut self.is_shut_down, true) {
            self.output.put(FrameKind::Close, self.id, &[]);
        }
    }
}

impl AsyncRead for VirtualStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut input = self.input.lock();
        if input.bytes.is_empty() && !input.is_closed {
            input.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        let (read, rest) = input.bytes.split_at(input.bytes.len().min(buffer.remaining()));
        buffer.put_slice(read);
        input.bytes = rest.to_vec();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for VirtualStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        std::task::ready!(self.output.poll_room(context));
        self.output.put(FrameKind::Data, self.id, bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shut_down();
        Poll::Ready(Ok(()))
    }
}

impl Drop for VirtualStream {
    fn drop(&mut self) {
        self.shut_down();
    }
}
