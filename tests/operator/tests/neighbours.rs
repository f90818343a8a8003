//! An operator's ordinary work opens no tenant to another, and a busy tenant leaves the others
//! their places.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, Cluster, ClusterOptions, ConnectOptions, Cut, LIMIT};
use harness::{Message, ctl, wait_for};
use serde_json::json;
use tokio::task::block_in_place;

use crate::scopes::{CUSTOMER, OPERATOR, OWN, PASSWORD, add_user, connect, start, start_with};
use crate::support::Api;

const OTHER: &str = "globex";

fn operate(admin: std::net::SocketAddr, line: &str) -> Result<String> {
    block_in_place(|| ctl(admin, &format!("--token {OPERATOR} {line}"), ""))
}

fn backup(broker: &Broker, flags: &str) -> Result<String> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("backup.jsonl");
    operate(broker.admin_addr(), &format!("backup {flags} {}", file.display()))?;
    Ok(std::fs::read_to_string(file)?)
}

fn status(api: &Api) -> Result<u16> {
    Ok(api.ask("GET", "/api/v1/retained", None)?.status)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_revokes_static_tokens_until_they_are_revived_also_after_a_restore() -> Result<()> {
    let (broker, operator, customer) = start("")?;
    let admin = broker.admin_addr();
    let watch = customer.follow("/api/v1/watch?filter=%23")?;
    let before = backup(&broker, "")?;
    let preview = operate(admin, "tenants delete acme")?;
    ensure!(
        preview.contains("the static token `shop`") && status(&customer)? == 200,
        "{preview}"
    );
    let body = json!({"name": "acme.slow", "password": PASSWORD}).to_string();
    let mut upload = TcpStream::connect(admin)?;
    upload.set_read_timeout(Some(LIMIT))?;
    write!(
        upload,
        "POST /api/v1/users HTTP/1.1\r\nHost: node\r\nAuthorization: Bearer {CUSTOMER}\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    )?;
    operate(admin, "tenants delete acme --yes")?;
    operate(admin, "tenants resume acme")?;
    upload.write_all(body.as_bytes())?;
    let mut answer = String::new();
    upload.read_to_string(&mut answer)?;
    ensure!(answer.starts_with("HTTP/1.1 401"), "{answer}");
    operator.post(
        "/api/v1/publish",
        &json!({"topic": "acme/code", "payload": "4711", "qos": 1}),
    )?;
    ensure!(status(&customer)? == 401);
    ensure!(
        block_in_place(|| watch.count()) == 0,
        "the old watch sees the next customer"
    );

    let (restored, _, old_customer) = start("")?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("backup.jsonl");
    std::fs::write(&file, backup(&broker, "")?)?;
    operate(restored.admin_addr(), &format!("restore {}", file.display()))?;
    ensure!(status(&old_customer)? == 401);

    ensure!(backup(&broker, "--tenant acme")?.contains("acme/jwt"));
    std::fs::write(&file, before)?;
    operate(admin, &format!("restore --only bans --exact {}", file.display()))?;
    ensure!(status(&customer)? == 401);

    let bans = operator.get("/api/v1/bans?filter=shop")?;
    let ban = bans["items"][0]["value"].as_str().context("no ban")?;
    operate(admin, &format!("bans remove --revoked {ban}"))?;
    ensure!(status(&customer)? == 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_reaches_the_tokens_of_other_nodes_and_the_memory_of_one_that_is_away() -> Result<()> {
    let config =
        |more: &str| format!("[tenants]\nfrom = ['user']\n[admin]\nwrite_tokens = ['{OPERATOR}'{more}]\n");
    let mut cluster = Cluster::prepare(ClusterOptions {
        links: true,
        ..ClusterOptions::of(3, config(""))
    })?;
    let own = std::fs::read_to_string(cluster.config_path(1))?;
    let more = format!("'{OPERATOR}', 'tenant={OWN} {CUSTOMER}'");
    std::fs::write(
        cluster.config_path(1),
        own.replace(&format!("'{OPERATOR}'"), &more),
    )?;
    block_in_place(|| cluster.launch_all(3 * LIMIT))?;
    let operator = Api::at(cluster.admin_addr(0)).token(OPERATOR);
    let customer = Api::at(cluster.admin_addr(1)).token(CUSTOMER);
    add_user(&operator, OWN)?;
    let login = |password: &str| ConnectOptions::v5("meter").credentials("acme.ida", password.as_bytes());
    let meter = Client::connect(cluster.mqtt_addr(2), login(PASSWORD)).await?;
    meter.disconnect().await?;
    ensure!(
        Client::probe(cluster.mqtt_addr(2), login("wrong"))
            .await?
            .is_error()
    );
    let paths = [
        "/api/v1/clients/acme%2Fmeter/story",
        "/api/v1/refusals?client=acme/meter",
    ];
    let answer = |path| operator.get(path).unwrap_or_default();
    let names_the_user = |path| answer(path).to_string().contains("acme.ida");
    wait_for(async || paths.into_iter().all(names_the_user), LIMIT).await?;
    ensure!(answer(paths[0])["refused_logins"][0]["user"] == "acme.ida");
    ensure!(status(&customer)? == 200);

    cluster.isolate(2, Cut::Silent);
    let delete = || operator.post("/api/v1/tenants/acme/deletion", &json!({}));
    wait_for(
        async || delete().is_ok_and(|step| step["is_done"] == true),
        6 * LIMIT,
    )
    .await?;
    cluster.heal_all();
    let all_answer = || answer("/api/v1/refusals")["notes"] == json!([]);
    wait_for(async || cluster.is_ready(2) && all_answer(), 6 * LIMIT).await?;
    wait_for(
        async || !paths.into_iter().any(names_the_user) && all_answer(),
        LIMIT,
    )
    .await?;
    ensure!(status(&customer)? == 401);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_narrowed_stream_shows_and_saves_only_the_tenants_messages() -> Result<()> {
    let (broker, operator, customer) = start("")?;
    operate(broker.admin_addr(), "streams declare acme/meters +/meters/#")?;
    for tenant in [OWN, OTHER] {
        let message = json!({"topic": format!("{tenant}/meters/1"), "payload": "x", "qos": 1});
        operator.post("/api/v1/publish", &message)?;
    }
    operate(broker.admin_addr(), "streams declare acme/meters acme/meters/#")?;
    let path = "/api/v1/streams/messages?name=acme/meters";
    ensure!(operator.get(path)?.to_string().contains(OTHER) && backup(&broker, "")?.contains(OTHER));
    for seen in [customer.get(path)?.to_string(), backup(&broker, "--tenant acme")?] {
        ensure!(seen.contains("acme/meters/1") && !seen.contains(OTHER), "{seen}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_operators_older_sessions_are_neither_shown_nor_counted_nor_saved() -> Result<()> {
    let (broker, operator, customer) = start_with("receipts = ['+/commands/#']", "")?;
    add_user(&operator, OWN)?;
    let mut valve = connect(&broker, OWN, ConnectOptions::v5("valve").persistent()).await?;
    valve.subscribe("$share/g/jobs", 1).await?;
    let session = |client: &str, filter: &str| {
        json!({"session": {"client_id": client, "session_expiry_s": 3600, "expires_in_s": 3600,
            "next_sequence": 1, "sent_before": 0, "subscriptions": [{"filter": filter, "qos": 1}]}})
    };
    let older = [session("archive", "#"), session("acme/archive", "#")];
    operator.post(
        "/api/v1/sessions",
        &json!({"backup": "0123456789abcdef", "items": older}),
    )?;
    for path in ["/api/v1/clients", "/api/v1/subscriptions"] {
        let seen = customer.get(path)?.to_string();
        ensure!(seen.contains("acme/valve") && !seen.contains("archive"), "{seen}");
        ensure!(operator.get(path)?.to_string().contains("acme/archive"));
    }
    let saved = backup(&broker, "--tenant acme")?;
    ensure!(
        saved.contains("acme/valve") && !saved.contains("archive"),
        "{saved}"
    );
    let path = "/api/v1/clients/acme%2Farchive";
    ensure!(customer.ask("GET", path, None)?.status == 404);
    for (path, body) in [
        (format!("{path}/disconnect?session=end"), json!({})),
        (format!("{path}/retire"), json!({})),
        (format!("{path}/subscriptions"), json!({"filter": "acme/more"})),
        (
            "/api/v1/sessions/delete".to_owned(),
            json!({"client_ids": ["acme/archive"]}),
        ),
    ] {
        ensure!(customer.ask("POST", &path, Some(&body))?.status == 403, "{path}");
    }

    let command = json!({"topic": "acme/commands/valve", "qos": 1, "wait_ms": 1});
    let waiting = |api: &Api| {
        Ok::<_, anyhow::Error>(
            api.post("/api/v1/publish", &command)?["items"][0]["receipts"]["waiting"].take(),
        )
    };
    ensure!(waiting(&operator)? == 2 && waiting(&customer)? == 0);

    // The tenant's client takes the id, and gets neither the others' messages nor their receipts.
    let other = json!({"topic": "globex/commands/door", "qos": 1});
    operator.post("/api/v1/publish", &other)?;
    let mut receipts = operator.follow("/api/v1/watch?filter=$SYS/receipts/dropped/globex/%23")?;
    let _archive = connect(&broker, OWN, ConnectOptions::v5("archive").persistent()).await?;
    ensure!(block_in_place(|| receipts.next()).is_some());
    let is_own = || {
        customer
            .get(path)
            .is_ok_and(|shown| shown["subscriptions"] == json!([]))
    };
    wait_for(async || is_own(), LIMIT).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_session_with_a_will_for_another_tenant_is_not_listed() -> Result<()> {
    let files = tempfile::tempdir()?;
    let start = |config: String| {
        Broker::start(BrokerOptions {
            config: Some(config),
            data_dir: Some(files.path().join("data")),
            ..BrokerOptions::alone()
        })
    };
    let mut broker = start(String::new())?;
    for (client, topic) in [("acme/own", "acme/alarm"), ("acme/foreign", "globex/alarm")] {
        let options = ConnectOptions::v5(client).persistent();
        let options = options.delayed_will(Message::new(topic, "gone"), 600);
        drop(Client::connect(broker.mqtt_addr(), options).await?);
    }
    broker.stop()?;

    let broker = start(format!(
        "[tenants]\nfrom = ['user']\n[admin]\nwrite_tokens = ['{OPERATOR}', 'tenant={OWN} @shop {CUSTOMER}']\n"
    ))?;
    let listed = |token| Api::at(broker.admin_addr()).token(token).get("/api/v1/clients");
    ensure!(listed(OPERATOR)?.to_string().contains("acme/foreign"));
    let seen = listed(CUSTOMER)?.to_string();
    ensure!(seen.contains("acme/own") && !seen.contains("foreign"), "{seen}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_names_no_timer_of_another_tenant() -> Result<()> {
    let (_broker, operator, customer) = start("")?;
    let timers = |topic: &str, count| json!({"messages": vec![json!({"topic": topic, "qos": 1}); count]});
    for _ in 0..3 {
        operator.post("/api/v1/publish", &timers("$delayed/600/globex/a", 1000))?;
    }
    operator.post("/api/v1/publish", &timers("$delayed/3600/acme/a", 2))?;
    let page = customer.get("/api/v1/timers?limit=1")?;
    let (id, next) = (page["items"][0]["id"].as_str(), page["next"].as_str());
    ensure!(
        id.zip(next).is_some_and(|(id, next)| next.ends_with(id)),
        "{page}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_has_a_quota_for_declared_streams_and_for_groups() -> Result<()> {
    let (broker, operator, customer) = start("streams_max = 2")?;
    let declare = |api: &Api, name: &str| {
        api.ask(
            "POST",
            "/api/v1/streams",
            Some(&json!({"name": name, "filters": ["acme/a"]})),
        )
    };
    declare(&customer, "acme/first")?.good()?;
    add_user(&operator, OWN)?;
    let mut worker = connect(&broker, OWN, ConnectOptions::v5("worker").persistent()).await?;
    for group in ["$share/a/jobs", "$share/b/jobs"] {
        ensure!(!worker.subscribe(group, 1).await?.is_error());
    }
    ensure!(
        customer.get("/api/v1/streams")?["streams"]
            .as_array()
            .map(Vec::len)
            == Some(2)
    );
    let refused = declare(&customer, "acme/second")?;
    ensure!(
        refused.status == 409 && refused.body.contains("tenants.streams_max"),
        "{refused:?}"
    );
    declare(&operator, "acme/second")?.good().map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_connections_to_the_api_leaves_a_tenants_watch() -> Result<()> {
    let (broker, operator, customer) = start("")?;
    let mut watch = customer.follow("/api/v1/watch?filter=%23")?;
    let flood = (0..400).map(|_| TcpStream::connect(broker.admin_addr()));
    let _flood = flood.collect::<Result<Vec<_>, _>>()?;
    operator.post("/api/v1/publish", &json!({"topic": "acme/a", "qos": 1}))?;
    ensure!(block_in_place(|| watch.next()).is_some(), "the watch has ended");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_passes_the_waiting_logins_of_another_tenant() -> Result<()> {
    const STORM: usize = 40;
    let options = BrokerOptions {
        config: Some(
            "[tenants]\nfrom = ['user']\n[auth]\nhashing_threads = 1\nfailures_free = 100\n".to_owned(),
        ),
        ..BrokerOptions::alone()
    };
    let broker = block_in_place(|| Broker::start(options))?;
    let operator = Api::at(broker.admin_addr());
    add_user(&operator, OWN)?;
    add_user(&operator, OTHER)?;
    let hash = operator.get("/api/v1/users?hashes=true")?["items"][0]["password_hash"].take();
    for number in 0..STORM {
        operator.post(
            "/api/v1/users",
            &json!({"name": format!("acme.{number}"), "password_hash": hash}),
        )?;
    }
    let mut storm = Vec::new();
    for number in 0..STORM {
        let mut client = Client::open(broker.mqtt_addr()).await?;
        let options = ConnectOptions::v5(number.to_string());
        client
            .send_connect(options.credentials(&format!("acme.{number}"), PASSWORD.as_bytes()))
            .await?;
        storm.push(client);
    }
    connect(&broker, OTHER, ConnectOptions::v5("door")).await?;
    let connections = operator.get("/api/v1/tenants/acme")?["connections"].as_u64();
    ensure!(
        connections < Some(STORM as u64 * 3 / 4),
        "it has waited for {connections:?} logins"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_from_just_after_a_group_has_lost_its_members_is_restored() -> Result<()> {
    let (broker, operator, _) = start("")?;
    add_user(&operator, OWN)?;
    let mut worker = connect(&broker, OWN, ConnectOptions::v5("worker").persistent()).await?;
    worker.subscribe("$share/g/jobs", 1).await?;
    operator.post("/api/v1/publish", &json!({"topic": "acme/jobs", "qos": 1}))?;
    operator.post("/api/v1/clients/acme%2Fworker/disconnect?session=end", &json!({}))?;
    let saved = backup(&broker, "")?;
    ensure!(
        operator
            .get("/api/v1/streams")?
            .to_string()
            .contains("$share/g/acme/jobs"),
        "the group has ended too early for this test"
    );
    let (restored, ..) = start("")?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("backup.jsonl");
    std::fs::write(&file, saved)?;
    operate(restored.admin_addr(), &format!("restore {}", file.display())).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_tenant_of_a_name_reads_nothing_earlier_in_a_stream_of_the_operator() -> Result<()> {
    let (broker, operator, customer) = start("")?;
    let admin = broker.admin_addr();
    let publish = |topic: &str| {
        let message = json!({"topic": topic, "payload": "x", "qos": 1});
        operator.post("/api/v1/publish", &message)
    };
    operate(admin, "streams declare acme/history acme/# news/#")?;
    publish("acme/old")?;
    operate(admin, "tenants delete acme --yes")?;
    operate(admin, "tenants resume acme")?;
    add_user(&operator, OWN)?;
    publish("acme/new")?;
    let (restored, ..) = start("")?;
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("backup.jsonl");
    std::fs::write(&file, backup(&broker, "")?)?;
    operate(restored.admin_addr(), &format!("restore {}", file.display()))?;
    let mut reader = connect(&restored, OWN, ConnectOptions::v5("")).await?;
    reader
        .subscribe_from("$stream/history/#", 1, Some("earliest"))
        .await?;
    operate(restored.admin_addr(), "publish acme/new x")?;
    let first = reader.receive().await?.publication;
    ensure!(first.topic().as_str() == "new", "after a restore");
    // With the second filters, the stream is the tenant's own.
    for filters in ["acme/# news/#", "acme/#"] {
        operate(admin, &format!("streams declare acme/history {filters}"))?;
        for start in ["earliest", "2020-01-01T00:00:00Z"] {
            let mut reader = connect(&broker, OWN, ConnectOptions::v5("")).await?;
            reader.subscribe_from("$stream/history/#", 1, Some(start)).await?;
            let first = reader.receive().await?.publication;
            ensure!(first.topic().as_str() == "new", "{filters}, {start}");
        }
    }
    let bans = operator.get("/api/v1/bans?filter=shop")?;
    let ban = bans["items"][0]["value"].as_str().context("no ban")?;
    operate(admin, &format!("bans remove --revoked {ban}"))?;
    for (api, sees_old) in [(&operator, true), (&customer, false)] {
        let stored = api.get("/api/v1/streams/messages?name=acme/history")?.to_string();
        ensure!(
            stored.contains("acme/new") && stored.contains("acme/old") == sees_old,
            "{stored}"
        );
    }
    Ok(())
}
