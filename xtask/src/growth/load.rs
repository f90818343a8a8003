//! The kinds of state that grow: how each is added to a node and removed again.

use std::net::SocketAddr;
use std::ops::Range;
use std::thread;
use std::time::Instant;

use anyhow::{Result, anyhow, ensure};

use super::client::Client;

/// Concurrent connections, so that their requests share writes to the log.
const WORKERS: u64 = 64;
/// Filters of each session, and of each SUBSCRIBE.
const FILTERS_OF_SESSION: u64 = 10_000;
const FILTERS_PER_BATCH: u64 = 500;
/// Sessions whose queues refer to each message.
const READERS: u64 = 100;
/// Messages that are published between two checks of the time limit.
const MESSAGES_PER_BATCH: u64 = 5_000;

/// A kind of state.
pub(super) struct Load {
    pub(super) name: &'static str,
    pub(super) add: fn(&Target) -> Result<()>,
    pub(super) remove: fn(&Target) -> Result<()>,
}

pub(super) const LOADS: [Load; 4] = [
    Load {
        name: "sessions",
        add: |target| visit(target, target.size, false),
        remove: |target| visit(target, target.size, true),
    },
    Load {
        name: "retained",
        add: |target| retain(target, b"0123456789abcdef"),
        remove: |target| retain(target, b""),
    },
    Load {
        name: "filters",
        add: subscribe,
        remove: |target| visit(target, target.size.div_ceil(FILTERS_OF_SESSION), true),
    },
    Load {
        name: "references",
        add: queue,
        remove: |target| visit(target, READERS, true),
    },
];

/// A node, the amount to add or remove, and the deadline.
pub(super) struct Target {
    pub(super) address: SocketAddr,
    pub(super) size: u64,
    pub(super) until: Instant,
}

impl Target {
    fn check_time(&self) -> Result<()> {
        ensure!(Instant::now() < self.until, "the time limit was exceeded");
        Ok(())
    }
}

fn name(number: u64) -> String {
    format!("growth-{number}")
}

/// Connects this many clients once. Their sessions are kept, or removed if `clean`.
fn visit(target: &Target, clients: u64, clean: bool) -> Result<()> {
    share(clients, |numbers| {
        for number in numbers {
            target.check_time()?;
            Client::connect(target.address, &name(number), clean)?.disconnect()?;
        }
        Ok(())
    })
}

fn retain(target: &Target, payload: &[u8]) -> Result<()> {
    share(target.size, |numbers| {
        let mut client = Client::connect(target.address, &format!("growth-retain-{}", numbers.start), true)?;
        for part in parts(numbers, MESSAGES_PER_BATCH) {
            target.check_time()?;
            let topics = part.map(|number| format!("growth/{}/{number}", number % 1_000));
            client.publish_all(topics, payload, true)?;
        }
        client.disconnect()
    })
}

fn subscribe(target: &Target) -> Result<()> {
    share(target.size.div_ceil(FILTERS_OF_SESSION), |sessions| {
        for session in sessions {
            let mut client = Client::connect(target.address, &name(session), false)?;
            let first = session * FILTERS_OF_SESSION;
            let filters = first..target.size.min(first + FILTERS_OF_SESSION);
            for part in parts(filters, FILTERS_PER_BATCH) {
                target.check_time()?;
                let filters: Vec<_> = part.map(|number| format!("growth/{number}/+")).collect();
                client.subscribe(&filters)?;
            }
            client.disconnect()?;
        }
        Ok(())
    })
}

fn queue(target: &Target) -> Result<()> {
    for reader in 0..READERS {
        let mut client = Client::connect(target.address, &name(reader), false)?;
        client.subscribe(&["growth/all".to_owned()])?;
        client.disconnect()?;
    }
    let mut publisher = Client::connect(target.address, "growth-publisher", true)?;
    for part in parts(0..target.size.div_ceil(READERS), MESSAGES_PER_BATCH) {
        target.check_time()?;
        publisher.publish_all(part.map(|_| "growth/all".to_owned()), b"0123456789abcdef", false)?;
    }
    publisher.disconnect()
}

/// Gives each worker an equal part of the numbers.
fn share(numbers: u64, work: impl Fn(Range<u64>) -> Result<()> + Sync) -> Result<()> {
    thread::scope(|scope| {
        let workers: Vec<_> = parts(0..numbers, numbers.div_ceil(WORKERS))
            .map(|part| scope.spawn(|| work(part)))
            .collect();
        let ended = workers.into_iter().map(|worker| {
            let ended = worker.join();
            ended.unwrap_or_else(|_| Err(anyhow!("a worker panicked")))
        });
        // Waits for all workers and returns the first error.
        ended.fold(Ok(()), Result::and)
    })
}

fn parts(numbers: Range<u64>, length: u64) -> impl Iterator<Item = Range<u64>> {
    let end = numbers.end;
    numbers
        .step_by(length.max(1) as usize)
        .map(move |first| first..end.min(first + length))
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn each_number_is_processed_once_and_the_first_error_is_returned() {
        for count in [0, 1, 7, 8, 1_001] {
            let done = Mutex::new(Vec::new());
            share(count, |numbers| {
                done.lock().unwrap().extend(numbers);
                Ok(())
            })
            .unwrap();
            let mut done = done.into_inner().unwrap();
            done.sort_unstable();
            assert!(done.into_iter().eq(0..count), "{count}");
        }
        let failed = share(16, |numbers| {
            ensure!(numbers.start < 8, "from {}", numbers.start);
            Ok(())
        });
        assert_eq!(failed.unwrap_err().to_string(), "from 8");
    }
}
