//! Configuration files for each node and for HAProxy. `deploy/local` has the same files for three
//! nodes, for starting them by hand. A test compares the two.

use std::fmt::Write as _;

/// Ports of a node, all on loopback.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ports {
    pub(super) mqtt: u16,
    pub(super) ws: u16,
    pub(super) admin: u16,
    pub(super) peer: u16,
}

impl Ports {
    /// Ports of the node with this number, counted from 1.
    pub(super) fn of(node: usize) -> Self {
        let node = u16::try_from(node).unwrap_or(u16::MAX);
        Self {
            mqtt: 11880 + node,
            ws: 18080 + node,
            admin: 9100 + node,
            peer: 7880 + node,
        }
    }
}

pub(super) fn node_name(node: usize) -> String {
    format!("node-{node}")
}

/// Configuration of one node in a cluster of `nodes`.
pub(super) fn node_config(node: usize, nodes: usize) -> String {
    let Ports {
        mqtt,
        ws,
        admin,
        peer,
    } = Ports::of(node);
    let name = node_name(node);
    let seeds: Vec<String> = (1..=nodes)
        .map(|node| format!("\"127.0.0.1:{}\"", Ports::of(node).peer))
        .collect();
    // A single node needs no seeds, because it would only find itself.
    let seeds = if nodes > 1 {
        format!("seeds = [{}]\n", seeds.join(", "))
    } else {
        String::new()
    };
    format!(
        "\
# Node {node} of {nodes} on one machine, behind HAProxy (haproxy.cfg). All keys: docs/reference/configuration.md.

[node]
name = \"{name}\"
data_dir = \"data/{name}\"

# `optional`: HAProxy sends the address of the client, and clients may also connect directly.
# Anonymous clients are permitted on both ways.
[[listeners]]
name = \"mqtt\"
bind = \"127.0.0.1:{mqtt}\"
proxy_protocol = \"optional\"
allow_anonymous = true

[[listeners]]
name = \"ws\"
protocol = \"ws\"
bind = \"127.0.0.1:{ws}\"
proxy_protocol = \"optional\"
allow_anonymous = true

[admin]
bind = \"127.0.0.1:{admin}\"

[cluster]
listen = \"127.0.0.1:{peer}\"
{seeds}"
    )
}

/// Configuration of HAProxy in front of `nodes` nodes.
pub(super) fn haproxy_config(nodes: usize) -> String {
    let mut text = HAPROXY_HEAD.to_owned();
    for (backend, port) in [
        ("mqtt", (|ports| ports.mqtt) as fn(Ports) -> u16),
        ("ws", |ports| ports.ws),
    ] {
        // Writing to a String cannot fail.
        let _ = write!(text, "\nbackend {backend}\n{HAPROXY_BACKEND}");
        for node in 1..=nodes {
            let ports = Ports::of(node);
            let _ = writeln!(
                text,
                "    server {} 127.0.0.1:{} check port {}",
                node_name(node),
                port(ports),
                ports.admin
            );
        }
    }
    text
}

const HAPROXY_HEAD: &str = "\
# HAProxy in front of Flotilla's nodes on one machine: haproxy -db -f haproxy.cfg

global
    maxconn 4000

defaults
    mode tcp
    timeout connect 5s
    # Tries another node if one has stopped, and the health check has not noticed yet.
    option redispatch 1
    # Must exceed the longest keep alive, so that idle MQTT clients are not disconnected.
    timeout client 12h
    timeout server 12h
    option clitcpka
    option srvtcpka

frontend mqtt
    bind 127.0.0.1:1883
    default_backend mqtt

frontend ws
    bind 127.0.0.1:8083
    default_backend ws

frontend status
    bind 127.0.0.1:8404
    mode http
    timeout client 30s
    stats enable
    stats uri /
    stats refresh 2s
";

const HAPROXY_BACKEND: &str = "    balance leastconn
    # A node that drains or has no majority answers 503. It gets no new clients, but keeps its
    # connections (L7OKC), so that a drain moves them at its own pace.
    option httpchk GET /readyz
    http-check expect error-status L7OKC status 200
    # A node that is silent for seven seconds is down. Its connections are closed, so that clients
    # reconnect without waiting for their keep alive.
    default-server inter 2s fastinter 500ms fall 3 rise 2 on-marked-down shutdown-sessions
    default-server send-proxy-v2
";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_in_deploy_are_those_of_this_task() {
        let mut files: Vec<(String, String)> = (1..=3)
            .map(|node| (format!("node{node}.toml"), node_config(node, 3)))
            .collect();
        files.push(("haproxy.cfg".to_owned(), haproxy_config(3)));
        for (name, text) in files {
            let path = crate::programs::root().join("deploy/local").join(&name);
            if std::env::var_os("FLOTILLA_UPDATE").is_some() {
                std::fs::write(&path, &text).unwrap();
            }
            let written = std::fs::read_to_string(&path).unwrap_or_default();
            assert!(
                written == text,
                "deploy/local/{name} is out of date: cargo xtask update"
            );
        }
    }
}
