//! The permissions of a caller.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The file in the data directory with the token of a node that has none configured.
pub const LOCAL_TOKEN_FILE: &str = "API_TOKEN";
/// Start of the text of a 401 response that asks for that token. The rest is the file's path.
pub const LOCAL_TOKEN_NEEDED: &str =
    "this cluster has users or rules, and each start writes a new token: the API needs the token in ";

names!(GrantedBy: ["token", "loopback", "jwt"]);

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
    /// Whether a token, the loopback address or a person's JWT grants it.
    #[schema(value_type = GrantedBy)]
    pub by: String,
    /// The person, or the name of the token. `None`: it has none.
    #[schema(required)]
    pub name: Option<String>,
    /// The tenant that the role is bound to. `None`: it is for the whole cluster.
    #[schema(required)]
    pub tenant: Option<String>,
}
