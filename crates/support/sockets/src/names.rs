//! Looks up host names with the system's resolver.
//!
//! Each caller asks anew, since an address may have changed. But if the first name server is down,
//! each look-up takes five seconds, and most callers give up earlier. So a look-up goes on without
//! them, and once it has used up its time, the last answer serves meanwhile.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

/// The time of a look-up, from its start. Peers have five seconds to connect.
const PATIENCE: Duration = Duration::from_secs(3);
/// An answer that nobody has waited for serves one caller within this time. Otherwise callers with
/// a short time limit and a long back-off would never get one.
const UNCLAIMED_AGE_MAX: Duration = Duration::from_secs(60);
/// An older answer is forgotten.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The addresses of a name, or the resolver's error.
type Answer = Result<Vec<SocketAddr>, String>;

#[derive(Default)]
struct Name {
    /// The answer of the last look-up and its time, if it has succeeded.
    last: Option<(Instant, Vec<SocketAddr>)>,
    /// Whether that look-up has used up its time, and all its callers had left.
    is_unclaimed: bool,
    /// The look-up under way, which all callers share, and the end of its time.
    running: Option<(watch::Receiver<Option<Answer>>, Instant)>,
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
        Err(_) => resolve_with(address, PATIENCE, |name| Ok(name.to_socket_addrs()?.collect())).await,
    }
}

async fn resolve_with(
    address: &str,
    patience: Duration,
    look_up: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    let ((mut running, deadline), last) = {
        let mut names = NAMES.lock();
        names.retain(|_, name| {
            name.last.take_if(|(at, _)| at.elapsed() > ANSWER_AGE_MAX);
            name.last.is_some() || name.running.is_some()
        });
        let name = names.entry(address.to_owned()).or_default();
        if std::mem::take(&mut name.is_unclaimed)
            && let Some((at, addresses)) = &name.last
            && at.elapsed() < UNCLAIMED_AGE_MAX
        {
            return Ok(addresses.clone());
        }
        let running = match &name.running {
            Some(running) => running.clone(),
            None => {
                let deadline = Instant::now() + patience;
                let running = start(address.to_owned(), deadline, look_up)?;
                name.running.insert((running, deadline)).clone()
            }
        };
        (running, name.last.clone())
    };
    if let Some((_, addresses)) = last
        && timeout(
            deadline.saturating_duration_since(Instant::now()),
            running.changed(),
        )
        .await
        .is_err()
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
    deadline: Instant,
    look_up: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<watch::Receiver<Option<Answer>>> {
    let (answered, running) = watch::channel(None);
    std::thread::Builder::new()
        .name("look-up".to_owned())
        .spawn(move || {
            let answer = look_up(&address).map_err(|error| error.to_string());
            let last = answer.clone().ok().map(|addresses| (Instant::now(), addresses));
            // One receiver is that of `Name::running`.
            let mut names = NAMES.lock();
            let is_unclaimed = Instant::now() >= deadline && answered.receiver_count() <= 1;
            names.insert(
                address,
                Name {
                    last,
                    is_unclaimed,
                    running: None,
                },
            );
            answered.send_replace(Some(answer));
        })?;
    Ok(running)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{SyncSender, sync_channel};

    use futures_util::FutureExt;

    use super::*;

    const AMPLE: Duration = Duration::from_secs(30);

    fn at(port: u16) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, 1], port))]
    }

    /// Starts a look-up, and gives up at once. It ends with the port that is sent, or fails without one.
    fn abandon(name: &str, patience: Duration) -> SyncSender<u16> {
        let (answer, port) = sync_channel(1);
        let resolving = resolve_with(name, patience, move |_| {
            port.recv().map(at).map_err(io::Error::other)
        });
        assert!(resolving.now_or_never().is_none());
        answer
    }

    /// Waits for the look-up under way, without being one of its callers.
    async fn finish(name: &str, answer: SyncSender<u16>, port: Option<u16>) {
        if let Some(port) = port {
            answer.send(port).unwrap();
        }
        drop(answer);
        let ending = async {
            while NAMES.lock().get(name).is_some_and(|name| name.running.is_some()) {
                tokio::task::yield_now().await;
            }
        };
        timeout(AMPLE, ending).await.unwrap();
    }

    async fn join(name: &str) -> io::Result<Vec<SocketAddr>> {
        resolve_with(name, AMPLE, |_| {
            Err(io::Error::other("a second look-up has started"))
        })
        .await
    }

    #[tokio::test]
    async fn a_look_up_beyond_its_time_lets_the_last_answer_serve_until_the_name_is_gone() {
        let name = "slow.test:1";
        let brief = Duration::from_millis(20);
        finish(name, abandon(name, AMPLE), Some(1)).await;
        let answer = abandon(name, brief);
        assert_eq!(join(name).await.unwrap(), at(1));
        finish(name, answer, Some(2)).await;
        assert_eq!(join(name).await.unwrap(), at(2), "nobody has got this answer yet");
        let answer = abandon(name, brief);
        assert_eq!(join(name).await.unwrap(), at(2));
        finish(name, answer, None).await;
        let _unanswered = abandon(name, brief);
        assert!(timeout(10 * brief, join(name)).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn a_look_up_within_its_time_is_awaited() {
        let name = "moved.test:1";
        finish(name, abandon(name, PATIENCE), Some(1)).await;
        let answer = abandon(name, PATIENCE);
        let mut waiting = std::pin::pin!(join(name));
        assert!(timeout(Duration::from_millis(400), &mut waiting).await.is_err());
        finish(name, answer, Some(2)).await;
        assert_eq!(waiting.await.unwrap(), at(2));
    }
}
