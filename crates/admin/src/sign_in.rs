//! People sign in with a JWT of their identity provider. Its groups select the role, and its tenant
//! binds the role.

use access::jwt::{TokenError, ValidToken};
use api::Role;
use broker::auth::gate::TokenVerifier;
use broker::config::{Admin, Problem};
use mqtt_topic::TopicSpace;

use crate::access::Granted;
use crate::error::AdminError;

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
    let is_in = |groups: &[String]| groups.iter().any(|group| token.groups.contains(group));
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
        return Err(AdminError::Forbidden(format!(
            "{person:?} has no role: the claim {:?} has no group that admin.jwt_*_groups list",
            settings.jwt_groups_claim
        )));
    };
    let mut granted = Granted::new(role, "jwt");
    granted.person = Some(person);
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
