//! Tries the addresses of a URL in turn. As in libpq, `connect_timeout` covers the whole login at
//! each. The client library limits only the TCP handshake, which a hanging server still completes.

use std::net::IpAddr;

use cluster::timeout_despite_stall;
use tokio_postgres::config::{Host, LoadBalanceHosts};
use tokio_postgres::{Client, Config, Error};
use tokio_util::task::AbortOnDropHandle;

use super::Settings;
use super::errors::failure_of_connect;
use crate::failure::{Failure, Kind};

const DEFAULT_PORT: u16 = 5432;

/// A client, and the task that runs its connection.
pub(super) type Connected = (Client, AbortOnDropHandle<Result<(), Error>>);

/// Connects to the first address that takes the login. The error is that of the last one.
pub(super) async fn connect(settings: &Settings) -> Result<Connected, Failure> {
    let server = &settings.server;
    let mut places = Vec::from_iter(0..server.get_hosts().len().max(server.get_hostaddrs().len()));
    if server.get_load_balance_hosts() == LoadBalanceHosts::Random {
        places.sort_by_cached_key(|_| rand::random::<u32>());
    }
    let limit = server.get_connect_timeout().copied().unwrap_or(settings.timeout);
    let mut failure = Failure::new(Kind::Blocked, "the URL has no host");
    for &place in &places {
        let is_last_host = places.last() == Some(&place);
        // The caller limits the time of the last attempt, which may use all that is left.
        let limit_if = |has_more: bool| if has_more { limit } else { settings.timeout };
        let found = timeout_despite_stall(limit_if(!is_last_host), addresses_of(server, place)).await;
        let addresses =
            found.unwrap_or_else(|_| Err(Failure::new(Kind::Unavailable, "the name server does not answer")));
        let addresses = addresses.unwrap_or_else(|error| {
            failure = error;
            Vec::new()
        });
        for (number, address) in (1..).zip(&addresses) {
            let limit = limit_if(!is_last_host || number < addresses.len());
            let one = only(server, place, *address);
            failure = match timeout_despite_stall(limit, one.connect(settings.tls.clone())).await {
                Ok(Ok((client, connection))) => {
                    return Ok((client, AbortOnDropHandle::new(tokio::spawn(connection))));
                }
                Ok(Err(error)) => failure_of_connect(&error),
                Err(_) => Failure::new(Kind::Unavailable, format!("no answer within {limit:?}")),
            };
        }
    }
    Err(failure)
}

/// The port of the host at this place of the URL.
pub(super) fn port_of(server: &Config, place: usize) -> u16 {
    let ports = server.get_ports();
    ports
        .get(place)
        .or(ports.first())
        .copied()
        .unwrap_or(DEFAULT_PORT)
}

/// The addresses of a host. A Unix socket has only `None`.
async fn addresses_of(server: &Config, place: usize) -> Result<Vec<Option<IpAddr>>, Failure> {
    let given = server.get_hostaddrs().get(place).copied();
    let (None, Some(Host::Tcp(name))) = (given, server.get_hosts().get(place)) else {
        return Ok(vec![given]);
    };
    if let Ok(literal) = name.parse() {
        return Ok(vec![Some(literal)]);
    }
    let found = sockets::resolve(&format!("{name}:{}", port_of(server, place))).await;
    let found =
        found.map_err(|error| Failure::new(Kind::Unavailable, format!("cannot look up {name}: {error}")))?;
    Ok(found.into_iter().map(|address| Some(address.ip())).collect())
}

/// The settings for one address. The library cannot remove hosts, so all others are copied.
fn only(server: &Config, place: usize, address: Option<IpAddr>) -> Config {
    fn copy<T>(one: &mut Config, value: Option<T>, set: fn(&mut Config, T) -> &mut Config) {
        if let Some(value) = value {
            set(one, value);
        }
    }
    let mut one = Config::new();
    match server.get_hosts().get(place) {
        Some(Host::Tcp(name)) => one.host(name),
        Some(Host::Unix(folder)) => one.host_path(folder),
        None => &mut one,
    };
    one.port(port_of(server, place))
        .ssl_mode(server.get_ssl_mode())
        .ssl_negotiation(server.get_ssl_negotiation())
        .channel_binding(server.get_channel_binding())
        .target_session_attrs(server.get_target_session_attrs())
        .keepalives(server.get_keepalives())
        .keepalives_idle(server.get_keepalives_idle());
    copy(&mut one, address, Config::hostaddr);
    copy(&mut one, server.get_user(), Config::user);
    copy(&mut one, server.get_password(), Config::password);
    copy(&mut one, server.get_dbname(), Config::dbname);
    copy(&mut one, server.get_options(), Config::options);
    copy(&mut one, server.get_application_name(), Config::application_name);
    copy(
        &mut one,
        server.get_keepalives_interval(),
        Config::keepalives_interval,
    );
    copy(
        &mut one,
        server.get_keepalives_retries(),
        Config::keepalives_retries,
    );
    copy(
        &mut one,
        server.get_tcp_user_timeout().copied(),
        Config::tcp_user_timeout,
    );
    one
}
