//! A link between two nodes that a test can cut and restore: a TCP proxy on its own port.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

const DIAL_LIMIT: Duration = Duration::from_secs(1);
const CHUNK_BYTES: usize = 16 * 1024;

/// Ways to cut a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// Closes all connections and refuses new ones. Both ends notice at once.
    Refuse,
    /// Delivers nothing and closes nothing. Data on its way arrives when the link is restored.
    Silent,
}

/// One direction of a link: connections to its address are forwarded to its target. It ends with
/// this value.
#[derive(Debug)]
pub struct Link {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    target: SocketAddr,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    cut: Option<Cut>,
    ended: bool,
    next: u64,
    /// Both sockets of each connection, for closing them.
    open: BTreeMap<u64, [TcpStream; 2]>,
}

impl Link {
    /// Creates a working link.
    pub fn to(target: SocketAddr) -> io::Result<Link> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared {
            target,
            state: Mutex::default(),
            changed: Condvar::new(),
        });
        let accepting = Arc::clone(&shared);
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                if accepting.state().ended {
                    return;
                }
                let serving = Arc::clone(&accepting);
                thread::spawn(move || serving.serve(stream));
            }
        });
        Ok(Link { address, shared })
    }

    /// Address to connect to instead of the target.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Cuts the link.
    pub fn cut(&self, cut: Cut) {
        let mut state = self.shared.state();
        state.cut = Some(cut);
        if cut == Cut::Refuse {
            state.close_all();
        }
        self.shared.changed.notify_all();
    }

    /// Restores the link.
    pub fn heal(&self) {
        self.shared.state().cut = None;
        self.shared.changed.notify_all();
    }

    /// Number of open connections through the link.
    pub fn connections(&self) -> usize {
        self.shared.state().open.len()
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        state.ended = true;
        state.close_all();
        drop(state);
        self.shared.changed.notify_all();
        // Wakes the accepting thread, which then sees that the link has ended.
        drop(TcpStream::connect_timeout(&self.address, DIAL_LIMIT));
    }
}

impl State {
    fn close_all(&mut self) {
        for stream in std::mem::take(&mut self.open).into_values().flatten() {
            stream.shutdown(Shutdown::Both).ok();
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits while the link is silent. An error means that the connection must end.
    fn passable(&self) -> io::Result<MutexGuard<'_, State>> {
        let silent = |state: &mut State| state.cut == Some(Cut::Silent) && !state.ended;
        let waited = self.changed.wait_while(self.state(), silent);
        let state = waited.unwrap_or_else(PoisonError::into_inner);
        match state.ended || state.cut == Some(Cut::Refuse) {
            true => Err(io::ErrorKind::ConnectionRefused.into()),
            false => Ok(state),
        }
    }

    fn serve(self: Arc<Self>, near: TcpStream) {
        let Ok((number, far)) = self.open(&near) else {
            return;
        };
        let (Ok(near_again), Ok(far_again)) = (near.try_clone(), far.try_clone()) else {
            return self.close(number);
        };
        let back = Arc::clone(&self);
        let back = thread::spawn(move || back.copy(far_again, near_again));
        self.copy(near, far);
        drop(back.join());
        self.close(number);
    }

    fn open(&self, near: &TcpStream) -> io::Result<(u64, TcpStream)> {
        drop(self.passable()?);
        let far = TcpStream::connect_timeout(&self.target, DIAL_LIMIT)?;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        let both = [near.try_clone()?, far.try_clone()?];
        // Checked again under the lock that `cut` takes, so that no connection outlives a cut.
        let mut state = self.passable()?;
        state.next += 1;
        let number = state.next;
        state.open.insert(number, both);
        Ok((number, far))
    }

    fn close(&self, number: u64) {
        self.state().open.remove(&number);
    }

    /// Forwards data until one side closes. Data that was read while the link is silent waits here.
    fn copy(&self, mut from: TcpStream, mut to: TcpStream) {
        let mut chunk = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut chunk) {
            let Ok(state) = self.passable() else { break };
            drop(state);
            if to.write_all(&chunk[..length]).is_err() {
                break;
            }
        }
        // The end of the stream waits for the link as data does.
        drop(self.passable());
        to.shutdown(Shutdown::Write).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);
    const MOMENT: Duration = Duration::from_millis(200);

    /// A server that sends everything back.
    fn echo() -> SocketAddr {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                thread::spawn(move || {
                    let mut chunk = [0; 64];
                    while let Ok(length @ 1..) = stream.read(&mut chunk) {
                        stream.write_all(&chunk[..length]).unwrap();
                    }
                });
            }
        });
        address
    }

    fn dial(link: &Link) -> TcpStream {
        let stream = TcpStream::connect(link.address()).unwrap();
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        stream
    }

    fn says(stream: &mut TcpStream, word: &[u8]) {
        stream.write_all(word).unwrap();
        hears(stream, word);
    }

    fn hears(stream: &mut TcpStream, word: &[u8]) {
        let mut heard = vec![0; word.len()];
        stream.read_exact(&mut heard).unwrap();
        assert_eq!(heard, word);
    }

    #[test]
    fn a_link_forwards_in_both_directions() {
        let link = Link::to(echo()).unwrap();
        let mut stream = dial(&link);
        says(&mut stream, b"hello");
        assert_eq!(link.connections(), 1);
        stream.shutdown(Shutdown::Write).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap(), 0, "the end is passed on");
    }

    #[test]
    fn a_refusing_link_closes_existing_and_new_connections() {
        let link = Link::to(echo()).unwrap();
        let mut stream = dial(&link);
        says(&mut stream, b"hello");
        link.cut(Cut::Refuse);
        assert!(matches!(stream.read(&mut [0]), Ok(0) | Err(_)));
        assert!(matches!(dial(&link).read(&mut [0]), Ok(0) | Err(_)));
        assert_eq!(link.connections(), 0);
        link.heal();
        says(&mut dial(&link), b"again");
    }

    #[test]
    fn a_silent_link_delivers_everything_after_it_is_restored() {
        let link = Link::to(echo()).unwrap();
        let mut stream = dial(&link);
        says(&mut stream, b"hello");
        link.cut(Cut::Silent);
        let mut new = dial(&link);
        stream.write_all(b"lost?").unwrap();
        new.write_all(b"new").unwrap();
        for stream in [&mut stream, &mut new] {
            stream.set_read_timeout(Some(MOMENT)).unwrap();
            assert!(stream.read(&mut [0]).is_err(), "nothing comes, not even an end");
            stream.set_read_timeout(Some(LIMIT)).unwrap();
        }
        link.heal();
        hears(&mut stream, b"lost?");
        hears(&mut new, b"new");
    }

    #[test]
    fn a_dropped_link_refuses_connections() {
        let link = Link::to(echo()).unwrap();
        let mut stream = dial(&link);
        says(&mut stream, b"hello");
        let address = link.address();
        drop(link);
        assert!(matches!(stream.read(&mut [0]), Ok(0) | Err(_)));
        let refused = (0..100).any(|_| {
            thread::sleep(Duration::from_millis(20));
            TcpStream::connect(address).is_err()
        });
        assert!(refused, "nobody listens any more");
    }
}
