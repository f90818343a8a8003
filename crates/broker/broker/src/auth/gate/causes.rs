//! Explains refused tokens and answers of the authentication service to operators. Clients get only
//! the reason code.

use access::http_auth::ResponseError;
use access::jwt::TokenError;
use cluster::RefusalKind;
use mqtt_codec::ReasonCode;

use super::service::ServiceError;
use crate::auth::Denial;
use crate::cause::Cause;

/// Maximum length of a reason that quotes a part of a token or of a response.
const REASON_CHARS_MAX: usize = 300;

fn cause(reason: &str, advice: &'static str) -> Cause {
    let reason: String = reason.chars().take(REASON_CHARS_MAX).collect();
    Cause::new(RefusalKind::Login, reason, advice)
}

pub(super) fn token(error: TokenError) -> Cause {
    let advice = match error {
        TokenError::Malformed => "send the signed token alone as the password",
        TokenError::Algorithm => "compare the token's `alg` with auth.jwt_algorithms",
        TokenError::NoKey | TokenError::Signature => {
            "check that auth.jwt_keys or auth.jwt_keys_url has the issuer's current key for the token's `kid` and `alg`. \
             A key without `alg` serves only one entry of auth.jwt_algorithms"
        }
        TokenError::Expired => "let the client get a new token before it reconnects, and check the clocks",
        TokenError::NotYet => "check the clocks of issuer and node, or raise auth.jwt_leeway",
        TokenError::Times => "let the issuer set `exp` in seconds since 1970",
        TokenError::User => {
            "set auth.jwt_user_claim to a claim that has the user name as a string or a whole number"
        }
        TokenError::Issuer => "compare the token's `iss` with auth.jwt_issuer, including a final slash",
        TokenError::Audience => "set auth.jwt_audience to the `aud` of the tokens for this broker",
        TokenError::TooLarge => "let the issuer leave out claims",
    };
    cause(&error.to_string(), advice)
}

pub(super) fn acl(problem: &str) -> Cause {
    let advice = "correct the `acl` in the token or in the answer of the authentication service";
    cause(&format!("the client's acl cannot be enforced: {problem}"), advice)
}

pub(super) fn service_refusal(reason: &str) -> Cause {
    let advice = "check the client's credentials, auth.http.url, and the service's answer for this client";
    cause(
        &format!("refused by the answer of the authentication service: {reason}"),
        advice,
    )
}

impl From<ServiceError> for Denial {
    fn from(error: ServiceError) -> Self {
        let refusal = match error {
            ServiceError::Busy => return Self::new(ReasonCode::ServerBusy),
            ServiceError::Response(ResponseError::Throttled) => Self::new(ReasonCode::ServerBusy),
            _ => Self::new(ReasonCode::ServerUnavailable),
        };
        let advice = "check the authentication service and the section [auth.http]";
        Self {
            cause: Some(cause(
                &format!("the authentication service has not decided: {error}"),
                advice,
            )),
            ..refusal
        }
    }
}
