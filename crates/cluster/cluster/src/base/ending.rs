//! Notification that a connection has ended. Every connection has one, so it is small: a tenth of a
//! `watch` channel.

use std::sync::Arc;

use tokio::sync::Semaphore;

/// Held by a connection. Dropping it reports that the connection has ended and its last commands
/// are proposed.
#[derive(Debug)]
pub struct Ending(Arc<Semaphore>);

/// Waits for the end of a connection.
#[derive(Clone, Debug)]
pub struct Ended(Arc<Semaphore>);

impl Ending {
    /// The two ends for a new connection.
    pub fn new() -> (Self, Ended) {
        // The semaphore has no permits, so waiting ends only when it is closed.
        let semaphore = Arc::new(Semaphore::new(0));
        (Self(Arc::clone(&semaphore)), Ended(semaphore))
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Ended {
    /// Returns when the connection has ended.
    pub async fn wait(&self) {
        // The error says that the semaphore is closed.
        let _ = self.0.acquire().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn waiters_return_when_the_connection_has_ended() {
        let (ending, ended) = Ending::new();
        let early = tokio::spawn({
            let ended = ended.clone();
            async move { ended.wait().await }
        });
        tokio::task::yield_now().await;
        assert!(!early.is_finished());
        drop(ending);
        early.await.unwrap();
        ended.wait().await;
    }
}
