//! `ctl` reaches the user or client that it names, whatever a proxy does to paths.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use anyhow::{Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, ctl};
use serde_json::json;

use crate::support::Api;

const TOKEN: &str = "write-0123456789abcdef0123456789a";

fn broker() -> Result<Broker> {
    Broker::start(BrokerOptions {
        config: Some(format!("admin.write_tokens = [{TOKEN:?}]")),
        ..BrokerOptions::alone()
    })
}

/// Starts a proxy for requests without a body. `rewrite` changes their first line.
fn proxy(admin: SocketAddr, rewrite: fn(&str) -> String) -> Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || -> io::Result<()> {
        loop {
            let (mut client, _) = listener.accept()?;
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let mut node = TcpStream::connect(admin)?;
            write!(
                node,
                "{}\r\n{}\r\n\r\n",
                rewrite(&head[0]),
                head[1..].join("\r\n")
            )?;
            io::copy(&mut node, &mut client)?;
        }
    });
    Ok(address)
}

fn run(admin: SocketAddr, line: &str) -> Result<String> {
    ctl(admin, &format!("--token {TOKEN} {line}"), "")
}

#[tokio::test]
async fn a_proxy_that_cleans_paths_changes_no_name() -> Result<()> {
    let broker = broker()?;
    let api = Api::at(broker.admin_addr()).token(TOKEN);
    let _press = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("spiffe://plant/press")).await?;
    let front = proxy(broker.admin_addr(), |line| {
        let decoded = line.replace("%2F", "/").replace("%25", "%");
        decoded.replace("//", "/").replace("/..", "").replace("/.", "")
    })?;
    ensure!(run(front, "clients show spiffe://plant/press")?.contains("spiffe://plant/press"));

    api.post("/api/v1/users", &json!({"name": "anna"}))?;
    for name in ["/anna", "./anna", "%61nna", ".", ".."] {
        api.post("/api/v1/users", &json!({"name": name}))?;
        run(front, &format!("users remove {name}"))?;
        // The node's 404 is final: a second attempt in the other form could remove `anna`.
        ensure!(run(front, &format!("users remove {name}")).is_err(), "{name}");
        let left = api.get("/api/v1/users")?;
        ensure!(
            left["total"] == 1 && left["items"][0]["name"] == "anna",
            "{name}: {left}"
        );
    }
    broker
        .wait_audited("operator change", &["/api/v1/users/%2Fanna"])
        .await
}

#[test]
fn ctl_reaches_a_name_on_a_node_that_knows_no_names_in_hex() -> Result<()> {
    let broker = broker()?;
    run(broker.admin_addr(), "users add hall/anna --no-password")?;
    let old = proxy(broker.admin_addr(), |line| line.replace("/in-hex/", "/unknown/"))?;
    run(old, "users remove hall/anna")?;
    ensure!(!run(old, "users")?.contains("hall/anna"));
    Ok(())
}
