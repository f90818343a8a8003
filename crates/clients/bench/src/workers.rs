//! Threads for the connections, each with a single-threaded runtime.

use std::thread::{self, JoinHandle};

use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;

/// Worker threads; they stop on drop.
#[derive(Debug, Default)]
pub(crate) struct Workers {
    handles: Vec<Handle>,
    threads: Vec<JoinHandle<()>>,
    stop: watch::Sender<()>,
}

impl Workers {
    /// Starts the given number of threads.
    pub(crate) fn start(count: usize) -> anyhow::Result<Self> {
        let mut workers = Self::default();
        for index in 0..count {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            workers.handles.push(runtime.handle().clone());
            let mut stop = workers.stop.subscribe();
            let thread = thread::Builder::new().name(format!("bench-{index}"));
            workers.threads.push(thread.spawn(move || {
                let _ = runtime.block_on(stop.changed());
            })?);
        }
        Ok(workers)
    }

    /// The runtime for a group of connections.
    pub(crate) fn handle(&self, group: usize) -> &Handle {
        &self.handles[group % self.handles.len()]
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.stop.send_replace(());
        for thread in self.threads.drain(..) {
            // The runtime catches panics of tasks, so there is nothing to report here.
            let _ = thread.join();
        }
    }
}
