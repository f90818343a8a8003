//! A role that is bound to a tenant reaches nothing of the others. Every route of the OpenAPI
//! document has to be classified here.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use harness::{Broker, Client, ConnectOptions, LIMIT, Message, wait_for};
use mqtt_codec::{Acknowledgement, Packet, ReasonCode};
use serde_json::{Value, json};

use crate::support::Api;

pub(crate) const OPERATOR: &str = "operator-0123456789abcdef0123456789";
pub(crate) const CUSTOMER: &str = "customer-0123456789abcdef0123456789";
pub(crate) const PASSWORD: &str = "a long password";
pub(crate) const OWN: &str = "acme";
/// They sort before and behind the tenant's names, and contain its name.
pub(crate) const OTHERS: [&str; 2] = ["acme-other", "other-acme"];

/// The routes that only operators may use.
const CLOSED: &str = "
    DELETE auth/cache, GET bans, POST bans, DELETE bans, GET behind, GET certificates, GET cluster,
    GET cluster/can-stop/{node}, POST cluster/forget/{node}, GET cluster/leave, POST cluster/leave,
    GET cluster/scale-in, POST cluster/scale-in, GET config, GET config/compare, POST config/reload,
    GET explain, GET export/{list}, GET groups, GET history, POST import/rules/preview, POST import/{list},
    GET integrations, POST integrations/pause, POST integrations/resume, POST integrations/skip,
    POST integrations/try, GET log, PUT log, GET metrics/tenants, GET node, POST node/drain,
    POST node/undrain, GET overview, POST rebalance, GET routes, GET rules, PUT rules, DELETE rules,
    GET rules/history, POST rules/preview, POST rules/rollback, GET sessions, POST sessions,
    GET streams/backup, POST streams/backup, GET streams/backup/messages, GET tenants/{tenant}/deletion,
    POST tenants/{tenant}/deletion, PUT tenants/{tenant}/suspension, DELETE tenants/{tenant}/suspension,
    POST cluster/backups, POST cluster/open, PUT cluster/original, GET integrations/offsets,
    POST integrations/offsets, PUT integrations/offsets, GET timers/backup, POST timers/backup, GET top, GET trace";

/// Requests without a tenant's name. Their answers show the caller's own, and no other.
const LISTS: &str = "
    GET access
    GET clients
    GET clients?limit=1&after=a
    GET clients?address=127.0.0.1
    GET refusals
    GET retained
    GET retained?filter=%23
    GET retained?filter=%2B/state
    GET retained/tree
    GET streams
    GET subscriptions
    GET tenants
    GET timers
    GET users";

/// Requests that succeed with the caller's tenant for `@`, and are refused with another. Those that
/// remove something come last.
const NAMED: &str = r#"
    GET clients/{client}
    GET clients/{client}/story
    GET queue?client=@/meter
    GET retained?filter=@/%23
    GET retained?filter=$tenant/@/%23
    GET retained/message?topic=@/state
    GET retained/tree?branch=@
    GET streams?name=@/log
    GET streams/messages?name=@/log
    GET streams/messages?name=@/log&id=0-0
    GET streams/dead-letters?name=$queue/@/jobs
    GET streams/dead-letters/message?name=$queue/@/jobs&id=LETTER
    GET tenants/{tenant}
    GET users/{name}
    GET watch?filter=@/%23
    POST publish {"topic": "@/command", "qos": 1}
    POST publish {"topic": "$delayed/3600/@/command"}
    POST commands/cancel {"id": "1-1-1", "client_id": "@/meter"}
    POST clients/{client}/subscriptions {"filter": "@/more"}
    POST streams {"name": "@/second", "filters": ["@/more"]}
    POST streams {"name": "acme/third", "filters": ["@/more"]}
    POST users {"name": "@.new", "password": "a long password"}
    PUT users/{name} {"add_groups": ["meters"]}
    POST streams/dead-letters/requeue {"name": "$queue/@/jobs", "all": true}
    POST streams/dead-letters/discard {"name": "$queue/@/jobs", "all": true}
    POST streams/rewind {"name": "$queue/@/jobs", "to": "now"}
    DELETE clients/{client}/subscriptions?filter=@/more
    DELETE streams?name=@/log
    DELETE retained/message?topic=@/state
    POST retained {"topic": "$tenant/@/$thing/state"}
    POST clients/{client}/disconnect
    POST sessions/delete {"client_ids": ["@/nobody"]}
    POST clients/{client}/retire {"keep_user": true, "retained": ["@/#"]}
    DELETE users/{name}"#;

/// Requests that a tenant is refused, although they begin with its own names.
const OVERREACHING: &str = r#"
    GET users?hashes=true
    GET retained/message?topic=acme
    GET retained/tree?branch=$tenant
    GET streams/messages?name=acme/everybody
    DELETE streams?name=acme/everybody
    POST streams {"name": "acme/everybody", "filters": ["acme/state"]}
    POST streams {"name": "acme/wide", "filters": ["acme/state", "+/state"]}
    POST streams {"name": "acme/log", "partitions": 16}
    POST retained {"topic": "acme/beyond-quotas", "payload": "x"}
    POST publish {"topic": "acme/command", "qos": 1, "wait_ms": 1, "wait_for": "other-acme/meter"}
    POST users {"name": "acme.costly", "password_hash": "$2b$31$x"}
    POST clients/{client}/retire {"user": "other-acme.ida"}
    POST clients/{client}/retire {"retained": ["other-acme/#"]}"#;

/// The routes with steps of their own.
const SPECIAL: [&str; 2] = ["GET openapi.json", "POST timers/cancel"];

pub(crate) fn start(quotas: &str) -> Result<(Broker, Api, Api)> {
    start_with("", quotas)
}

/// Starts a node with further keys of `[mqtt]`.
pub(crate) fn start_with(mqtt: &str, quotas: &str) -> Result<(Broker, Api, Api)> {
    let broker = Broker::with_config(format!(
        "[mqtt]\ndelayed_messages = true\n{mqtt}\n[tenants]\nfrom = ['user']\n{quotas}\n\
         [admin]\nwrite_tokens = ['{OPERATOR}', 'tenant={OWN} @shop {CUSTOMER}']\n"
    ))?;
    let api = Api::at(broker.admin_addr());
    Ok((broker, api.clone().token(OPERATOR), api.token(CUSTOMER)))
}

pub(crate) async fn connect(broker: &Broker, tenant: &str, options: ConnectOptions) -> Result<Client> {
    let options = options.credentials(&format!("{tenant}.ida"), PASSWORD.as_bytes());
    Client::connect(broker.mqtt_addr(), options).await
}

fn suspend(operator: &Api, reason: &str) -> Result<()> {
    let request = json!({"reason": reason});
    operator
        .ask("PUT", "/api/v1/tenants/acme/suspension", Some(&request))?
        .good()
        .map(drop)
}

pub(crate) fn add_user(operator: &Api, tenant: &str) -> Result<Value> {
    operator.post(
        "/api/v1/users",
        &json!({"name": format!("{tenant}.ida"), "password": PASSWORD}),
    )
}

/// Gives a tenant something for every route. Returns its connected device.
pub(crate) async fn move_in(broker: &Broker, operator: &Api, tenant: &str) -> Result<Client> {
    add_user(operator, tenant)?;
    let log = json!({"name": format!("{tenant}/log"), "filters": [format!("{tenant}/state")]});
    operator.post("/api/v1/streams", &log)?;
    let mut meter = connect(broker, tenant, ConnectOptions::v5("meter").persistent()).await?;
    for topic in ["state", "$thing/state", "$delayed/3600/later"] {
        meter.publish(Message::new(topic, "x").qos(1).retain()).await?;
    }
    let group = format!("$queue/{tenant}/jobs");
    operator.post("/api/v1/streams", &json!({"name": group}))?;
    let mut worker = connect(broker, tenant, ConnectOptions::v5("worker").persistent()).await?;
    worker.subscribe("$queue/jobs", 1).await?;
    meter.publish(Message::new("jobs", "x").qos(1)).await?;
    let packet_id = worker.expect_publish().await?.packet_id.context("QoS 1")?;
    let refusal = Acknowledgement::new(packet_id, ReasonCode::PayloadFormatInvalid);
    worker.send(&Packet::PubAck(refusal)).await?;
    wait_for(async || dead_letter(operator, tenant).is_ok(), LIMIT).await?;
    let wrong = ConnectOptions::v5("acme/stranger").credentials(&format!("{tenant}.ida"), b"wrong");
    ensure!(Client::probe(broker.mqtt_addr(), wrong).await?.is_error());
    Ok(meter)
}

pub(crate) fn dead_letter(operator: &Api, tenant: &str) -> Result<String> {
    let letters = operator.get(&format!("/api/v1/streams/dead-letters?name=$queue/{tenant}/jobs"))?;
    Ok(letters["items"][0]["id"]
        .as_str()
        .context("no dead letter")?
        .to_owned())
}

fn lines(table: &str) -> impl Iterator<Item = &str> {
    table.lines().map(str::trim).filter(|line| !line.is_empty())
}

/// Sends a line of the tables. Returns the status and the body.
fn send(api: &Api, line: &str, tenant: &str) -> Result<(u16, String)> {
    let line = line
        .replace("{client}", "@%2Fmeter")
        .replace("{name}", "@.ida")
        .replace("{tenant}", "@")
        .replace("{node}", "1")
        .replace("{list}", "users")
        .replace('@', tenant);
    let mut parts = line.splitn(3, ' ');
    let (method, path) = parts.next().zip(parts.next()).context("a method and a path")?;
    let path = format!("/api/v1/{path}");
    if line.starts_with("GET watch") && api.follow(&path).is_ok() {
        return Ok((200, String::new()));
    }
    let body = parts.next().map(serde_json::from_str).transpose()?;
    let answer = api.ask(method, &path, body.as_ref())?;
    Ok((answer.status, answer.body))
}

fn check_classified(document: &Value) -> Result<()> {
    let mut unclassified = BTreeSet::new();
    for (path, methods) in document["paths"].as_object().context("paths")? {
        for method in methods.as_object().context("methods")?.keys() {
            unclassified.insert(format!(
                "{} {}",
                method.to_uppercase(),
                path.trim_start_matches("/api/v1/")
            ));
        }
    }
    let closed = CLOSED.split(',').map(str::trim);
    for line in closed.chain(lines(LISTS)).chain(lines(NAMED)).chain(SPECIAL) {
        let route: Vec<&str> = line.split([' ', '?']).take(2).collect();
        unclassified.remove(&route.join(" "));
    }
    ensure!(
        unclassified.is_empty(),
        "decide whether a tenant may use {unclassified:?}, and add it to a table"
    );
    Ok(())
}

/// All that the other tenants have, without the figures that change with time.
fn others_holdings(operator: &Api) -> Result<Vec<Value>> {
    let of = |tenant| {
        let owned = operator.get(&format!("/api/v1/tenants/{tenant}/deletion"))?;
        let usage = operator.get(&format!("/api/v1/tenants/{tenant}"))?;
        Ok(json!([
            owned["removes"],
            usage["streams"],
            dead_letter(operator, tenant)?
        ]))
    };
    OTHERS.into_iter().map(of).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_is_closed_to_a_tenant_or_confined_to_it() -> Result<()> {
    let (broker, operator, customer) = start("")?;
    let mut document = customer.get("/api/v1/openapi.json")?;
    check_classified(&document)?;
    document["paths"]["/api/v1/new"] = json!({"get": {}});
    ensure!(check_classified(&document).is_err(), "a new route goes unnoticed");
    operator.post(
        "/api/v1/streams",
        &json!({"name": "acme/everybody", "filters": ["+/state"]}),
    )?;
    operator.post(
        "/api/v1/publish",
        &json!({"topic": "acme", "payload": "other", "retain": true, "qos": 1}),
    )?;
    let mut devices = Vec::new();
    for tenant in [OWN, OTHERS[0], OTHERS[1]] {
        devices.push(move_in(&broker, &operator, tenant).await?);
    }
    let before = others_holdings(&operator)?;
    let is_foreign = |body: &str| {
        OTHERS
            .into_iter()
            .chain(["everybody", "\"other\""])
            .any(|name| body.contains(name))
    };
    for line in CLOSED.split(',').map(str::trim).chain(lines(OVERREACHING)) {
        let (status, body) = send(&customer, line, OWN)?;
        ensure!(status == 403, "{line}: {status} {body}");
    }
    for line in lines(LISTS) {
        let (status, body) = send(&customer, line, OWN)?;
        ensure!(
            status == 200 && body.contains(OWN) && !is_foreign(&body),
            "{line}: {status} {body}"
        );
        ensure!(
            line == "GET access" || is_foreign(&send(&operator, line, OWN)?.1),
            "{line} proves nothing"
        );
    }
    ensure!(customer.get("/api/v1/users")?["total"] == 1);
    ensure!(customer.get("/api/v1/refusals")?.to_string().contains("stranger"));
    let proxied = |api: &Api| {
        api.clone()
            .with("X-Forwarded-For: 192.0.2.1")
            .ask("GET", "/metrics", None)
    };
    ensure!(proxied(&Api::at(broker.admin_addr()))?.status == 401 && proxied(&customer)?.status == 403);
    ensure!(proxied(&operator)?.status == 200 && broker.admin_get("/metrics").is_ok());
    ensure!(
        customer.get("/api/v1/retained")?["items"]
            .as_array()
            .map(Vec::len)
            == Some(2)
    );
    let timers = operator.get("/api/v1/timers")?;
    let ids: Vec<_> = timers["items"]
        .as_array()
        .context("timers")?
        .iter()
        .map(|timer| &timer["id"])
        .collect();
    ensure!(
        ids.len() == 3 && customer.post("/api/v1/timers/cancel", &json!({"ids": ids}))?["cancelled"] == 1
    );
    let letter = dead_letter(&operator, OWN)?;
    for line in lines(NAMED).map(|line| line.replace("LETTER", &letter)) {
        for other in OTHERS.into_iter().chain(["unknown"]) {
            let (status, body) = send(&customer, &line, other)?;
            ensure!(status == 403, "{line} for {other}: {status} {body}");
        }
        let (status, body) = send(&customer, &line, OWN)?;
        ensure!(status < 300 && !is_foreign(&body), "{line}: {status} {body}");
    }
    ensure!(others_holdings(&operator)? == before);
    for device in &mut devices[1..] {
        device.ping().await?;
    }
    broker.wait_audited("user removed", &["shop", "of_tenant"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_token_counts_against_its_quotas_and_stops_with_a_suspension() -> Result<()> {
    let (_broker, operator, customer) = start(
        "stored_bytes_max = '8KiB'\npublish_messages_per_second_max = 20\npublish_bytes_per_second_max = '20KiB'",
    )?;
    let publish = |api: &Api, body: Value| api.ask("POST", "/api/v1/publish", Some(&body));
    let large = |topic: &str| json!({"topic": topic, "payload": "x".repeat(5000), "qos": 1, "retain": true});
    let refused = publish(&customer, json!({"messages": [large("acme/1"), large("acme/2")]}))?;
    ensure!(customer.get("/api/v1/tenants/acme")?["retained"]["messages"] == 1);
    ensure!(
        refused.status == 422 && refused.body.contains("tenants.stored_bytes_max"),
        "{refused:?}"
    );
    ensure!(publish(&operator, large("acme/2"))?.status == 200);
    let misdirected = publish(
        &customer,
        json!({"topic": "acme/ask", "response_topic": "globex/door"}),
    )?;
    ensure!(misdirected.status == 422, "{misdirected:?}");

    let burst = |count| json!({"messages": vec![json!({"topic": "acme/a"}); count]});
    ensure!(publish(&customer, burst(21))?.status == 413);
    ensure!(publish(&customer, burst(20))?.status == 200);
    let file = json!({"topic": "acme/a", "payload": "x".repeat(900_000)});
    ensure!(publish(&customer, file)?.status == 200);
    ensure!(publish(&customer, burst(1))?.status == 429);
    ensure!(publish(&operator, burst(1000))?.status == 200);
    let usage = customer.get("/api/v1/tenants/acme")?;
    ensure!(
        usage["published"]["messages"] == 24 && usage["refusals"] == 2,
        "{usage}"
    );

    suspend(&operator, "")?;
    ensure!(publish(&customer, large("acme/1"))?.status == 403);
    customer.get("/api/v1/retained").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_sees_neither_the_reason_of_its_suspension_nor_the_clients_before_a_deletion() -> Result<()>
{
    let (broker, operator, customer) = start("")?;
    add_user(&operator, OWN)?;
    let mut meter = connect(&broker, OWN, ConnectOptions::v5("meter")).await?;
    suspend(&operator, "deadbeat")?;
    meter.drain_until_closed().await?;
    ensure!(connect(&broker, OWN, ConnectOptions::v5("meter")).await.is_err());
    for path in ["/api/v1/tenants/acme", "/api/v1/refusals"] {
        ensure!(operator.get(path)?.to_string().contains("deadbeat"), "{path}");
        ensure!(!customer.get(path)?.to_string().contains("deadbeat"), "{path}");
    }
    let paths = ["/api/v1/clients/acme%2Fmeter/story", "/api/v1/refusals"];
    let names_the_user = |path| {
        let answer = operator.get(path).unwrap_or(json!("acme.ida"));
        answer.to_string().contains("acme.ida")
    };
    wait_for(async || paths.into_iter().all(names_the_user), LIMIT).await?;
    let delete = || operator.post("/api/v1/tenants/acme/deletion", &json!({}));
    wait_for(async || delete().is_ok_and(|step| step["is_done"] == true), LIMIT).await?;
    ensure!(!paths.into_iter().any(names_the_user));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_will_that_becomes_due_during_a_suspension_is_dropped() -> Result<()> {
    let (broker, operator, _) = start("")?;
    add_user(&operator, OWN)?;
    let will = Message::new("gone", "x").qos(1).retain();
    let options = ConnectOptions::v5("meter").persistent().delayed_will(will, 3600);
    let meter = connect(&broker, OWN, options).await?;
    meter
        .disconnect_with(ReasonCode::DisconnectWithWillMessage)
        .await?;
    let is_away = |answer: Value| answer["session"]["connected"] == false;
    wait_for(
        async || operator.get("/api/v1/clients/acme%2Fmeter").is_ok_and(is_away),
        LIMIT,
    )
    .await?;
    suspend(&operator, "")?;
    operator.post("/api/v1/sessions/delete", &json!({"client_ids": ["acme/meter"]}))?;
    let series = r#"flotilla_messages_dropped_total{reason="banned"}"#;
    // The leader of the session's shard counts it.
    let dropped = || -> f64 { broker.nodes().flat_map(|node| node.metric(series)).sum() };
    wait_for(async || dropped() == 1.0, LIMIT).await?;
    ensure!(operator.get("/api/v1/tenants/acme")?["retained"]["messages"] == 0);
    Ok(())
}

#[test]
fn a_tenant_changes_no_groups_if_another_tenants_client_can_have_the_user_name() -> Result<()> {
    let broker = Broker::with_config(format!(
        "[tenants]\nfrom = ['claim', 'user']\n\
         [admin]\nwrite_tokens = ['{OPERATOR}', 'tenant={OWN} {CUSTOMER}']\n"
    ))?;
    let [operator, customer] = [OPERATOR, CUSTOMER].map(|token| Api::at(broker.admin_addr()).token(token));
    add_user(&operator, OWN)?;
    let change = |api: &Api, body: Value| api.ask("PUT", "/api/v1/users/acme.ida", Some(&body));
    for body in [
        json!({"groups": ["admins"]}),
        json!({"add_groups": ["admins"]}),
        json!({"claims": {}}),
        json!({"add_claims": {"role": ["admin"]}}),
        json!({"delete_claims": ["role"]}),
    ] {
        ensure!(change(&customer, body)?.status == 403);
    }
    change(&customer, json!({"password": "another horse", "groups": []}))?.good()?;
    change(&operator, json!({"groups": ["admins"]}))?.good()?;
    ensure!(customer.ask("DELETE", "/api/v1/users/acme.ida", None)?.status == 403);
    Ok(())
}

#[test]
fn ctl_manages_users_with_a_tenants_token() -> Result<()> {
    let (broker, operator, customer) = start("")?;
    add_user(&operator, OTHERS[0])?;
    for command in ["add", "passwd"] {
        let line = format!("--token {CUSTOMER} users {command} acme.ida");
        harness::ctl(broker.admin_addr(), &line, PASSWORD)?;
    }
    ensure!(customer.get("/api/v1/users/acme.ida")?["hash"].is_string());
    let foreign = format!("claims add {}.ida pumps 7", OTHERS[0]);
    let as_customer =
        |line: &str| harness::ctl(broker.admin_addr(), &format!("--token {CUSTOMER} {line}"), "");
    ensure!(as_customer(&foreign).is_err());
    harness::ctl(broker.admin_addr(), &format!("--token {OPERATOR} {foreign}"), "")?;
    as_customer("claims add acme.ida pumps 7")?;
    let holders = customer.get("/api/v1/users?claim=pumps%3D7")?;
    ensure!(
        holders["items"].as_array().map(Vec::len) == Some(1) && holders["items"][0]["name"] == "acme.ida"
    );
    Ok(())
}
