//! An OpenID Connect provider that signs in one fixed person without asking.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Result;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use axum::extract::{Query, State};
use axum::response::Redirect;
use axum::routing::{get, post};
use axum::{Json, Router};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use tokio::task::JoinSet;

/// The `aud` of its tokens.
pub(crate) const AUDIENCE: &str = "flotilla-admin";

/// A running provider.
pub(crate) struct Provider {
    pub(crate) issuer: Arc<Issuer>,
    server: JoinSet<()>,
}

/// Its key and its claims.
pub(crate) struct Issuer {
    pub(crate) address: SocketAddr,
    key: EcdsaKeyPair,
    /// The claims of the person who signs in next.
    pub(crate) person: Mutex<Value>,
}

impl Provider {
    pub(crate) async fn start() -> Result<Self> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let issuer = Arc::new(Issuer {
            address: listener.local_addr()?,
            key: EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING)?,
            person: Mutex::default(),
        });
        let routes = Router::new()
            .route("/.well-known/openid-configuration", get(discovery))
            .route("/keys", get(keys))
            .route("/authorize", get(authorize))
            .route("/token", post(token))
            .with_state(Arc::clone(&issuer));
        let server = JoinSet::from_iter([async { drop(axum::serve(listener, routes).await) }]);
        Ok(Self { issuer, server })
    }

    pub(crate) async fn stop(&mut self) {
        self.server.shutdown().await;
    }

    /// The section `[admin]` of a node that trusts it.
    pub(crate) fn config(&self) -> String {
        let url = self.issuer.url();
        format!(
            "[admin]\njwt_keys_url = '{url}/keys'\njwt_issuer = '{url}'\njwt_audience = '{AUDIENCE}'\n\
             jwt_write_groups = ['platform']\njwt_read_groups = ['support']\n\
             jwt_tenant_write_groups = ['customers']\n"
        )
    }
}

impl Issuer {
    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// A token with these claims, which replace the usual ones. It expires after `seconds`.
    pub(crate) fn sign(&self, claims: &Value, seconds: i64) -> String {
        #[allow(
            clippy::disallowed_methods,
            reason = "the node checks tokens by the system clock"
        )]
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64;
        let mut all = json!({"iss": self.url(), "aud": AUDIENCE, "sub": "4711", "exp": now + seconds});
        all.as_object_mut()
            .unwrap()
            .extend(claims.as_object().unwrap().clone());
        let part = |value: Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let signed = format!("{}.{}", part(json!({"alg": "ES256", "kid": "1"})), part(all));
        let signature = self.key.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
        format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

async fn discovery(State(issuer): State<Arc<Issuer>>) -> Json<Value> {
    let url = issuer.url();
    Json(json!({
        "issuer": url,
        "authorization_endpoint": format!("{url}/authorize"),
        "token_endpoint": format!("{url}/token"),
        "jwks_uri": format!("{url}/keys"),
        "id_token_signing_alg_values_supported": ["ES256"],
    }))
}

async fn keys(State(issuer): State<Arc<Issuer>>) -> Json<Value> {
    let (x, y) = issuer.key.public_key().as_ref()[1..].split_at(32);
    let (x, y) = (URL_SAFE_NO_PAD.encode(x), URL_SAFE_NO_PAD.encode(y));
    Json(json!({"keys": [{"kty": "EC", "crv": "P-256", "kid": "1", "alg": "ES256", "x": x, "y": y}]}))
}

async fn authorize(Query(query): Query<HashMap<String, String>>) -> Redirect {
    let state = query["state"].replace('#', "%23").replace('&', "%26");
    Redirect::to(&format!("{}?code=1&state={state}", query["redirect_uri"]))
}

async fn token(State(issuer): State<Arc<Issuer>>) -> Json<Value> {
    let id_token = issuer.sign(&issuer.person.lock().unwrap(), 3600);
    Json(json!({"access_token": "opaque", "token_type": "Bearer", "expires_in": 3600, "id_token": id_token}))
}
