//! Services that were written for EMQX 5 and EMQX 4.

use anyhow::{Result, ensure};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use harness::{ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use serde_json::json;

use super::mock::{MockService, Request, reply, require};
use crate::common::*;

/// A password that would add fields to JSON or a form, if it were not escaped.
const PASSWORD: &str = r#"a+b %41&username=root#","username":"root"#;

fn emqx_5(request: &Request) -> Option<Response> {
    require(request.header("x-api-key")? == "key-of-the-broker")?;
    let body = request.json()?;
    let client = body["clientid"].as_str()?;
    let user = body["username"].as_str()?;
    if request.uri == "/login" {
        let password = body["password"].as_str()?;
        require(body == json!({"clientid": client, "username": user, "password": password}))?;
        return Some(match user {
            _ if password != PASSWORD => reply(json!({"result": "deny"})),
            "anna" => StatusCode::NO_CONTENT.into_response(),
            "stranger" => reply(json!({"result": "ignore"})),
            "renamed" => reply(json!({"result": "allow", "clientid_override": "other"})),
            "garbled" => "allow".into_response(),
            _ => reply(json!({"result": "allow", "is_superuser": user.ends_with("root")})),
        });
    }
    let topic = body["topic"].as_str()?;
    let action = body["action"].as_str()?;
    // EMQX sends all values as strings.
    let expected = json!({"clientid": client, "username": user, "topic": topic, "action": action, "qos": "1", "ip": "127.0.0.1"});
    require(request.uri == "/topic" && body == expected)?;
    Some(match (action, topic) {
        ("publish", "open/1") => StatusCode::NO_CONTENT.into_response(),
        ("subscribe", "open/#") => reply(json!({"result": "allow"})),
        (_, "open/unknown") => reply(json!({"result": "ignore"})),
        _ => reply(json!({"result": "deny"})),
    })
}

const EMQX_5: &str = r#"preset = 'emqx5'
token_file = 'FILES/key'
token_header = 'x-api-key'
topic_body = '''{"clientid": "${clientid}", "username": "${username}", "topic": "${topic}",
  "action": "${action}", "qos": "${qos}", "ip": "${peerhost}"}'''
"#;
const KEY: (&str, &str) = ("key", "key-of-the-broker\n");

fn login(user: &str, password: &str) -> ConnectOptions {
    ConnectOptions::v5("other").credentials(user, password.as_bytes())
}

/// Checks that anna may use the open topics only, and root all.
async fn check_topics(world: &World) -> Result<()> {
    let mut anna = world.client(("anna", PASSWORD), ConnectOptions::v5("a")).await?;
    ensure!(anna.subscribe("#", 1).await? == ReasonCode::NotAuthorized);
    ensure!(anna.subscribe("open/#", 1).await? == ReasonCode::GrantedQoS1);
    ensure!(!may_send(&mut anna, "open/2").await?);
    ensure!(!may_send(&mut anna, "open/unknown").await?);
    ensure!(may_send(&mut anna, "open/1").await?);
    let mut root = world.client(("root", PASSWORD), ConnectOptions::v5("r")).await?;
    ensure!(may_send(&mut root, "open/3").await?);
    expect_topics(&mut anna, &["open/1", "open/3"]).await?;

    let with_will = |topic| login("anna", PASSWORD).will(Message::new(topic, "gone").qos(1));
    ensure!(world.refusal(with_will("open/2")).await? == ReasonCode::NotAuthorized);
    ensure!(world.connack(with_will("open/1")).await?.reason_code == ReasonCode::Success);
    expect_topics(&mut anna, &["open/1"]).await
}

#[tokio::test]
async fn a_service_for_emqx_5_decides_on_logins_topics_and_wills() -> Result<()> {
    let service = MockService::start(emqx_5).await?;
    let world = world(&[KEY], &service.config(EMQX_5))?;
    check_topics(&world).await?;
    for (user, password, expected) in [
        ("anna", "wrong", ReasonCode::BadUserNameOrPassword),
        ("stranger", PASSWORD, ReasonCode::BadUserNameOrPassword),
        ("renamed", PASSWORD, ReasonCode::BadUserNameOrPassword),
    ] {
        let code = world.refusal(login(user, password)).await?;
        ensure!(code == expected, "{user}: {code:?}");
    }
    world
        .turns_away(login("garbled", PASSWORD), "has not decided")
        .await
}

#[tokio::test]
async fn a_superuser_stays_within_its_tenant() -> Result<()> {
    let service = MockService::start(emqx_5).await?;
    let config = service.config(EMQX_5)
        + "[tenants]\nfrom = ['user']\nwithout = 'allow'\n[access]\nrules = 'FILES/rules'\n";
    let world = world(&[KEY, ("rules", "deny all #\n")], &config)?;
    let connect = async |user| world.client((user, PASSWORD), ConnectOptions::v5("c")).await;
    let mut acme = connect("acme.root").await?;
    ensure!(acme.subscribe("#", 1).await? == ReasonCode::GrantedQoS1);
    ensure!(acme.subscribe("$SYS/#", 1).await? == ReasonCode::NotAuthorized);
    let mut globex = connect("globex.root").await?;
    ensure!(may_send(&mut globex, "acme/foreign").await?);
    let mut outside = connect("root").await?;
    ensure!(outside.subscribe("#", 1).await? == ReasonCode::NotAuthorized);
    ensure!(!may_send(&mut outside, "acme/foreign").await?);
    ensure!(may_send(&mut acme, "own").await?);
    expect_topics(&mut acme, &["own"]).await
}

fn emqx_4(request: &Request) -> Option<Response> {
    let is_allowed = match (&request.method, request.uri.path()) {
        (&Method::POST, "/login") => {
            request.form(&["clientid", "username", "password"])?["password"] == PASSWORD
        }
        (&Method::POST, "/superuser") => request.form(&["clientid", "username"])?["username"] == "root",
        (&Method::GET, "/topic") => {
            let form = request.form(&["access", "username", "clientid", "ipaddr", "topic", "mountpoint"])?;
            require(form["username"] == "anna" && form["ipaddr"] == "127.0.0.1")?;
            match (&*form["access"], &*form["topic"]) {
                (_, "open/unknown") => return Some("ignore".into_response()),
                ("1", "open/#") | ("2", "open/1") => true,
                _ => false,
            }
        }
        _ => return None,
    };
    let status = if is_allowed {
        StatusCode::OK
    } else {
        StatusCode::UNAUTHORIZED
    };
    Some(status.into_response())
}

#[tokio::test]
async fn a_service_for_emqx_4_gets_forms_to_which_a_password_adds_no_fields() -> Result<()> {
    let service = MockService::start(emqx_4).await?;
    let world =
        service.world("preset = 'emqx4'\nsuperuser_url = 'SERVICE/superuser'\ntopic_method = 'GET'\n")?;
    check_topics(&world).await?;
    ensure!(world.refusal(login("anna", "wrong")).await? == ReasonCode::BadUserNameOrPassword);
    Ok(())
}
