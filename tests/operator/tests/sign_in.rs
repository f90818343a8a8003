//! People use the API with the JWTs of their identity provider.

use anyhow::{Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, LIMIT, wait_for};
use serde_json::{Value, json};

use crate::support::Api;
use crate::support::provider::Provider;

/// The time for which a node still accepts an expired token.
const LEEWAY_S: i64 = 30;

async fn start() -> Result<(Provider, Broker)> {
    start_with(|_| String::new()).await
}

/// `more` continues the section `[admin]`.
async fn start_with(more: fn(&Provider) -> String) -> Result<(Provider, Broker)> {
    let provider = Provider::start().await?;
    let config = format!(
        "[tenants]\nfrom = ['claim']\n{}{}",
        provider.config(),
        more(&provider)
    );
    let options = BrokerOptions {
        config: Some(config),
        ..BrokerOptions::alone()
    };
    let broker = tokio::task::spawn_blocking(|| Broker::start(options)).await??;
    Ok((provider, broker))
}

fn member_of(group: &str, more: Value) -> Value {
    let mut claims = json!({"email": "ida@example.org", "groups": ["everybody", group]});
    claims
        .as_object_mut()
        .unwrap()
        .extend(more.as_object().unwrap().clone());
    claims
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_select_the_role_and_the_tenant() -> Result<()> {
    let (provider, broker) = start().await?;
    let api = Api::at(broker.admin_addr());
    ensure!(
        api.ask("GET", "/api/v1/access", None)?.status == 401,
        "local access has ended"
    );
    for (group, more, expected) in [
        ("platform", json!({}), Ok(json!(["write", null]))),
        ("support", json!({}), Ok(json!(["read", null]))),
        ("support", json!({"tenant": "acme"}), Ok(json!(["read", "acme"]))),
        (
            "customers",
            json!({"tenant": "acme"}),
            Ok(json!(["write", "acme"])),
        ),
        ("customers", json!({}), Err((403, "lacks the claim"))),
        ("platform", json!({"tenant": ""}), Err((403, "one tenant"))),
        (
            "platform",
            json!({"tenant": ["a", "b"]}),
            Err((403, "one tenant")),
        ),
        (
            "platform",
            json!({"tenant": {"name": "a"}}),
            Err((403, "one tenant")),
        ),
        ("", json!({"groups": "platform"}), Ok(json!(["write", null]))),
        (
            "",
            json!({"groups": "platform interns"}),
            Err((403, "its text is one group")),
        ),
        ("visitors", json!({}), Err((403, "has no role"))),
        (
            "platform",
            json!({"aud": "devices"}),
            Err((401, "admin.jwt_audience")),
        ),
        (
            "platform",
            json!({"iss": "another"}),
            Err((401, "admin.jwt_issuer")),
        ),
        ("platform", json!({"exp": 1}), Err((401, "sign in again"))),
        (
            "platform",
            json!({"email": null}),
            Err((401, "admin.jwt_user_claim")),
        ),
    ] {
        let claims = member_of(group, more);
        let person = api.clone().token(&provider.issuer.sign(&claims, 600));
        let answer = person.ask("GET", "/api/v1/access", None)?;
        match expected {
            Ok(expected) => {
                let caller = answer.good()?;
                ensure!(
                    json!([caller["role"], caller["tenant"]]) == expected,
                    "{claims}: {caller}"
                );
            }
            Err((status, text)) => ensure!(
                answer.status == status && answer.body.contains(text),
                "{claims}: {answer:?}"
            ),
        }
    }
    let forged = member_of("platform", json!({"iss": provider.issuer.url()}));
    let forged = Provider::start().await?.issuer.sign(&forged, 600);
    ensure!(api.token(&forged).ask("GET", "/api/v1/access", None)?.status == 401);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_names_the_person_and_other_sites_cannot_act_for_her() -> Result<()> {
    let (mut provider, broker) = start().await?;
    let token = provider.issuer.sign(&member_of("platform", json!({})), 600);
    let api = Api::at(broker.admin_addr()).with(&format!("X-Forwarded-Access-Token: {token}"));
    let ban = json!({"kind": "client", "value": "acme/meter"});
    for header in ["Sec-Fetch-Site: cross-site", "Origin: http://elsewhere.example"] {
        let answer = api.clone().with(header).ask("POST", "/api/v1/bans", Some(&ban))?;
        ensure!(answer.status == 403, "{header}: {answer:?}");
    }
    api.post("/api/v1/bans", &ban)?;
    for event in ["ban added", "operator change"] {
        broker.wait_audited(event, &["ida@example.org"]).await?;
    }
    ensure!(!broker.log().contains(&token));

    // A reload keeps the keys while the provider is down.
    provider.stop().await;
    api.post("/api/v1/config/reload", &json!({}))?;
    api.get("/api/v1/overview").map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_ends_when_its_token_expires() -> Result<()> {
    let (provider, broker) = start().await?;
    let token = provider
        .issuer
        .sign(&member_of("support", json!({})), 5 - LEEWAY_S);
    let events = Api::at(broker.admin_addr())
        .token(&token)
        .follow("/api/v1/watch?filter=%23")?;
    let reader = std::thread::spawn(|| events.count());
    wait_for(async || reader.is_finished(), LIMIT).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_named_header_goes_first_and_scopes_are_words() -> Result<()> {
    let more =
        |_: &Provider| "jwt_header = 'Cf-Access-Jwt-Assertion'\njwt_groups_claim = 'scope'\n".to_owned();
    let (provider, broker) = start_with(more).await?;
    let token = provider
        .issuer
        .sign(&member_of("", json!({"scope": "openid support"})), 600);
    let api = Api::at(broker.admin_addr()).token("for.the.proxy");
    let api = api.with(&format!("cf-access-jwt-assertion: {token}"));
    ensure!(api.get("/api/v1/access")?["role"] == "read");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_revokes_the_earlier_jwts_of_people_and_devices() -> Result<()> {
    let for_devices = |provider: &Provider| {
        let url = provider.issuer.url();
        format!("[auth]\njwt_keys_url = '{url}/keys'\njwt_algorithms = ['ES256']\njwt_audience = 'devices'\n")
    };
    let (provider, broker) = start_with(for_devices).await?;
    let as_person = |claims: &Value| Api::at(broker.admin_addr()).token(&provider.issuer.sign(claims, 600));
    let operator = as_person(&member_of("platform", json!({})));
    let preview = operator.get("/api/v1/tenants/acme/deletion")?;
    ensure!(
        preview["leaves"].to_string().contains("identity provider"),
        "{preview}"
    );
    let accepted = async |tenant: &str, issued_s: Option<u64>| {
        let mut claims = member_of("customers", json!({"tenant": tenant, "iat": issued_s}));
        let person = as_person(&claims).ask("GET", "/api/v1/access", None)?;
        claims["aud"] = "devices".into();
        let token = provider.issuer.sign(&claims, 600);
        let options = ConnectOptions::v5("meter").credentials("meter", token.as_bytes());
        let device = Client::probe(broker.mqtt_addr(), options).await?;
        Ok::<_, anyhow::Error>([person.status == 200, !device.is_error()])
    };
    ensure!(accepted("acme", None).await? == [true; 2]);
    let delete = || operator.post("/api/v1/tenants/acme/deletion", &json!({}));
    wait_for(async || delete().is_ok_and(|step| step["is_done"] == true), LIMIT).await?;
    // The last step of a deletion also revokes the JWTs that were issued after its first one.
    let revoked_ms = || {
        let bans = operator.get("/api/v1/bans?filter=acme/jwt").ok()?;
        bans["items"][0]["since_ms"].as_u64()
    };
    let first_ms = revoked_ms().unwrap_or(u64::MAX);
    let is_renewed =
        async || delete().is_ok() && revoked_ms().is_some_and(|ms| ms.saturating_sub(first_ms) > 100);
    wait_for(is_renewed, LIMIT).await?;
    operator
        .ask("DELETE", "/api/v1/tenants/acme/suspension", None)?
        .good()?;
    let bans = operator.get("/api/v1/bans?filter=acme/jwt")?;
    let deleted_s = bans["items"][0]["since_ms"].as_u64().unwrap_or_default() / 1000;
    ensure!(accepted("acme", Some(deleted_s)).await? == [false; 2]);
    ensure!(accepted("acme", None).await? == [false; 2]);
    ensure!(accepted("acme", Some(deleted_s * 1000)).await? == [false; 2]);
    ensure!(accepted("acme", Some(deleted_s + 1)).await? == [true; 2]);
    // The ban of an earlier deletion, as a backup has it.
    let earlier = json!([{"kind": "token", "value": "acme/jwt", "since": deleted_s - 60}]);
    operator.post("/api/v1/import/bans?replace=true", &earlier)?;
    ensure!(accepted("acme", Some(deleted_s)).await? == [false; 2]);
    ensure!(accepted("globex", None).await? == [true; 2]);
    Ok(())
}
