//! The file `API_TOKEN`, which guards the API of a node without configured tokens.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use harness::{Broker, BrokerOptions, ctl};
use serde_json::{Value, json};

use crate::support::{Api, Node, complained};

fn token_file(broker: &Broker) -> PathBuf {
    broker.data_dir().join("API_TOKEN")
}

fn token(broker: &Broker) -> Result<String> {
    Ok(std::fs::read_to_string(token_file(broker))?.trim().to_owned())
}

/// Another local user, who cannot read the file.
fn stranger(broker: &Broker) -> Api {
    Api::at(broker.admin_addr()).with("Authorization: none")
}

fn status(api: &Api) -> Result<u16> {
    Ok(api.ask("GET", "/api/v1/node", None)?.status)
}

#[test]
fn a_stored_user_or_rule_closes_the_api_to_all_who_cannot_read_the_file() -> Result<()> {
    for change in ["users add device --no-password", "rules add 'allow all house/#'"] {
        let broker = Broker::start(BrokerOptions::alone())?;
        let (admin, secret) = (broker.admin_addr(), token(&broker)?);
        let mut watch = stranger(&broker).follow("/api/v1/watch?filter=a")?;
        ensure!(ctl(admin, "dashboard", "")? == format!("http://{admin}/\n"));
        ctl(admin, change, "")?;

        let refused = stranger(&broker).ask("POST", "/api/v1/users", Some(&json!({"name": "eve"})))?;
        let file = token_file(&broker).display().to_string();
        ensure!(
            refused.status == 401 && refused.body.contains(&file),
            "{refused:?}"
        );
        ensure!(status(&Api::at(admin).token(&secret[..secret.len() - 1]))? == 401);
        let owner = Api::at(admin).token(&secret);
        ensure!(status(&owner)? == 200);
        ensure!(status(&owner.with("X-Forwarded-For: 192.0.2.1"))? == 403);
        for path in ["/livez", "/readyz", "/startupz", "/metrics", "/"] {
            ensure!(stranger(&broker).ask("GET", path, None)?.status == 200, "{path}");
        }
        ensure!(ctl(admin, "dashboard", "")? == format!("http://{admin}/#token={secret}\n"));
        ensure!(!broker.log().contains(&secret), "the log has the token");
        ensure!(watch.next().is_none(), "the stranger's watch goes on");
    }
    Ok(())
}

#[test]
fn users_and_rules_in_files_close_the_api_and_a_restart_changes_the_token() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (users, rules) = (folder.path().join("users"), folder.path().join("rules"));
    harness::passwd(&users, "anna", "correct horse", &[])?;
    std::fs::write(&rules, "allow all house/#\n")?;
    for config in [
        format!("auth.password_file = {users:?}"),
        format!("access.rules = {rules:?}"),
    ] {
        let mut broker = Broker::start(BrokerOptions {
            config: Some(config),
            ..BrokerOptions::alone()
        })?;
        ensure!(status(&stranger(&broker))? == 401);
        let old = token(&broker)?;
        broker.restart()?;
        ensure!(status(&Api::at(broker.admin_addr()).token(&old))? == 401);
        // A token that is meant for another cluster does not get in the way.
        ctl(broker.admin_addr(), &format!("--token {old} node"), "")?;
    }
    Ok(())
}

#[test]
fn a_large_request_is_told_the_file_and_ctl_says_why_it_cannot_read_it() -> Result<()> {
    let broker = Broker::start(BrokerOptions::alone())?;
    ctl(broker.admin_addr(), "users add device --no-password", "")?;
    let large = Value::from("x".repeat(32 << 20));
    let refused = stranger(&broker).ask("POST", "/api/v1/retained", Some(&large))?;
    ensure!(refused.body.contains("API_TOKEN"), "{refused:?}");

    std::fs::remove_file(token_file(&broker))?;
    let output = broker.ctl(&["users"])?;
    let said = complained(&output);
    ensure!(output.status.code() == Some(5), "{said}");
    ensure!(said.contains("API_TOKEN") && said.contains("sudo"), "{said}");
    Ok(())
}

#[test]
fn the_file_gives_no_access_once_tokens_are_configured() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let options = BrokerOptions {
        data_dir: Some(folder.path().join("data")),
        ..BrokerOptions::alone()
    };
    let first = Broker::start(options.clone())?;
    drop(first);
    let config = Some(format!(
        "admin.write_tokens = [{:?}]",
        "0123456789abcdef".repeat(2)
    ));
    let broker = Broker::start(BrokerOptions { config, ..options })?;
    ensure!(status(&Api::at(broker.admin_addr()).token(&token(&broker)?))? == 401);
    Ok(())
}
