//! Sessions, messages and wills with time limits. Those with a short one end during the load, and
//! the others outlast it. All of them age by the true time, whatever the machines' clocks say.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{ConnectOptions, Message};
use tokio::time::{Instant, sleep_until};

use crate::{World, connect_at_last};

const SHORT_S: u32 = 2;
/// Longer than any run, and shorter than the error of a wrong clock.
const LONG_S: u32 = 3000;
/// The error that the cluster's time may have after restarts.
const TOLERANCE: Duration = Duration::from_secs(3);

pub(super) struct Expiry {
    world: Arc<World>,
    name: String,
    published: Instant,
}

impl Expiry {
    /// Leaves an absent session behind, with a short and a long message, and a short and a long
    /// will on their way to it.
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let name = format!("expiry/{name}");
        let connect = async |options| connect_at_last(world.any_node(), options).await;
        let mut reader = connect(session(&name, "reader", LONG_S)).await?;
        reader.subscribe(&format!("{name}/#"), 2).await?;
        reader.disconnect().await?;
        let short = connect(session(&name, "short", SHORT_S)).await?;
        short.disconnect().await?;
        for (kind, delay_s) in [("early will", SHORT_S), ("late will", LONG_S)] {
            let will = Message::new(&format!("{name}/{kind}"), kind).qos(2);
            drop(connect(session(&name, kind, LONG_S).delayed_will(will, delay_s)).await?);
        }
        let mut publisher = connect(ConnectOptions::v5(&name)).await?;
        for (kind, expiry_s) in [("short", SHORT_S), ("long", LONG_S)] {
            let message = Message::new(&format!("{name}/{kind}"), kind);
            let reason = publisher.publish(message.qos(1).expiry(expiry_s)).await?;
            ensure!((reason as u8) < 0x80, "{reason:?}");
        }
        Ok(Self {
            world: world.clone(),
            name,
            published: Instant::now(),
        })
    }

    pub(super) async fn judge(self) -> Result<()> {
        sleep_until(self.published + Duration::from_secs(SHORT_S.into()) + TOLERANCE).await;
        let connect = async |options| connect_at_last(self.world.any_node(), options).await;
        let mut reader = connect(session(&self.name, "reader", LONG_S)).await?;
        ensure!(reader.connack().session_present, "a session ended early");
        let mut kinds = Vec::new();
        for _ in 0..2 {
            let received = reader.receive().await;
            let message =
                received.with_context(|| format!("a message ended early: only {kinds:?} are left"))?;
            if let Some(left_s) = message.publication.message_expiry_interval() {
                let aged = Duration::from_secs(LONG_S.saturating_sub(left_s).into());
                let passed = self.published.elapsed();
                ensure!(
                    aged.abs_diff(passed) <= TOLERANCE,
                    "a message aged by {aged:?} in {passed:?}"
                );
            }
            kinds.push(message.publication.payload());
        }
        kinds.extend(
            reader
                .receive_all()
                .await?
                .iter()
                .map(|message| message.publication.payload()),
        );
        kinds.sort();
        ensure!(
            kinds == ["early will", "long"],
            "messages that are not due arrived: {kinds:?}"
        );
        // This session ends at once, so a repeated attempt cannot find it.
        let short = connect(session(&self.name, "short", 0)).await?;
        ensure!(
            !short.connack().session_present,
            "an expired session still exists"
        );
        Ok(())
    }
}

fn session(name: &str, kind: &str, expiry_s: u32) -> ConnectOptions {
    ConnectOptions::v5(format!("{name} {kind}"))
        .session_expiry(expiry_s)
        .resume()
}
