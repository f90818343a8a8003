//! A tenant is deleted during the faults, while its devices keep coming back. Nothing of it may
//! remain or return, also not through a will or a timer.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use broker::operator::{Belongings, Operator};
use cluster::proto::{Ban, BanKind, ChangeAccess, DeclareStream};
use harness::Message;
use mqtt_topic::TopicSpace;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{PAUSE, login};
use crate::load::streams::declare;
use crate::{World, connect};

/// The time for which the tenant lives.
const LIFE: Duration = Duration::from_secs(5);
/// A timer of one of its devices or wills is due after this many seconds.
const DELAY_S: u64 = 2;
/// Time limit for the rest of the deletion, once the faults are over.
const DONE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Deletion {
    world: Arc<World>,
    space: TopicSpace,
    devices: JoinSet<()>,
    deleting: JoinSet<()>,
}

impl Deletion {
    pub(super) async fn start(world: &Arc<World>, tenant: String) -> Result<Self> {
        let space = TopicSpace::new(&tenant)?;
        let declaration = DeclareStream {
            filters: space.filters().into(),
            ..DeclareStream::default()
        };
        declare(world, format!("{tenant}/all"), declaration).await?;
        let devices = ["gone".to_owned(), format!("$delayed/{DELAY_S}/late")]
            .map(|will| come_back(world.clone(), tenant.clone(), will));
        Ok(Self {
            devices: JoinSet::from_iter(devices),
            deleting: JoinSet::from_iter([delete(world.clone(), space.clone())]),
            world: world.clone(),
            space,
        })
    }

    pub(super) async fn judge(mut self) -> Result<()> {
        let done = timeout(DONE_TIMEOUT, self.deleting.join_next()).await;
        done.context("the deleted tenant has kept something: its deletion does not end")?;
        // A forgotten timer is still listed, or has retained its message. So no wait is needed.
        let space = self.space;
        let counting = async move |operator: Operator| operator.belongings(&space).await;
        let left = self.world.request(self.world.any_node(), counting).await?;
        let left = left.map_err(anyhow::Error::msg)?;
        ensure!(
            left == Belongings::default(),
            "the deleted tenant has kept something: {left:?}"
        );
        self.devices.shutdown().await;
        Ok(())
    }
}

/// A device that retains messages, now and by timers, and then loses its connection.
async fn come_back(world: Arc<World>, tenant: String, will: String) {
    let client_id = will.replace('/', " ");
    let options = login(&tenant, &client_id).persistent();
    let options = options.will(Message::new(&will, "x").qos(1).retain());
    let visit = async || {
        let (mut client, _) = connect(world.any_node(), options.clone()).await?;
        for topic in ["state".to_owned(), format!("$delayed/{DELAY_S}/later")] {
            client.publish(Message::new(&topic, "x").qos(1).retain()).await?;
        }
        sleep(PAUSE).await;
        anyhow::Ok(())
    };
    loop {
        let pause = if visit().await.is_ok() { PAUSE } else { PAUSE * 10 };
        sleep(pause).await;
    }
}

/// Repeats the steps of the deletion on random nodes, as an operator does after a failure.
async fn delete(world: Arc<World>, space: TopicSpace) {
    sleep(LIFE).await;
    loop {
        let (space, request) = (space.clone(), world.elapsed_ms());
        let suspends = !world.options.forgets_suspension;
        let step = async move |operator: Operator| {
            ensure!(operator.cluster().is_ready());
            if suspends {
                operator
                    .cluster()
                    .ops()
                    .change_access(suspension(&space, request))
                    .await?;
            }
            let mut removed = Belongings::default();
            let is_done = operator.remove_belongings(&space, &mut removed).await;
            is_done.map_err(anyhow::Error::msg)
        };
        if let Ok(Ok(true)) = world.request(world.any_node(), step).await {
            return;
        }
        sleep(PAUSE).await;
    }
}

fn suspension(space: &TopicSpace, request: u64) -> ChangeAccess {
    let ban = Ban {
        kind: BanKind::Tenant.into(),
        value: space.name().to_owned(),
        ..Ban::default()
    };
    ChangeAccess {
        request,
        bans: vec![ban],
        ..ChangeAccess::default()
    }
}
