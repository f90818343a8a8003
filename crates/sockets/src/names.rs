//! Looks up host names with the system's resolver.
//!
//! If the first name server is down, each look-up takes five seconds, and most callers give up earlier.
//! So a look-up goes on without its caller, and its answer serves those who would have to wait again.
//! A healthy name server is always asked anew, since a pod's address may have changed.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

/// Time that a caller waits for a new answer, if there is an earlier one.
const PATIENCE: Duration = Duration::from_millis(300);
/// An older answer is forgotten.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The addresses of a name, or the resolver's error.
type Answer = Result<Vec<SocketAddr>, String>;

#[derive(Default)]
struct Name {
    /// The answer of the last look-up and its time, if it has succeeded.
    last: Option<(Instant, Vec<SocketAddr>)>,
    /// The look-up under way, which all callers share.
    running: Option<watch::Receiver<Option<Answer>>>,
}

/// The names that were looked up recently. They come from the configuration and the cluster's members.
static NAMES: Mutex<BTreeMap<String, Name>> = Mutex::new(BTreeMap::new());

/// The addresses of `host:port`, in the order that the system prefers. The caller limits the time.
///
/// # Errors
/// The name is unknown, or no name server answers.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    match address.parse() {
        Ok(literal) => Ok(vec![literal]),
        Err(_) => resolve_with(address, |name| Ok(name.to_socket_addrs()?.collect())).await,
    }
}

async fn resolve_with(
    address: &str,
    look_up: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    let (mut running, last) = {
        let mut names = NAMES.lock();
        names.retain(|_, name| {
            name.last.take_if(|(at, _)| at.elapsed() > ANSWER_AGE_MAX);
            name.last.is_some() || name.running.is_some()
        });
        let name = names.entry(address.to_owned()).or_default();
        let running = match &name.running {
            Some(running) => running.clone(),
            None => name.running.insert(start(address.to_owned(), look_up)?).clone(),
        };
        (running, name.last.clone())
    };
    if let Some((_, addresses)) = last
        && timeout(PATIENCE, running.changed()).await.is_err()
    {
        return Ok(addresses);
    }
    let answer = running
        .wait_for(Option::is_some)
        .await
        .map_err(io::Error::other)?;
    answer.clone().unwrap_or(Ok(Vec::new())).map_err(io::Error::other)
}

/// Starts a look-up. It has a thread of its own, because a stopping runtime waits for its blocking tasks.
fn start(
    address: String,
    look_up: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<watch::Receiver<Option<Answer>>> {
    let (answered, running) = watch::channel(None);
    std::thread::Builder::new()
        .name("look-up".to_owned())
        .spawn(move || {
            let answer = look_up(&address).map_err(|error| error.to_string());
            let last = answer.clone().ok().map(|addresses| (Instant::now(), addresses));
            NAMES.lock().insert(address, Name { last, running: None });
            answered.send_replace(Some(answer));
        })?;
    Ok(running)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{SyncSender, sync_channel};

    use futures_util::FutureExt;

    use super::*;

    fn at(port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, 1], port))]
    }

    /// Starts a look-up, and gives up at once. It ends with the port that is sent, or fails without one.
    fn abandon(name: &str) -> SyncSender<u16> {
        let (answer, port) = sync_channel(1);
        let resolving = resolve_with(name, move |_| port.recv().map(at).map_err(io::Error::other));
        assert!(resolving.now_or_never().is_none());
        answer
    }

    /// Waits for the look-up under way.
    async fn finish(name: &str, answer: SyncSender<u16>, port: Option<u16>) {
        let mut running = NAMES.lock()[name].running.clone().unwrap();
        if let Some(port) = port {
            answer.send(port).unwrap();
        }
        drop(answer);
        timeout(100 * PATIENCE, running.changed()).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_slow_look_up_serves_later_callers_until_the_name_is_gone() {
        let name = "slow.test:1";
        let shared = || resolve_with(name, |_| Err(io::Error::other("a second look-up has started")));
        finish(name, abandon(name), Some(1)).await;
        for (known, next) in [(1, Some(2)), (2, None)] {
            let answer = abandon(name);
            assert_eq!(shared().await.unwrap(), at(known));
            finish(name, answer, next).await;
        }
        let _unanswered = abandon(name);
        assert!(timeout(2 * PATIENCE, shared()).await.is_err());
    }
}
