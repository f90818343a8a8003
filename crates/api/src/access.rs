//! The permissions of a caller.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

names!(GrantedBy: ["token", "loopback"]);

/// The permissions of a caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Publish to some topics, and nothing else.
    Publish,
    /// Read only.
    Read,
    /// Read and change.
    Write,
}

/// The caller's role.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Caller {
    /// The role.
    pub role: Role,
    /// Whether a token or the loopback address grants it.
    #[schema(value_type = GrantedBy)]
    pub by: String,
}
