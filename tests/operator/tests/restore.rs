//! A cluster that waits for its restore, restores of one part, and the age of the last backup.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Broker, Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use serde_json::{Value, json};

const WAITING: &str = "[cluster]\nawait_restore = true\n";
const TENANTS: &str = "[tenants]\nfrom = ['user']\n";
const LIMIT: Duration = Duration::from_secs(30);

fn node(config: &str) -> Result<Broker> {
    Broker::start(harness::BrokerOptions {
        config: Some(config.to_owned()),
        ..harness::BrokerOptions::alone()
    })
}

fn ctl(node: &Broker, line: &str) -> Result<String> {
    harness::ctl(node.admin_addr(), line, "")
}

fn ctl_json(node: &Broker, line: &str, input: &str) -> Result<Value> {
    let text = harness::ctl(node.admin_addr(), &format!("{line} --output json"), input)?;
    Ok(serde_json::from_str(&text)?)
}

fn refusal(node: &Broker, line: &str, input: &str) -> String {
    harness::ctl(node.admin_addr(), line, input)
        .unwrap_err()
        .to_string()
}

fn status(node: &Broker) -> Result<Value> {
    Ok(serde_json::from_str(&node.admin_get("/api/v1/cluster")?)?)
}

/// One key of all entries of a list.
fn column(node: &Broker, list: &str, key: &str) -> Result<Value> {
    let page: Value = serde_json::from_str(&node.admin_get(&format!("/api/v1/{list}"))?)?;
    Ok(page["items"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|entry| entry[key].clone())
        .collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_full_restore_opens_a_waiting_cluster_and_passes_its_names_on() -> Result<()> {
    let old = node("")?;
    ctl(&old, "publish lamp on --retain")?;
    let backup = ctl(&old, "backup")?;
    ensure!(refusal(&old, "restore --keep-closed", &backup).contains("this one is open"));

    let mut new = node(WAITING)?;
    ensure!(refusal(&new, "backup", "").contains("nothing was saved"));
    let part = ctl(&old, "backup --only sessions")?;
    for (line, file) in [("restore --only retained", &backup), ("restore", &part)] {
        ensure!(ctl_json(&new, line, file)?["cluster"] == "closed");
        ensure!(refusal(&new, "cluster open --replace", "").contains("no original"));
    }
    ensure!(ctl_json(&new, "restore --keep-closed", &backup)?["cluster"] == "closed");
    new.kill9();
    new.restart()?;
    ensure!(new.admin_get("/readyz").is_err() && status(&new)?["name_id"] != status(&old)?["name_id"]);
    Client::expect_turned_away(new.mqtt_addr(), ConnectOptions::v5("early")).await?;
    ensure!(refusal(&new, "publish lamp off", "").contains("waits for a restore"));

    ensure!(ctl_json(&new, "restore", &backup)?["cluster"] == "replacement");
    new.kill9();
    new.restart()?;
    Client::connect(new.mqtt_addr(), ConnectOptions::v5("late")).await?;
    ensure!(status(&new)?["name_id"] == status(&old)?["name_id"]);
    ensure!(refusal(&new, "cluster open", "").contains("open already"));

    // The names pass on again, but not to a copy.
    for (line, is_same) in [("restore", true), ("restore --copy", false)] {
        let third = node(WAITING)?;
        ctl_json(&third, line, &ctl(&new, "backup")?)?;
        ensure!(
            (status(&third)?["name_id"] == status(&old)?["name_id"]) == is_same,
            "{line}"
        );
        third.admin_get("/readyz")?;
        ensure!(status(&third)?["backup_age_s"].is_u64() == is_same, "{line}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_cluster_takes_one_backup_and_keeps_its_paused_integrations_paused() -> Result<()> {
    let hook = "[integrations.out]\nkind = 'http'\nfrom = ['a']\nurl = 'http://127.0.0.1:9/'\n";
    let old = node(hook)?;
    ctl(&old, "integrations pause out")?;
    Client::connect(old.mqtt_addr(), ConnectOptions::v5("door").persistent()).await?;
    let new = node(&format!("{WAITING}{hook}"))?;
    ctl_json(&new, "restore --keep-closed", &ctl(&old, "backup")?)?;
    ctl(&old, "publish lamp on --retain")?;
    ensure!(refusal(&new, "restore", &ctl(&old, "backup")?).contains("sessions of another backup"));
    ensure!(status(&new)?["awaits_restore"] == true && column(&new, "retained", "topic")? == json!([]));
    ctl(&new, "cluster open --replace")?;
    wait_for(
        async || ctl(&new, "integrations").is_ok_and(|list| list.contains("paused")),
        LIMIT,
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_expire_while_the_cluster_is_closed_and_sessions_only_afterwards() -> Result<()> {
    let old = node("")?;
    let options = || ConnectOptions::v5("door").resume().session_expiry(2);
    let mut door = Client::connect(old.mqtt_addr(), options()).await?;
    let mut office = Client::connect(old.mqtt_addr(), ConnectOptions::v5("office")).await?;
    door.subscribe("door", 1).await?;
    office
        .publish(Message::new("code", "4711").qos(1).retain().expiry(8))
        .await?;
    let backup = ctl(&old, "backup")?;

    let new = node(WAITING)?;
    ctl_json(&new, "restore --keep-closed", &backup)?;
    wait_for(async || ctl(&new, "retained show code").is_err(), LIMIT).await?;
    wait_for(
        async || {
            ctl_json(&new, "retained restore", &backup).is_ok_and(|told| told["retained"]["expired"] == 1)
        },
        LIMIT,
    )
    .await?;
    ensure!(column(&new, "clients", "client_id")? == json!(["door"]));
    ctl(&new, "cluster open")?;
    wait_for(
        async || column(&new, "clients", "client_id").is_ok_and(|ids| ids == json!([])),
        LIMIT,
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_waiting_node_joins_no_open_cluster() -> Result<()> {
    let mut cluster = Cluster::start(ClusterOptions::default())?;
    let config = std::fs::read_to_string(cluster.config_path(2))?;
    std::fs::write(cluster.config_path(2), config.replace("[cluster]\n", WAITING))?;
    // With its data, it ignores the key.
    cluster.stop(2)?;
    cluster.restart(2)?;
    cluster.admin_get(2, "/readyz")?;
    cluster.stop(2)?;
    cluster.wipe(2)?;
    cluster.launch(2)?;
    wait_for(
        async || cluster.log(2).contains("does not wait for a restore"),
        LIMIT,
    )
    .await?;
    ensure!(!cluster.is_ready(2));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn retained_messages_come_back_from_a_full_backup_by_filter_and_where_missing() -> Result<()> {
    let node = node("")?;
    for topic in ["a/1", "a/2", "b/1"] {
        ctl(&node, &format!("publish {topic} saved --retain"))?;
    }
    ctl(&node, "users add contractor --no-password")?;
    let backup = ctl(&node, "backup")?;
    for line in [
        "users remove contractor",
        "retained delete --filter #",
        "publish a/2 newer --retain",
    ] {
        ctl(&node, line)?;
    }
    let told = ctl_json(&node, "retained restore --filter a/# --missing", &backup)?;
    ensure!(
        told["retained"] == json!({"done": 1, "failed": 0, "present": 1}),
        "{told}"
    );
    ensure!(column(&node, "retained", "payload")? == json!(["saved", "newer"]));
    ensure!(column(&node, "users", "name")? == json!([]));

    for noun in ["retained", "sessions"] {
        let lines = ctl(&node, &format!("{noun} backup -"))?;
        ensure!(lines.starts_with('{'), "{noun}: {lines}");
        ctl_json(&node, &format!("{noun} restore -"), &lines)?;
    }

    let part = ctl(&node, "backup --only retained")?;
    for line in [
        "restore --only users",
        "users import --exact",
        "restore --exact",
        "sessions restore",
    ] {
        ensure!(
            refusal(&node, line, &part).contains("nothing was restored"),
            "{line}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exact_restore_removes_within_its_scope_and_opens_nothing() -> Result<()> {
    let node = node(TENANTS)?;
    let add = |name: &str| harness::ctl(node.admin_addr(), &format!("users add {name}"), "correct horse\n");
    let empty = ctl(&node, "backup")?;
    ctl(&node, "users add acme.device --no-password")?;
    let without_passwords = ctl(&node, "backup")?;
    add("acme.anna")?;
    ctl(&node, "bans add --client acme/old --for 1h")?;
    let (whole, acme) = (ctl(&node, "backup")?, ctl(&node, "backup --tenant acme")?);
    add("acme.guest")?;
    add("beta.bob")?;
    harness::ctl(node.admin_addr(), "users passwd acme.device", "correct horse\n")?;
    for line in [
        "bans add --client acme/old",
        "bans add --client beta/new",
        "tenants suspend beta",
    ] {
        ctl(&node, line)?;
    }

    let preview = ctl_json(&node, "restore --exact --dry-run", &acme)?;
    let removals = json!({"rules": [], "bans": [], "users": ["acme.guest"], "passwords": ["acme.device"]});
    ensure!(preview["removals"] == removals, "{preview}");
    ensure!(column(&node, "users", "name")?[2] == "acme.guest");
    ensure!(refusal(&node, "restore --exact --only rules", &acme).contains("lacks the part `rules`"));
    ctl_json(&node, "restore --exact --overwrite", &acme)?;
    ensure!(column(&node, "users", "name")? == json!(["acme.anna", "acme.device", "beta.bob"]));
    ensure!(column(&node, "users", "hash")?[1].is_null());
    ensure!(column(&node, "bans", "expires_in_s")?[0].is_u64());

    ctl_json(&node, "restore --exact --only bans", &whole)?;
    ensure!(column(&node, "bans", "value")? == json!(["acme/old", "beta"]));
    ctl_json(&node, "users import --exact --tenant acme", "name\nacme.anna\n")?;
    ensure!(column(&node, "users", "name")? == json!(["acme.anna", "beta.bob"]));
    ensure!(refusal(&node, "users import --exact", "name\n").contains("nothing was imported"));

    ctl(&node, "rules add 'allow all #'")?;
    ensure!(refusal(&node, "restore --exact", &empty).contains("would remove all"));
    ensure!(refusal(&node, "restore --exact --overwrite", &without_passwords).contains("exit status: 3"));
    let is_enabled = |list: &str| {
        node.admin_get(&format!("/api/v1/{list}"))
            .is_ok_and(|text| text.contains(r#""enabled":true"#))
    };
    ensure!(
        column(&node, "users", "name")? == json!(["acme.device"])
            && is_enabled("users")
            && is_enabled("rules")
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_complete_backup_has_an_age_and_becomes_overdue() -> Result<()> {
    let node = node("")?;
    ctl(&node, "backup --only users")?;
    ensure!(status(&node)?["backup_age_s"].is_null());
    let is_overdue = || {
        node.admin_get("/api/v1/overview")
            .is_ok_and(|text| text.contains("backup_overdue"))
    };
    ctl(&node, "backup --alert-after 1s")?;
    // The cluster remembers the time.
    ctl(&node, "backup")?;
    wait_for(async || is_overdue(), LIMIT).await?;
    ensure!(node.metric("flotilla_backup_age_seconds")? > 1.0);
    ensure!(ctl(&node, "overview")?.contains("last complete backup: "));
    ctl(&node, "backup --alert-after 0")?;
    wait_for(async || !is_overdue(), LIMIT).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_opens_with_paused_integrations_and_an_alarm_until_an_operator_decides() -> Result<()> {
    let hook = "[integrations.out]\nkind = 'http'\nfrom = ['a']\nurl = 'http://127.0.0.1:9/'\n";
    let backup = ctl(&node(hook)?, "backup")?;
    let is_paused = |node: &Broker| {
        node.admin_get("/api/v1/integrations")
            .map(|text| text.contains(r#""state":"paused""#))
    };
    let has_alarm = |node: &Broker| {
        node.admin_get("/api/v1/overview")
            .map(|text| text.contains("copy_paused"))
    };

    let replacement = node(&format!("{WAITING}{hook}"))?;
    ctl_json(&replacement, "restore", &backup)?;
    ensure!(!is_paused(&replacement)?);

    let mut copy = node(&format!("{WAITING}{hook}"))?;
    ctl_json(&copy, "restore --copy", &backup)?;
    copy.kill9();
    copy.restart()?;
    wait_for(
        async || matches!((is_paused(&copy), has_alarm(&copy)), (Ok(true), Ok(true))),
        LIMIT,
    )
    .await?;
    ctl(&copy, "integrations resume out")?;
    // A repeated restore does not pause it again.
    ctl_json(&copy, "restore --copy", &backup)?;
    wait_for(
        async || matches!((is_paused(&copy), has_alarm(&copy)), (Ok(false), Ok(false))),
        LIMIT,
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_restore_sets_no_value_password_or_rule_back() -> Result<()> {
    let change = |node: &Broker, value: &str, user_command: &str| {
        ctl(node, &format!("publish valve {value} --retain"))?;
        harness::ctl(
            node.admin_addr(),
            &format!("users {user_command} anna"),
            &format!("{value} sesame\n"),
        )?;
        ctl(node, &format!("rules add 'allow all {value}/#'"))
    };
    let state = |node: &Broker| -> Result<Value> {
        let users = ctl(node, "backup --only users,rules")?;
        let users = users.lines().filter(|line| !line.contains("flotilla_backup"));
        Ok(json!([
            column(node, "retained", "payload")?,
            Vec::from_iter(users)
        ]))
    };
    let own = node("")?;
    ctl(&own, "users add contractor --no-password")?;
    ctl(&own, "publish lamp on --retain")?;
    change(&own, "open", "add")?;
    let (saved, backup) = (state(&own)?, ctl(&own, "backup")?);

    // Another cluster gets what it lacks, and keeps what it has.
    let other = node("")?;
    change(&other, "closed", "add")?;
    let told = refusal(&other, "restore", &backup);
    ensure!(
        told.contains("exit status: 3") && told.matches("different in the cluster").count() == 3,
        "{told}"
    );
    ensure!(column(&other, "retained", "payload")? == json!(["on", "closed"]));
    ensure!(column(&other, "users", "name")? == json!(["anna", "contractor"]));
    // Only the first restore adds a user, and warns that it has no password.
    let lines = told.lines().filter(|line| !line.contains("warning: new users"));
    ensure!(refusal(&other, "restore", &backup).lines().eq(lines));

    ctl(&own, "users remove contractor")?;
    change(&own, "closed", "passwd")?;
    let newer = state(&own)?;
    let told = refusal(&own, "restore", &backup);
    for line in [
        "users, missing in the cluster: contractor",
        "users, different in the cluster: anna",
        "retained, different in the cluster: valve",
        "rules, different in the cluster",
        "nothing was restored",
    ] {
        ensure!(told.contains(line) && !told.contains("lamp"), "{told}");
    }
    ensure!(state(&own)? == newer);
    for node in [&own, &other] {
        ctl_json(node, "restore --overwrite", &backup)?;
        ensure!(state(node)? == saved);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_backup_of_the_replaced_cluster_counts_as_an_own_one() -> Result<()> {
    let old = node("")?;
    let (earlier, last) = (ctl(&old, "backup")?, ctl(&old, "backup")?);
    let new = node(WAITING)?;
    ctl_json(&new, "restore", &last)?;
    ctl_json(&new, "restore", &last)?;
    ensure!(refusal(&new, "restore", &earlier).contains("--overwrite"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_that_connects_before_the_restore_gets_its_queue_and_subscriptions() -> Result<()> {
    let door = || ConnectOptions::v5("door").persistent();
    let old = node("")?;
    let mut device = Client::connect(old.mqtt_addr(), door()).await?;
    device.subscribe("commands", 1).await?;
    device.subscribe("settings", 1).await?;
    device.subscribe("time", 0).await?;
    device.disconnect().await?;
    ctl(&old, "publish commands saved")?;
    let backup = ctl(&old, "backup")?;

    let new = node("")?;
    let mut device = Client::connect(new.mqtt_addr(), door()).await?;
    device.subscribe("commands", 1).await?;
    ctl_json(&new, "restore", &backup)?;
    ensure!(device.receive().await?.publication.payload() == "saved");
    ctl_json(&new, "restore", &backup)?;
    ctl(&new, "publish settings eco")?;
    ensure!(device.receive().await?.publication.payload() == "eco");
    device.disconnect().await?;
    let mut device = Client::connect(new.mqtt_addr(), door()).await?;
    ctl(&new, "publish time noon --qos 0")?;
    ensure!(device.receive().await?.publication.payload() == "noon");
    // A second backup may have the same commands.
    ensure!(refusal(&new, "restore", &ctl(&old, "backup")?).contains("exit status: 3"));
    ensure!(device.receive_all().await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_a_tenant_or_of_parts_revives_nothing_but_undoes_each_deletion_of_the_tenant()
-> Result<()> {
    let node = node(TENANTS)?;
    ctl(&node, "users add acme.anna --no-password")?;
    ctl(&node, "publish acme/lamp on --retain")?;
    let (acme, users) = (
        ctl(&node, "backup --tenant acme")?,
        ctl(&node, "backup --only users")?,
    );
    ctl(&node, "users remove acme.anna")?;
    for backup in [&acme, &users] {
        ensure!(refusal(&node, "restore", backup).contains("missing in the cluster: acme.anna"));
    }
    for _ in 0..2 {
        ctl(&node, "tenants delete acme --yes")?;
        ctl_json(&node, "restore --all-timers", &acme)?;
        ctl(&node, "tenants resume acme")?;
        ensure!(column(&node, "users", "name")? == json!(["acme.anna"]));
        ensure!(column(&node, "retained", "payload")? == json!(["on"]));
    }
    Ok(())
}
