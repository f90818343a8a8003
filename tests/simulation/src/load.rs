//! Publishers and subscribers behind a simulated load balancer that record every promise.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use crash::{Clients, Run, Stream};
use tokio::sync::watch;

use crate::World;
use crate::dial::{dial_any, look, nowhere};

/// Pause between two messages of a publisher.
const PAUSE: Duration = Duration::from_millis(40);
const RETAINED: [&str; 2] = ["state/0", "state/1"];

/// A running load. `judge` ends it.
pub struct Load {
    world: Arc<World>,
    clients: Clients,
}

impl Load {
    /// Starts subscribers to all streams, one publisher for each stream, and a publisher of
    /// retained messages.
    pub async fn start(world: &Arc<World>, streams: &[Stream]) -> Result<Self> {
        let (stop, over) = watch::channel(false);
        let (_, address) = watch::channel(nowhere());
        let run = Run {
            dial: dial_any(world),
            pause: PAUSE,
            ..Run::new(address, over)
        };
        let clients = Clients::start(|_| run.clone(), stop, streams, &RETAINED).await?;
        Ok(Self {
            world: world.clone(),
            clients,
        })
    }

    /// Ends the load and checks every promise.
    pub async fn judge(self) -> Result<()> {
        let run = self.clients.run().clone();
        let (acknowledged, _) = run.history().totals();
        self.world
            .note(format_args!("the load ends with {acknowledged} acknowledged"));
        let look_at_retained = async |run: &Run| -> Result<()> {
            for topic in RETAINED {
                for node in self.world.installed() {
                    let found = look(node, topic).await?;
                    run.history().found_retained(topic, found);
                }
            }
            Ok(())
        };
        self.clients.judge(look_at_retained).await?;
        let (acknowledged, received) = run.history().totals();
        self.world
            .note(format_args!("{acknowledged} acknowledged, {received} delivered"));
        Ok(())
    }
}
