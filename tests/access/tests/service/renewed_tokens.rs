//! Tokens that the login service checks, and their renewal: in the user name, or by AUTH.

use anyhow::{Result, ensure};
use axum::http::StatusCode;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use serde_json::json;

use super::mock::{MockService, Mode, Request, reply};
use crate::common::*;
use crate::token_renewal::{METHOD, renew, with_token};

fn token(issuer: &str, subject: &str, issued: u32) -> String {
    let claims = json!({"iss": issuer, "sub": subject, "iat": issued});
    format!(
        "eyJhbGciOiJIUzI1NiJ9.{}.c2ln",
        URL_SAFE_NO_PAD.encode(claims.to_string())
    )
}

fn allow_all(request: &Request) -> Option<Response> {
    request.json().map(|_| reply(json!({"result": "allow"})))
}

#[tokio::test]
async fn only_a_vouched_token_of_the_same_subject_resumes_a_session() -> Result<()> {
    let service = MockService::start(allow_all).await?;
    let unvouched = token("a", "meter", 9);
    let users = MADE_BY_MOSQUITTO.replace("anna", &unvouched);
    let auth = "[auth]\npassword_file = 'FILES/users'\norder = ['password', 'http']\n";
    let world = world_alone(&[("users", &users)], &format!("{auth}{}", service.config("")))?;
    let options = || ConnectOptions::v5("meter").persistent();
    let _first = world.client((&token("a", "meter", 1), "x"), options()).await?;
    let second = world.client((&token("a", "meter", 2), "x"), options()).await?;
    ensure!(second.connack().session_present);
    second.disconnect().await?;
    world.wait_offline("meter").await?;
    let prefixed = format!("other:{}", token("a", "meter", 3));
    for other in [token("a", "pump", 3), token("b", "meter", 3), prefixed, unvouched] {
        let login = options().credentials(other.as_str(), ANNA.1.as_bytes());
        ensure!(world.refusal(login).await? == ReasonCode::ClientIdentifierNotValid);
    }
    let third = world.client((&token("a", "meter", 3), "x"), options()).await?;
    ensure!(third.connack().session_present);
    Ok(())
}

#[tokio::test]
async fn a_renewed_token_in_the_user_name_drops_a_waiting_will() -> Result<()> {
    let service = MockService::start(allow_all).await?;
    let world = service.world("[mqtt]\nwill_grace = '1h'\nwill_grace_topics = ['#']\n")?;
    let mut watcher = world.client(ANNA, ConnectOptions::v5("watcher")).await?;
    watcher.subscribe("status/#", 1).await?;
    for (subject, issued) in [("meter", 1), ("meter", 2), ("pump", 3)] {
        let will = Message::new(&format!("status/{issued}"), "gone");
        let user = token("a", subject, issued);
        drop(
            world
                .client((&user, "x"), ConnectOptions::v311("meter").will(will))
                .await?,
        );
        world.wait_offline("meter").await?;
    }
    expect_topics(&mut watcher, &["status/2"]).await
}

async fn logged_in(world: &World) -> Result<Client> {
    let mut options = with_token("meter", METHOD, "first-token");
    options.connect.username = Some("root".into());
    Client::connect(world.broker.mqtt_addr(), options).await
}

#[tokio::test]
async fn a_renewal_outlasts_a_failure_of_the_service() -> Result<()> {
    let service = MockService::start(allow_all).await?;
    let world = service.world("")?;
    let mut client = logged_in(&world).await?;
    service.set(Mode::Failing(StatusCode::SERVICE_UNAVAILABLE));
    let recovery = async {
        let failures = "flotilla_logins_total{result=\"unavailable\"}";
        harness::wait_for(
            async || world.counter(failures).is_ok_and(|count| count > 0),
            harness::LIMIT,
        )
        .await?;
        service.set(Mode::Up);
        Ok(())
    };
    tokio::try_join!(renew(&mut client, "second-token".to_owned()), recovery)?;
    Ok(())
}

#[tokio::test]
async fn a_renewal_gives_no_superuser_the_topics_of_all_tenants() -> Result<()> {
    let service =
        MockService::start(|_| Some(reply(json!({"result": "allow", "is_superuser": true})))).await?;
    let config = service.config("preset = 'emqx5'\n")
        + "[tenants]\nfrom = ['user']\nwithout = 'allow'\n[access]\nrules = 'FILES/rules'\n";
    let world = world(&[("rules", "deny all #\n")], &config)?;
    let mut client = logged_in(&world).await?;
    renew(&mut client, "second-token".to_owned()).await?;
    ensure!(client.subscribe("#", 1).await? == ReasonCode::NotAuthorized);
    Ok(())
}
