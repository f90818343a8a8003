//! TCP options with which the kernel detects lost clients. A client with an MQTT keep alive is
//! detected by that first: the kernel never closes its connection earlier, since a device may
//! switch off its radio between two PINGREQs.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use config::Listener;
use socket2::{SockRef, TcpKeepalive};

/// Idle time before the first probe, unless the listener has `tcp_keepalive`.
const PROBE_AFTER: Duration = Duration::from_secs(60);
/// Interval between two probes, and number of unanswered probes after which the client is lost.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
const PROBES: u32 = 3;
/// Time in which Linux gives up by default: 15 retransmissions.
const SYSTEM_USER_TIMEOUT: Duration = Duration::from_secs(16 * 60);
/// Time by which the MQTT keep alive expires earlier than the TCP timeout, because only the keep
/// alive is counted and logged with its reason.
const MARGIN: Duration = Duration::from_secs(10);
/// The default keep alive of most client libraries, in seconds.
const USUAL_KEEP_ALIVE_S: u16 = 60;

/// TCP options for one connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TcpProbes {
    /// Idle time before the first probe, or `None` to send no probes.
    after: Option<Duration>,
    interval: Duration,
    /// Time that sent data or probes may stay unacknowledged, or `None` for the system's default.
    user_timeout: Option<Duration>,
    /// The socket has this timeout from its listener.
    inherits_timeout: bool,
}

impl TcpProbes {
    /// Options that accepted sockets inherit. They suit the usual keep alive, so that most clients
    /// need no system call. Until CONNECT, `limits.connect_timeout` detects a lost client.
    pub(crate) fn of_listener(listener: &Listener) -> Self {
        Self::new(listener, USUAL_KEEP_ALIVE_S)
    }

    /// Options for the accepted socket of a client with this keep alive in seconds; 0: none.
    pub(crate) fn of_client(listener: &Listener, keep_alive_s: u16) -> Self {
        let mut probes = Self::new(listener, keep_alive_s);
        probes.inherits_timeout = probes.user_timeout == Self::of_listener(listener).user_timeout;
        probes
    }

    fn new(listener: &Listener, keep_alive_s: u16) -> Self {
        let configured = listener.tcp_keepalive.map(|after| after.get());
        let user_timeout = listener.tcp_user_timeout.get();
        match keep_alive_s {
            0 => Self::without_keep_alive(configured.unwrap_or(PROBE_AFTER), user_timeout),
            seconds => Self::with_keep_alive(configured.unwrap_or_default(), user_timeout, seconds),
        }
    }

    fn without_keep_alive(after: Duration, user_timeout: Duration) -> Self {
        // The kernel closes an idle connection at the first unanswered probe after the user
        // timeout, however many probes are allowed. Extend the timeout to cover all probes.
        let all_probes = after + PROBES * PROBE_INTERVAL;
        let user_timeout = if user_timeout.is_zero() || user_timeout < after {
            user_timeout
        } else {
            user_timeout.max(all_probes)
        };
        Self {
            after: (!after.is_zero()).then_some(after),
            interval: PROBE_INTERVAL,
            user_timeout: (!user_timeout.is_zero()).then_some(user_timeout),
            inherits_timeout: false,
        }
    }

    /// Sends probes only if they are configured: load balancers may need them to keep the
    /// connection open, but they would wake a sleeping device.
    fn with_keep_alive(after: Duration, user_timeout: Duration, keep_alive_s: u16) -> Self {
        let user_timeout = if user_timeout.is_zero() {
            SYSTEM_USER_TIMEOUT
        } else {
            user_timeout
        };
        let silence_max = Duration::from_secs(keep_alive_s.into()) * 3 / 2;
        Self {
            after: (!after.is_zero()).then_some(after),
            interval: after.max(PROBE_INTERVAL),
            user_timeout: Some(user_timeout.max(silence_max + MARGIN)),
            inherits_timeout: false,
        }
    }

    pub(crate) fn apply(&self, socket: &impl AsFd) -> io::Result<()> {
        let socket = SockRef::from(socket);
        // Probes never have to be turned off: a listener has them only if all its clients do.
        if let Some(after) = self.after {
            let probes = TcpKeepalive::new().with_time(after).with_interval(self.interval);
            socket.set_tcp_keepalive(&probes.with_retries(PROBES))?;
        }
        if self.inherits_timeout {
            return Ok(());
        }
        sockets::set_user_timeout(&*socket, self.user_timeout)
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use config::TimeSpan;

    fn listener(tcp_keepalive: Option<u64>, tcp_user_timeout: u64) -> Listener {
        Listener {
            tcp_keepalive: tcp_keepalive.map(TimeSpan::from_secs),
            tcp_user_timeout: TimeSpan::from_secs(tcp_user_timeout),
            ..Listener::default()
        }
    }

    #[test]
    fn tcp_timeout_exceeds_the_keep_alive() {
        for keep_alive_s in [1, 60, 1200, u16::MAX] {
            for tcp_keepalive in [None, Some(0), Some(5), Some(60)] {
                for tcp_user_timeout in [0, 1, 60, 86_400] {
                    let probing = TcpProbes::new(&listener(tcp_keepalive, tcp_user_timeout), keep_alive_s);
                    let silence_max = Duration::from_secs(keep_alive_s.into()).mul_f64(1.5);
                    assert!(probing.user_timeout > Some(silence_max), "{probing:?}");
                    assert!(probing.user_timeout >= Some(Duration::from_secs(tcp_user_timeout)));
                    let is_probed = tcp_keepalive.is_some_and(|after| after > 0);
                    assert_eq!(probing.after.is_some(), is_probed, "{tcp_keepalive:?}");
                }
            }
        }
    }

    #[test]
    fn without_keep_alive_the_timeout_covers_all_probes() {
        let seconds = |tcp_keepalive, tcp_user_timeout| {
            let probing = TcpProbes::new(&listener(tcp_keepalive, tcp_user_timeout), 0);
            (
                probing.after.map(|after| after.as_secs()),
                probing.user_timeout.map(|timeout| timeout.as_secs()),
            )
        };
        assert_eq!(seconds(None, 60), (Some(60), Some(90)));
        assert_eq!(seconds(Some(20), 60), (Some(20), Some(60)));
        assert_eq!(seconds(Some(20), 30), (Some(20), Some(50)));
        // A short timeout detects clients that do not read.
        assert_eq!(seconds(None, 2), (Some(60), Some(2)));
        assert_eq!(seconds(Some(0), 60), (None, Some(60)));
        assert_eq!(seconds(None, 0), (Some(60), None));
        assert_eq!(seconds(Some(0), 0), (None, None));
    }

    #[tokio::test]
    async fn sockets_get_the_options_for_their_keep_alive() {
        let cases = [
            (listener(None, 60), 60, None, Some(100)),
            (listener(None, 60), 1200, None, Some(1810)),
            (listener(None, 60), 0, Some((60, 10)), Some(90)),
            (listener(Some(45), 80), 0, Some((45, 10)), Some(80)),
            (listener(Some(45), 80), 60, Some((45, 45)), Some(100)),
            (listener(Some(0), 0), 0, None, None),
        ];
        for (listener, keep_alive_s, probes_s, timeout_s) in cases {
            let bound = TcpListener::bind("127.0.0.1:0").await.unwrap();
            TcpProbes::of_listener(&listener).apply(&bound).unwrap();
            let _client = TcpStream::connect(bound.local_addr().unwrap()).await.unwrap();
            let (stream, _) = bound.accept().await.unwrap();
            let probing = TcpProbes::of_client(&listener, keep_alive_s);
            assert_eq!(probing.inherits_timeout, keep_alive_s == 60);
            probing.apply(&stream).unwrap();

            let socket = SockRef::from(&stream);
            assert_eq!(
                socket.tcp_user_timeout().unwrap(),
                timeout_s.map(Duration::from_secs)
            );
            assert_eq!(socket.keepalive().unwrap(), probes_s.is_some());
            if let Some((after_s, interval_s)) = probes_s {
                assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(after_s));
                assert_eq!(
                    socket.tcp_keepalive_interval().unwrap(),
                    Duration::from_secs(interval_s)
                );
                assert_eq!(socket.tcp_keepalive_retries().unwrap(), PROBES);
            }
        }
    }
}
