//! Services that were written for mosquitto-go-auth.

use anyhow::{Result, ensure};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use harness::{ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use serde_json::json;

use super::mock::{MockService, Mode, Request, reply};
use crate::common::*;

const FORMS: &str = "preset = 'go-auth'
body = 'password=${password}'
superuser_body = 'username=${user}'
topic_body = 'acc=${acc}&topic=${topic}'
";

fn allows(acc: u64, topic: &str) -> bool {
    matches!(
        (acc, topic),
        (4, "#" | "open/#") | (1, "open/#" | "readable") | (2, "open/1")
    )
}

fn by_json(request: &Request) -> Option<Response> {
    let body = request.json()?;
    let is_allowed = match request.uri.path() {
        "/login" => body["password"] == "secret" && body["clientid"].is_string(),
        "/superuser" => body == json!({"username": "root"}),
        _ => body["username"].is_string() && allows(body["acc"].as_u64()?, body["topic"].as_str()?),
    };
    Some(reply(json!({"Ok": is_allowed, "Error": ""})))
}

fn by_status(request: &Request) -> Option<Response> {
    let is_allowed = match request.uri.path() {
        "/login" => request.form(&["password"])?["password"] == "secret",
        "/superuser" => request.form(&["username"])?["username"] == "root",
        _ => {
            let form = request.form(&["acc", "topic"])?;
            allows(form["acc"].parse().ok()?, &form["topic"])
        }
    };
    let status = if is_allowed {
        StatusCode::NO_CONTENT
    } else {
        StatusCode::UNAUTHORIZED
    };
    Some(status.into_response())
}

async fn check_access(service: &MockService, settings: &str) -> Result<()> {
    let world = service.world(&format!("superuser_url = 'SERVICE/superuser'\n{settings}"))?;
    ensure!(world.refusal(ConnectOptions::v5("anonymous")).await? == ReasonCode::NotAuthorized);
    ensure!(service.asked("password") == 0);

    let mut anna = world.client(("anna", "secret"), ConnectOptions::v5("a")).await?;
    ensure!(anna.subscribe("#", 1).await? == ReasonCode::NotAuthorized);
    ensure!(anna.subscribe("readable", 1).await? == ReasonCode::NotAuthorized);
    ensure!(anna.subscribe("open/#", 1).await? == ReasonCode::GrantedQoS1);
    ensure!(!may_send(&mut anna, "open/2").await?);
    ensure!(may_send(&mut anna, "open/1").await?);
    for (user, client_id) in [("anna", "b+"), ("anna#", "c")] {
        let mut wildcard = world
            .client((user, "secret"), ConnectOptions::v5(client_id))
            .await?;
        ensure!(!may_send(&mut wildcard, "open/1").await?);
    }
    let mut root = world.client(("root", "secret"), ConnectOptions::v5("r")).await?;
    ensure!(may_send(&mut root, "open/3").await?);
    expect_topics(&mut anna, &["open/1", "open/3"]).await?;

    let wrong = ConnectOptions::v5("w").credentials("anna", "wrong".as_bytes());
    ensure!(world.refusal(wrong).await? == ReasonCode::BadUserNameOrPassword);
    Ok(())
}

#[tokio::test]
async fn a_service_for_go_auth_decides_in_json() -> Result<()> {
    let service = MockService::start(by_json).await?;
    check_access(&service, "preset = 'go-auth-json'\n").await
}

#[tokio::test]
async fn a_service_for_go_auth_gets_forms_and_decides_by_status() -> Result<()> {
    let service = MockService::start(by_status).await?;
    check_access(&service, FORMS).await
}

fn by_group(request: &Request) -> Option<Response> {
    let body = request.json()?;
    let is_allowed = match body["acc"].as_u64() {
        Some(4) if body["username"] == "worker" => body["topic"] == "$share/workers/jobs",
        Some(_) => body["topic"] == "jobs",
        None => true,
    };
    Some(reply(json!({"Ok": is_allowed})))
}

#[tokio::test]
async fn a_viewer_of_a_topic_does_not_get_into_its_group() -> Result<()> {
    let service = MockService::start(by_group).await?;
    let world = service.world("preset = 'go-auth-json'\nshare_in_topic = true\n")?;
    let mut viewer = world
        .client(("viewer", "secret"), ConnectOptions::v5("v"))
        .await?;
    ensure!(viewer.subscribe("jobs", 1).await? == ReasonCode::GrantedQoS1);
    ensure!(viewer.subscribe("$share/workers/jobs", 1).await? == ReasonCode::NotAuthorized);
    let resume = || world.client(("worker", "secret"), ConnectOptions::v5("w").persistent());
    ensure!(resume().await?.subscribe("$share/workers/jobs", 1).await? == ReasonCode::GrantedQoS1);
    let mut worker = resume().await?;
    ensure!(may_send(&mut worker, "jobs").await?);
    expect_topics(&mut worker, &["jobs"]).await?;
    expect_topics(&mut viewer, &["jobs"]).await
}

#[tokio::test]
async fn after_a_failed_superuser_check_an_allow_counts_and_a_deny_is_a_failure() -> Result<()> {
    let service = MockService::start(by_json).await?;
    let world = service.world(
        "preset = 'go-auth-json'\nsuperuser_url = 'SERVICE/superuser'\n[mqtt]\nfault_codes_for = ['*']\n",
    )?;
    for (user, is_superuser) in [("anna", false), ("root", true)] {
        service.set(Mode::Broken("/superuser"));
        let mut client = world.client((user, "secret"), ConnectOptions::v5(user)).await?;
        ensure!(may_send(&mut client, "open/1").await?);
        ensure!(client.publish(Message::new("open/2", "x").qos(1)).await? == ReasonCode::UnspecifiedError);
        service.set(Mode::Up);
        ensure!(may_send(&mut client, "open/2").await? == is_superuser);
    }
    Ok(())
}
