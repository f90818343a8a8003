//! The admin listener below a path of nginx, with the example of the manual.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, LIMIT, free_address, wait_for};
use test_tools::http;
use tokio::net::TcpStream;

use crate::around::Nginx;
use crate::support::manual::code_blocks;
use crate::support::tool;

const TOKEN: &str = "0123456789abcdef0123456789abcdef";

async fn nginx(broker: &Broker, files: &Path, http_version: &str) -> Result<(Nginx, SocketAddr)> {
    let blocks = code_blocks("docs/operation/dashboard.md")?;
    let example = blocks.iter().find(|block| block.language == "nginx");
    let example = &example.context("the page has no example for nginx")?.text;
    let location = example.replace("127.0.0.1:9100", &broker.admin_addr().to_string());
    let location = location.replace("_version 1.1", &format!("_version {http_version}"));
    let front = free_address()?;
    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let folders = folders.map(|name| format!("{name}_temp_path {name};")).concat();
    let config = format!(
        "daemon off; master_process off; pid pid; error_log stderr; events {{}}\n\
         http {{ access_log off; {folders} server {{ listen {front}; {location} }} }}"
    );
    std::fs::write(files.join("nginx.conf"), config)?;
    let mut command = Command::new(tool("nginx"));
    let nginx = Nginx(command.args(["-c", "nginx.conf", "-p"]).arg(files).spawn()?);
    wait_for(async || http::get(front, "/flotilla/readyz").is_ok(), LIMIT).await?;
    Ok((nginx, front))
}

#[tokio::test]
#[cfg_attr(missing = "nginx", ignore = "needs nginx")]
async fn without_a_token_nginx_serves_the_pages_but_not_the_api() -> Result<()> {
    let broker = Broker::start(BrokerOptions::alone())?;
    let files = tempfile::tempdir()?;
    let (_nginx, front) = nginx(&broker, files.path(), "1.1").await?;
    let (status, body) = http::open(front, "GET /flotilla/api/v1/access", &[], "")?;
    let body = std::io::read_to_string(body)?;
    ensure!(status == 403 && body.contains("admin.write_tokens"), "{body}");

    for (page, root) in [
        ("", "./"),
        ("dashboard", "./"),
        ("runbooks", "./"),
        ("runbooks/", "./../"),
        ("docs/dashboard", "./../"),
        ("docs/internals/testing", "./../../"),
    ] {
        let html = http::get(front, &format!("/flotilla/{page}"))?;
        let starts = html
            .split(" href=\"")
            .skip(1)
            .chain(html.split(" src=\"").skip(1));
        for link in starts.filter_map(|rest| rest.split(['"', '#']).next()) {
            if link.is_empty() || link.starts_with("https://") {
                continue;
            }
            let path = link
                .strip_prefix(root)
                .with_context(|| format!("/{page} links to {link}"))?;
            let (status, _) = http::open(front, &format!("GET /flotilla/{path}"), &[], "")?;
            ensure!(status < 400, "/{page} links to {link}: {status}");
        }
    }
    Ok(())
}

#[tokio::test]
#[cfg_attr(missing = "nginx", ignore = "needs nginx")]
async fn with_a_token_the_api_and_traces_work_behind_nginx() -> Result<()> {
    trace_a_client("1.1").await?;
    // nginx uses HTTP/1.0 by default, and then buffers events unless the node forbids that.
    trace_a_client("1.0").await
}

async fn trace_a_client(http_version: &str) -> Result<()> {
    let broker = Broker::start(BrokerOptions {
        env: vec![("FLOTILLA__ADMIN__WRITE_TOKENS".into(), TOKEN.into())],
        ..BrokerOptions::alone()
    })?;
    let files = tempfile::tempdir()?;
    let (_nginx, front) = nginx(&broker, files.path(), http_version).await?;
    let bearer = format!("Bearer {TOKEN}");
    let get = |path: &str| {
        let line = format!("GET /flotilla/api/v1/{path}");
        http::open(front, &line, &[("authorization", bearer.as_str())], "")
    };
    // The trace outlasts the request's time limit, so a buffered event would never arrive.
    let (status, mut events) = get("trace?client=hall%2Fmeter&seconds=3600")?;
    ensure!(status == 200, "trace: {status}");
    let mut client = Client::on(TcpStream::connect(broker.mqtt_addr()).await?);
    client.send_connect(ConnectOptions::v5("hall/meter")).await?;
    client.expect_connack().await?;
    let mut seen = String::new();
    while !seen.contains("hall/meter") {
        ensure!(events.read_line(&mut seen)? > 0, "the trace ended: {seen}");
    }
    let is_found = async || get("clients/hall%2Fmeter").is_ok_and(|(status, _)| status == 200);
    wait_for(is_found, LIMIT).await
}
