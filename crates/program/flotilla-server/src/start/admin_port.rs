//! Binds the admin listener. Its default port is also that of Prometheus' node_exporter, so a node
//! moves on to the next free one. A configured port is never changed.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use anyhow::{Context, bail};
use broker::config::Config;

/// Ports that are tried after the default one.
const FURTHER_PORTS: u16 = 99;

/// Calls `listen` with `admin.bind`. If `may_move`, tries the following ports until one is free.
pub(super) async fn bind<T>(
    config: &Config,
    may_move: bool,
    listen: impl AsyncFn(SocketAddr) -> io::Result<T>,
) -> anyhow::Result<T> {
    let wanted = config.admin.bind;
    // These are bound later, so they would seem to be free.
    let own = config
        .listeners
        .iter()
        .map(|listener| listener.bind)
        .chain(config.cluster.listen);
    let own: Vec<u16> = own.map(|address| address.port()).collect();
    let last = wanted.port().saturating_add(FURTHER_PORTS);
    for port in (wanted.port()..=last).filter(|port| !may_move || !own.contains(port)) {
        let address = SocketAddr::new(wanted.ip(), port);
        match listen(if may_move { address } else { wanted }).await {
            Err(error) if may_move && error.kind() == ErrorKind::AddrInUse => {}
            result => return result.with_context(|| format!("listening on admin.bind {address} (--admin)")),
        }
    }
    bail!(
        "the admin ports {} to {last} are all in use: choose another address with --admin",
        wanted.port()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn port(config: &Config, may_move: bool, first_free: u16) -> anyhow::Result<u16> {
        let listen = async |address: SocketAddr| match address.port() {
            port if port < first_free => Err(ErrorKind::AddrInUse.into()),
            port => Ok(port),
        };
        bind(config, may_move, listen).await
    }

    #[tokio::test]
    async fn only_the_default_port_moves_and_not_to_a_port_of_this_node() {
        let mut config = Config::default();
        assert_eq!(port(&config, true, 9100).await.unwrap(), 9100);
        assert_eq!(port(&config, true, 9199).await.unwrap(), 9199);
        assert!(port(&config, true, 9200).await.is_err());
        assert!(port(&config, false, 9101).await.is_err());
        config.listeners[0].bind.set_port(9101);
        config.cluster.listen = "127.0.0.1:9102".parse().ok();
        assert_eq!(port(&config, true, 9101).await.unwrap(), 9103);
    }
}
