//! Sessions last as long as their clients ask, but forgotten ones do not fill the cluster.

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message, wait_for};
use mqtt_codec::ReasonCode;

use super::machines::{DAY_S, Machines, PATIENCE};

fn device(name: &str) -> ConnectOptions {
    ConnectOptions::v311(name).resume().keep_alive(0)
}

/// The clients whose sessions were ended for the sake of a limit, in alphabetical order.
fn ended_for(machines: &Machines, limit: &str) -> Vec<String> {
    let list = machines
        .cluster
        .admin_get(0, "/api/v1/refusals?kind=expiry&limit=1000");
    let list: serde_json::Value = serde_json::from_str(&list.unwrap_or_default()).unwrap_or_default();
    let words = format!("{limit} was nearly used up");
    let items = list["items"].as_array().into_iter().flatten();
    let ended = items.filter(|item| {
        item["reason"]
            .as_str()
            .is_some_and(|reason| reason.contains(&words))
    });
    let mut clients = Vec::from_iter(ended.filter_map(|item| Some(item["client_id"].as_str()?.to_owned())));
    clients.sort();
    clients
}

async fn wait_for_ends(machines: &Machines, limit: &str, count: usize) -> Result<Vec<String>> {
    wait_for(async || ended_for(machines, limit).len() >= count, PATIENCE).await?;
    Ok(ended_for(machines, limit))
}

/// Leaves a session behind that subscribes to a topic.
async fn leave(machines: &Machines, options: ConnectOptions, topic: &str) -> Result<()> {
    let mut client = machines.connect(0, options).await?;
    client.subscribe(topic, 1).await?;
    client.disconnect().await?;
    let connected = || machines.cluster.admin_get(0, "/api/v1/clients?connected=true");
    wait_for(
        async || connected().is_ok_and(|list| !list.contains("client_id")),
        PATIENCE,
    )
    .await
}

async fn is_kept(machines: &Machines, options: ConnectOptions) -> Result<bool> {
    Ok(machines.connect(0, options).await?.connack().session_present)
}

/// Starts a node with the user `acme.anna`, and with these quotas for tenants.
fn with_tenants(quotas: &str) -> Result<(Machines, tempfile::TempDir)> {
    let files = tempfile::tempdir()?;
    let users = files.path().join("users");
    harness::passwd(&users, "acme.anna", "secret", &[])?;
    let config = format!(
        "[auth]\npassword_file = '{}'\n[tenants]\nfrom = ['user']\n{quotas}\n",
        users.display()
    );
    Ok((Machines::start(1, &config)?, files))
}

fn of_acme(options: ConnectOptions) -> ConnectOptions {
    options.credentials("acme.anna", b"secret")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seasonal_device_outlasts_a_year_of_clients_with_random_ids() -> Result<()> {
    const LIMIT: &str = "tenants.stored_bytes_max";
    let (mut machines, _files) = with_tenants("stored_bytes_max = '1MiB'")?;
    leave(&machines, of_acme(device("heater")), "commands").await?;
    for quarter in 0..4 {
        for number in 0..10 {
            leave(
                &machines,
                of_acme(device(&format!("random-{quarter}-{number}"))),
                "news",
            )
            .await?;
        }
        // The ten sessions take 92 % of the quota. One of them holds less than a tenth.
        let mut office = machines.connect(0, of_acme(ConnectOptions::v5("office"))).await?;
        office
            .publish(Message::new("commands", quarter.to_string()).qos(1))
            .await?;
        office
            .publish(Message::new("news", vec![b'x'; 96_000]).qos(1))
            .await?;
        office.disconnect().await?;
        machines.run_for(91 * DAY_S)?;
        wait_for_ends(&machines, LIMIT, 10 * quarter + 9).await?;
    }
    let mut heater = machines.connect(0, of_acme(device("heater"))).await?;
    ensure!(heater.connack().session_present);
    for quarter in 0..4 {
        ensure!(heater.receive().await?.publication.payload() == quarter.to_string().as_str());
    }
    ensure!(ended_for(&machines, LIMIT).len() == 39);
    let dropped = "flotilla_messages_dropped_total{reason=\"session_ended\"}";
    wait_for(
        async || {
            machines
                .cluster
                .metric(0, dropped)
                .is_ok_and(|count| count == 42.0)
        },
        PATIENCE,
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_oldest_forgotten_sessions_make_way_at_sessions_max() -> Result<()> {
    let mut machines = Machines::start(1, "[limits]\nsessions_max = 20\n")?;
    for name in ["returns", "a", "b", "c", "d", "e"] {
        leave(&machines, device(name), "t").await?;
        machines.run_for(DAY_S)?;
    }
    machines.run_for(300 * DAY_S)?;
    ensure!(is_kept(&machines, device("returns")).await?);
    for number in 0..12 {
        leave(&machines, device(&format!("recent-{number}")), "t").await?;
    }
    ensure!(wait_for_ends(&machines, "limits.sessions_max", 3).await? == ["a", "b", "c"]);
    for name in ["d", "e", "returns", "recent-0"] {
        ensure!(is_kept(&machines, device(name)).await?, "{name}");
    }
    ensure!(!is_kept(&machines, device("a")).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_set_expiry_and_a_downtime_protect_sessions_at_a_tenants_sessions_max() -> Result<()> {
    let (mut machines, _files) = with_tenants("sessions_max = 3")?;
    leave(&machines, of_acme(device("older-than-limit")), "t").await?;
    machines.run_for(20 * DAY_S)?;
    leave(&machines, of_acme(device("within-limit")), "t").await?;
    let path = machines.cluster.config_path(0);
    std::fs::write(
        &path,
        std::fs::read_to_string(&path)? + "[limits]\nsession_expiry_max = '30d'\n",
    )?;
    machines.switch_off(20 * DAY_S)?;
    machines
        .connect(0, of_acme(device("third")))
        .await?
        .disconnect()
        .await?;
    machines.run_for(20 * DAY_S)?;
    ensure!(wait_for_ends(&machines, "tenants.sessions_max", 1).await? == ["acme/older-than-limit"]);
    for name in ["within-limit", "third"] {
        ensure!(is_kept(&machines, of_acme(device(name))).await?, "{name}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn another_user_gets_an_id_after_seven_days_in_which_the_cluster_ran() -> Result<()> {
    let files = tempfile::tempdir()?;
    let users = files.path().join("users");
    for user in ["ida", "max"] {
        harness::passwd(&users, user, "secret", &[])?;
    }
    let mut machines = Machines::start(1, &format!("[auth]\npassword_file = '{}'\n", users.display()))?;
    let pump = |user: &str| device("pump").credentials(user, b"secret");
    for _ in 0..2 {
        // The second connection starts the seven days again.
        machines.run_for(2 * DAY_S)?;
        machines.connect(0, pump("ida")).await?.disconnect().await?;
        let session = || machines.cluster.admin_get(0, "/api/v1/clients/pump");
        let is_away = async || session().is_ok_and(|page| page.contains(r#""connected":false"#));
        wait_for(is_away, PATIENCE).await?;
    }
    machines.switch_off(30 * DAY_S)?;
    machines.run_for(6 * DAY_S)?;
    machines
        .connect(0, device("probe").credentials("max", b"secret"))
        .await?;
    let refused = Client::probe(machines.cluster.mqtt_addr(0), pump("max")).await?;
    ensure!(refused == ReasonCode::ClientIdentifierNotValid, "{refused:?}");
    machines.run_for(2 * DAY_S)?;
    ensure!(!is_kept(&machines, pump("max")).await?);
    Ok(())
}
