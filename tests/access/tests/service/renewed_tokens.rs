//! Sessions that are bound to a user whose name is a token.

use anyhow::{Result, ensure};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use harness::ConnectOptions;
use mqtt_codec::ReasonCode;
use serde_json::json;

use super::mock::{MockService, Request, reply};
use crate::common::*;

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
    let auth =
        "[auth]\nclient_ids = 'first-user'\npassword_file = 'FILES/users'\norder = ['password', 'http']\n";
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
