//! The cache of the login service.

use axum::response::NoContent;

use crate::error::AdminError;
use crate::http::Done;
use crate::node::{MemberNames, ThisNode};

pub(crate) async fn clear_auth_cache(this: ThisNode) -> Done {
    let operator = this.operator()?;
    let silent = operator.cluster().ops().forget_answers().await;
    if silent.is_empty() {
        return Ok(NoContent);
    }
    let names = MemberNames::of(&operator);
    let silent: Vec<String> = silent.into_iter().map(|node| names.get(node)).collect();
    Err(AdminError::Unavailable(format!(
        "cleared, except on {}, which did not respond: try again",
        silent.join(", ")
    )))
}
