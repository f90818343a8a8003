//! A webhook that is slow for one tenant serves the others.

use std::sync::{Arc, Mutex};

use anyhow::{Result, ensure};
use axum::extract::Path;
use axum::routing::post;
use harness::{Message, wait_for};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::common::*;

/// More than a partition's lane takes into memory without a slow tenant.
const ALARMS_EACH: usize = 125;
/// More than the requests that may be open.
const DEVICES: usize = 40;

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_whose_url_hangs_leaves_requests_and_memory_to_the_others() -> Result<()> {
    let (open, is_open) = watch::channel(false);
    let taken = Arc::new(Mutex::new(Vec::new()));
    let kept = Arc::clone(&taken);
    let handler = async move |Path((tenant, device)): Path<(String, String)>, number: String| {
        if tenant == "acme" {
            is_open.clone().wait_for(|is_open| *is_open).await.unwrap();
        }
        kept.lock().unwrap().push((tenant, device, number));
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let config = format!(
        "[integrations.out]\nkind = 'http'\nfrom = ['+/alarms/+']\npartitions = 1\ntimeout = '5m'\n\
         format = 'raw'\nurl = 'http://{}/${{topic[0]}}/${{topic[2]}}'\n",
        listener.local_addr()?
    );
    tokio::spawn(
        axum::serve(
            listener,
            axum::Router::new().route("/{tenant}/{device}", post(handler)),
        )
        .into_future(),
    );
    let files = tempfile::tempdir()?;
    let node = node_with_tenants(files.path(), "allow all #\n", &config)?;
    wait_state(node.admin_addr(), "running").await?;
    let send_alarms = async |user: &str, device: usize| {
        let mut client = log_in(&node, user, &device.to_string()).await?;
        let alarm = |number: usize| Message::new(&format!("alarms/{device}"), number.to_string()).qos(1);
        client
            .publish_pipelined((0..ALARMS_EACH).map(alarm))
            .await
            .map(drop)
    };
    for device in 0..DEVICES {
        send_alarms("acme.app", device).await?;
    }
    send_alarms("beta.app", 0).await?;
    let count = || taken.lock().unwrap().len();
    wait_for(async || count() == ALARMS_EACH, LIMIT).await?;

    open.send_replace(true);
    wait_for(async || count() == (DEVICES + 1) * ALARMS_EACH, LIMIT).await?;
    let mut taken = taken.lock().unwrap().clone();
    taken.sort_by(|one, other| (&one.0, &one.1).cmp(&(&other.0, &other.1)));
    let mut numbers = taken.iter().zip((0..ALARMS_EACH).cycle());
    ensure!(
        numbers.all(|((.., number), expected)| *number == expected.to_string()),
        "out of order"
    );
    Ok(())
}
