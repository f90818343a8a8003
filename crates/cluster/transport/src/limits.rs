//! Limits on memory and time for communication with peers.

use std::time::Duration;

/// Largest message: a request, an answer, or a frame of a lane. A larger one is refused by its
/// sender.
pub const MESSAGE_BYTES_MAX: usize = 40 << 20;
/// Size limit set in gRPC. It is higher than that of a message, because of framing and ids.
pub(crate) const FRAME_BYTES_MAX: usize = MESSAGE_BYTES_MAX + (64 << 10);

/// Unanswered calls per peer and channel. At the limit, callers get `Busy`.
pub const CALLS_MAX: usize = 4096;
/// The same for proposals and health probes, which the calls for clients must not crowd out. At
/// this limit, the server stops reading.
pub(crate) const ESSENTIAL_CALLS_MAX: usize = CALLS_MAX + 2048;
/// Unanswered calls for single clients per peer and channel. At the limit, callers wait.
pub(crate) const CLIENT_CALLS_MAX: usize = CALLS_MAX / 2;
/// Bytes of unanswered requests per peer and channel. At the limit, callers get `Busy`.
pub const CALL_BYTES_MAX: usize = 64 << 20;

/// Time for which a repeated heartbeat waits for those of other groups.
pub(crate) const HEARTBEAT_LINGER: Duration = Duration::from_millis(5);

/// Lanes of published messages per peer.
pub const LANES: u32 = 4;
/// A lane with more unacknowledged bytes is congested, unless only a few large messages cause it.
pub const LANE_BYTES_MAX: usize = 16 << 20;
/// A lane with this many unacknowledged bytes accepts no messages.
pub const LANE_BYTES_REFUSED: usize = 4 * LANE_BYTES_MAX;
/// A lane with this few pieces is never congested by bytes, so that one large message does not
/// cause small ones to be dropped.
pub(crate) const LANE_BATCHES_UNCONGESTED: usize = 4;
/// A lane with more unacknowledged messages is congested. With twice as many, it accepts none.
pub const LANE_MESSAGES_MAX: usize = 128 << 10;
/// Waiting batches are joined into frames up to this size. Larger frames would only delay
/// acknowledgements.
pub(crate) const JOIN_BYTES_MAX: usize = 256 << 10;
/// Most messages that are joined into one frame.
pub(crate) const JOIN_MESSAGES_MAX: usize = 512;
/// Number of lanes whose position a receiver keeps. At the limit, lanes without a stream are
/// removed.
pub(crate) const RECEIVED_MAX: usize = 4096;

/// The most members of a cluster.
pub const MEMBERS_MAX: usize = 128;
/// Connections from peers. Each opens up to nine, and after a network failure it opens them again
/// before the old ones have timed out. At the limit, others wait in the operating system's queue.
pub(crate) const CONNECTIONS_MAX: usize = MEMBERS_MAX * 9 * 2;
/// Concurrent TLS handshakes. At the limit, others wait in the operating system's queue.
pub(crate) const HANDSHAKES_MAX: usize = 64;
/// Streams per connection. A peer needs one; the others allow for calls that overlap with the end
/// of earlier ones.
pub(crate) const STREAMS_MAX: u32 = 16;
/// Largest HTTP/2 headers of a request.
pub(crate) const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// Flow-control window of a stream. With the HTTP/2 default of 64 KiB, a link with a latency of one
/// millisecond would be limited to 64 MB/s.
pub(crate) const STREAM_WINDOW: u32 = 4 << 20;
/// Flow-control window for all streams of a connection.
pub(crate) const CONNECTION_WINDOW: u32 = 16 << 20;

/// An idle connection is probed with a ping after this time.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Time after a ping in which the connection has to move.
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for connecting, including the TLS handshake.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the TLS handshake of an accepted connection, and for its first HTTP/2 bytes.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the first message of a stream, and for the answer to it.
pub(crate) const OPENING_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the first attempt to connect before a second one starts, at the other known address.
pub(crate) const HEAD_START: Duration = Duration::from_millis(250);
/// Back-off after the first failed attempt to connect. It doubles with each further one.
pub(crate) const RETRY_FIRST: Duration = Duration::from_millis(50);
/// Longest back-off.
pub(crate) const RETRY_LAST: Duration = Duration::from_millis(500);
/// Time for streams to end when the server stops. Then their connections are closed.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause after a failure to accept a connection, for example when the process has no file
/// descriptor left.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Interval at which idle streams to a peer are opened, on a network with certificates.
pub(crate) const OPEN_AHEAD_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which a lane with messages fails to open before the older streams of calls have to
/// reconnect.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest round trip that extends the deadlines of calls.
pub(crate) const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// Bytes that a socket takes before it can send them. Later writes wait, which shows a full line.
pub(crate) const UNSENT_BYTES_MAX: u32 = 64 << 10;
/// The line is full if data has kept waiting for this long.
pub(crate) const FULL_LINE_AFTER: Duration = Duration::from_millis(200);
/// Time for which a full line is remembered. It spans several health probes.
pub(crate) const FULL_LINE_MEMORY: Duration = Duration::from_secs(2);
/// The most that a full line adds to a time limit.
pub const FULL_LINE_WAIT_MAX: Duration = Duration::from_secs(120);
/// The wanted time from a bulk request to its answer, which needs the peer's disk.
pub(crate) const BULK_DELAY: Duration = Duration::from_millis(500);
/// The slowest link on which bulk data arrives before its deadline, in bytes a second.
pub(crate) const BULK_RATE_MIN: f64 = 32.0 * 1024.0;
/// The longest that the deadline of a call is extended for its bulk data.
pub(crate) const BULK_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// A body of this size travels apart from its call. For a smaller one, the round trip costs more.
pub(crate) const BODY_BYTES_MIN: usize = 64 << 10;
/// The size of the pieces in which a peer reads a large body.
pub(crate) const PIECE_BYTES: u32 = 16 << 10;
/// The wanted time from the request for a piece to its arrival, and the limit for it.
pub(crate) const PIECE_DELAY: Duration = Duration::from_millis(80);
pub(crate) const PIECE_TIMEOUT: Duration = Duration::from_secs(10);
