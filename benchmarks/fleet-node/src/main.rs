//! The node of `cargo xtask fleet`: the `flotilla` program, which also takes clients from
//! multiplexed sockets. It can hold more connections than the limit of open files allows.

mod link;
mod wire;

use std::net::IpAddr;
use std::process::ExitCode;

use admin::{BuildInfo, Manual, SharedBroker};
use cluster::ShardId;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;

#[cfg(target_arch = "x86_64")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let build = BuildInfo {
        version: env!("CARGO_PKG_VERSION"),
        commit: "unknown",
        rustc: "unknown",
        manual: Manual::default(),
    };
    command_line::main_with(build, |broker| {
        let first = broker.with(|broker| broker.addresses()[0].clone());
        let (name, address) = first.expect("the broker has just started");
        tokio::spawn(serve_links(broker.clone(), name, address.ip()));
        tokio::spawn(show_outboxes(broker, address.ip()));
    })
}

async fn serve_links(broker: SharedBroker, listener_name: String, ip: IpAddr) {
    let socket = TcpListener::bind((ip, wire::LINK_PORT))
        .await
        .expect("binding the port for links");
    let backlog = broker
        .with(|broker| broker.listen_to_streams(&listener_name))
        .expect("the broker has just started");
    while let Ok((stream, _)) = socket.accept().await {
        tokio::spawn(link::serve(stream, backlog.clone()));
    }
}

/// Answers each connection with the oldest message in each outbox that this node leads.
async fn show_outboxes(broker: SharedBroker, ip: IpAddr) {
    let socket = TcpListener::bind((ip, wire::OUTBOX_PORT))
        .await
        .expect("binding the port for outboxes");
    while let Ok((mut stream, _)) = socket.accept().await {
        let Some(cluster) = broker.with(|broker| broker.cluster()) else {
            return;
        };
        let mut line = String::new();
        for shard in 0..cluster.shards().count() {
            match cluster.shards().outbox(ShardId(shard), 0).await.as_deref() {
                Ok([]) => {}
                Ok([oldest, ..]) => line += &format!("shard {shard} is at {}; ", oldest.number),
                Err(error) => line += &format!("shard {shard}: {error}; "),
            }
        }
        line.push('\n');
        stream.write_all(line.as_bytes()).await.ok();
    }
}
