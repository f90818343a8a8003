//! Threads for the connections, each with a single-threaded runtime.

use std::thread::{self, JoinHandle};

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// Worker threads; they stop on drop.
#[derive(Debug)]
pub(crate) struct Workers {
    threads: Vec<Worker>,
}

#[derive(Debug)]
struct Worker {
    handle: Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Workers {
    /// Starts the given number of threads.
    pub(crate) fn start(count: usize) -> anyhow::Result<Self> {
        let threads = (0..count).map(Worker::start).collect::<Result<_, _>>()?;
        Ok(Self { threads })
    }

    /// The runtime for a group of connections.
    pub(crate) fn handle(&self, group: usize) -> &Handle {
        &self.threads[group % self.threads.len()].handle
    }
}

impl Worker {
    fn start(index: usize) -> anyhow::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = thread::Builder::new()
            .name(format!("bench-{index}"))
            .spawn(move || {
                // Dropping the sender stops the thread, so an error is expected here.
                let _ = runtime.block_on(stopped);
            })?;
        Ok(Self {
            handle,
            stop: Some(stop),
            thread: Some(thread),
        })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // The runtime catches panics of tasks, so there is nothing to report here.
            let _ = thread.join();
        }
    }
}
