//! Listeners on the unspecified addresses of IPv4 and IPv6.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use harness::{Client, ConnectOptions, program, wait_for};

const START_TIMEOUT: Duration = Duration::from_secs(30);

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Starts a node with listeners on one port, and connects to it over both versions of IP.
async fn serves_both_versions(hosts: &[&str]) -> Result<()> {
    let port = TcpListener::bind("[::]:0")?.local_addr()?.port();
    let folder = tempfile::tempdir()?;
    let listener = |host: &&str| format!("[[listeners]]\nbind = '{host}:{port}'\ninsecure = true\n");
    std::fs::write(
        folder.path().join("flotilla.toml"),
        hosts.iter().map(listener).collect::<String>(),
    )?;
    let mut command = Command::new(program()?);
    command.args(["start", "--admin", "127.0.0.1:0", "--config", "flotilla.toml"]);
    let _node = Running(command.current_dir(&folder).stdout(Stdio::null()).spawn()?);
    for host in [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)] {
        let connect = || Client::connect(SocketAddr::new(host, port), ConnectOptions::v5("both"));
        let served = wait_for(async || connect().await.is_ok(), START_TIMEOUT).await;
        served.with_context(|| format!("{hosts:?} do not serve {host}"))?;
    }
    Ok(())
}

#[tokio::test]
#[cfg_attr(missing = "ipv6", ignore = "needs IPv6")]
async fn listeners_for_ipv4_and_ipv6_share_a_port() -> Result<()> {
    serves_both_versions(&["0.0.0.0", "[::]"]).await?;
    serves_both_versions(&["[::]", "0.0.0.0"]).await
}

#[tokio::test]
#[cfg_attr(missing = "ipv6", ignore = "needs IPv6")]
async fn lone_ipv6_listener_also_accepts_ipv4() -> Result<()> {
    serves_both_versions(&["[::]"]).await
}
