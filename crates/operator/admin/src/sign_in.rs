//! People sign in with a JWT of their identity provider. Its groups select the role, and its tenant
//! binds the role.

use access::jwt::{TokenError, ValidToken};
use api::Role;
use axum::http::HeaderMap;
use broker::auth::gate::TokenVerifier;
use broker::auth::revoked_tokens::{issued_ms, jwt_ban};
use broker::config::{Admin, Problem};
use cluster::{Clock, SystemClock};
use mqtt_topic::TopicSpace;

use crate::access::{Granted, bearer};
use crate::error::AdminError;

/// The header in which oauth2-proxy passes an access token on.
const FORWARDED_TOKEN: &str = "x-forwarded-access-token";

/// The identity provider of `admin.jwt_*`.
pub struct SignIn {
    verifier: TokenVerifier,
    settings: Admin,
}

impl SignIn {
    /// Reads the key files, and therefore blocks. `None`: no identity provider is configured.
    ///
    /// # Errors
    /// A file cannot be used.
    pub fn open(settings: &Admin) -> Result<Option<Self>, Problem> {
        Ok(TokenVerifier::open(settings)?.map(|verifier| Self {
            verifier,
            settings: settings.clone(),
        }))
    }

    pub(crate) fn start(&self, predecessor: Option<&Self>) {
        self.verifier.start(predecessor.map(|old| &old.verifier));
    }

    /// The JWT of a request. A proxy's own header goes first, since the proxy may pass on the token
    /// with which the caller has signed in to it.
    pub(crate) fn token_in<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        let value_of = |name: &str| headers.get(name)?.to_str().ok();
        let named = self.settings.jwt_header.as_deref().and_then(value_of);
        let named = named.map(|value| value.strip_prefix("Bearer ").unwrap_or(value));
        named.or(bearer(headers)).or(value_of(FORWARDED_TOKEN))
    }

    pub(crate) async fn grant(&self, token: &str) -> Result<Granted, AdminError> {
        let verified = self.verifier.verify(token).await.ok_or_else(|| {
            AdminError::unavailable(
                "the keys of admin.jwt_keys_url could not be fetched: see this node's log",
            )
        })?;
        let refused = |error| AdminError::Unauthorized(format!("{error}: {}", advice(error)));
        grant(&self.settings, verified.map_err(refused)?)
    }
}

fn grant(settings: &Admin, token: ValidToken) -> Result<Granted, AdminError> {
    let person = token.user;
    let claim = &settings.jwt_tenant_claim;
    let tenant = match token.claims.get(claim).map(Vec::as_slice) {
        None => None,
        Some([name]) if TopicSpace::new(name).is_ok() => TopicSpace::new(name).ok(),
        Some(_) => {
            let reason = format!("the claim {claim:?} of {person:?} is not the name of one tenant");
            return Err(AdminError::Forbidden(reason));
        }
    };
    // `token.groups` has the words of a text, which would make "platform interns" part of
    // "platform".
    let own_groups = token
        .claims
        .get(&settings.jwt_groups_claim)
        .map_or(&[][..], Vec::as_slice);
    let is_in = |groups: &[String]| groups.iter().any(|group| own_groups.contains(group));
    let has_tenant = tenant.is_some();
    let role = if is_in(&settings.jwt_write_groups) || has_tenant && is_in(&settings.jwt_tenant_write_groups)
    {
        Role::Write
    } else if is_in(&settings.jwt_read_groups) || has_tenant && is_in(&settings.jwt_tenant_read_groups) {
        Role::Read
    } else if is_in(&settings.jwt_tenant_write_groups) || is_in(&settings.jwt_tenant_read_groups) {
        return Err(AdminError::Forbidden(format!(
            "{person:?} has a role only within a tenant, but the token lacks the claim {claim:?}"
        )));
    } else {
        let correction = if token.groups == own_groups {
            ""
        } else {
            ", and its text is one group, also with spaces: list that whole text, or let the \
             identity provider send a list"
        };
        return Err(AdminError::Forbidden(format!(
            "{person:?} has no role: the claim {:?} has no group that admin.jwt_*_groups list{correction}",
            settings.jwt_groups_claim
        )));
    };
    let mut granted = Granted::new(role, "jwt");
    granted.person = Some(person);
    granted.revocable = tenant.as_ref().map(|space| {
        (
            jwt_ban(space.name()),
            issued_ms(&token.claims, SystemClock::default().wall_ms()),
        )
    });
    granted.tenant = tenant;
    Ok(granted)
}

fn advice(error: TokenError) -> &'static str {
    match error {
        TokenError::Malformed | TokenError::Times => {
            "pass on a signed JWT with an expiry, such as the ID token"
        }
        TokenError::Algorithm => "compare its `alg` with admin.jwt_algorithms",
        TokenError::NoKey | TokenError::Signature => "check admin.jwt_keys_url or admin.jwt_keys",
        TokenError::Expired => "sign in again",
        TokenError::NotYet => "check the clocks of the identity provider and this node",
        TokenError::User => {
            "let the identity provider add the claim of admin.jwt_user_claim, or name another"
        }
        TokenError::Issuer => "compare its `iss` with admin.jwt_issuer, including a final slash",
        TokenError::Audience => "compare its `aud` with admin.jwt_audience",
        TokenError::TooLarge => "let the identity provider leave out claims",
    }
}
