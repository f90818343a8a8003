//! The API's view of the users, groups, rules and bans that are stored in the cluster, and the
//! trait through which it reaches them.

mod routes;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{AdminError, Answer};

pub(crate) use routes::routes;

/// A list that can be imported and exported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum List {
    /// Users with their hashes and groups.
    Users,
    /// Access rules.
    Rules,
    /// Bans.
    Bans,
}

impl List {
    /// The name in paths.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Users => "users",
            Self::Rules => "rules",
            Self::Bans => "bans",
        }
    }
}

/// Format of an export.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// Comma-separated values below a line of column names.
    Csv,
    /// An array of objects.
    #[default]
    Json,
}

/// Selects a page of users, groups or bans.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ListQuery {
    /// Text in the name, or in the value or reason of a ban.
    pub filter: String,
    /// Only the users in this group. Empty: all users.
    pub group: String,
    /// Whether users come with their password hashes.
    pub hashes: bool,
    /// `next` of the previous page.
    pub after: String,
    /// Maximum number of items.
    pub limit: Option<usize>,
}

/// A page of users, groups or bans.
#[derive(Debug, Serialize)]
pub struct ListPage<T> {
    /// Sorted items.
    pub items: Vec<T>,
    /// Value of `after` for the next page. `None` on the last page.
    pub next: Option<String>,
    /// Size of the whole list, whatever the query selects.
    pub total: usize,
}

/// A page of users.
#[derive(Serialize)]
pub struct UserPage {
    /// Whether a user has ever had a password, so that clients have to log in.
    pub enabled: bool,
    /// The users.
    #[serde(flatten)]
    pub page: ListPage<UserView>,
}

/// A user.
#[derive(Serialize)]
pub struct UserView {
    /// User name.
    pub name: String,
    /// Sorted groups.
    pub groups: Vec<String>,
    /// Algorithm of the password hash. `None`: the user has no password.
    pub hash: Option<&'static str>,
    /// Whether the user can log in with SCRAM-SHA-256.
    pub scram: bool,
    /// The hashes, separated by a blank. Only on request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_hash: Option<String>,
}

/// A new user, or the parts of a user to change.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UserRequest {
    /// User name.
    pub name: String,
    /// Password in plain text.
    pub password: Option<String>,
    /// Hashes in place of `password`.
    pub password_hash: Option<String>,
    /// Whether `password` is also stored for SCRAM-SHA-256. `None`: as before.
    pub scram: Option<bool>,
    /// Replaces all groups.
    pub groups: Option<Vec<String>>,
    /// Groups to join.
    pub add_groups: Vec<String>,
    /// Groups to leave.
    pub remove_groups: Vec<String>,
}

/// A group.
#[derive(Debug, Serialize)]
pub struct GroupView {
    /// Name.
    pub name: String,
    /// Number of users in it.
    pub members: usize,
}

/// The cluster's rules.
#[derive(Debug, Serialize, Deserialize)]
pub struct RulesView {
    /// Whether the cluster has a list of rules. An empty list allows nothing.
    pub enabled: bool,
    /// Number of changes.
    pub revision: u64,
    /// Lines as in a rules file.
    pub items: Vec<String>,
    /// This node's rules file, which is checked after these rules.
    pub file: Option<String>,
}

/// A ban in force.
#[derive(Debug, Serialize)]
pub struct BanView {
    /// `client`, `user` or `address`.
    pub kind: &'static str,
    /// Client id, user name, address or CIDR block.
    pub value: String,
    /// The operator's reason. Clients do not get it.
    pub reason: String,
    /// Start in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// End in milliseconds since the Unix epoch. `None`: never.
    pub until_ms: Option<u64>,
    /// Seconds until the end.
    pub expires_in_s: Option<u64>,
}

/// A ban to add or to lift.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BanRequest {
    /// `client`, `user` or `address`.
    pub kind: String,
    /// Client id, user name, address or CIDR block.
    pub value: String,
    /// The operator's reason.
    #[serde(default)]
    pub reason: String,
    /// Duration in seconds. `None`: until it is lifted.
    pub duration_s: Option<u64>,
}

/// Operations on the stored lists. Changes return when they are in force on all nodes.
pub trait AccessLists: Send + Sync {
    /// Lists users.
    fn users(&self, query: &ListQuery) -> UserPage;

    /// One user, without its hashes.
    fn user(&self, name: &str) -> Result<UserView, AdminError>;

    /// Changes a user that `exists`, or adds one that does not.
    fn set_user(&self, request: UserRequest, exists: bool) -> Answer<'_, ()>;

    /// Removes a user.
    fn remove_user(&self, name: String) -> Answer<'_, ()>;

    /// Lists groups.
    fn groups(&self, query: &ListQuery) -> ListPage<GroupView>;

    /// The rules.
    fn rules(&self) -> RulesView;

    /// Replaces the rules if they still have this revision. Without lines, switches them off.
    fn set_rules(&self, lines: Option<Vec<String>>, revision: Option<u64>) -> Answer<'_, ()>;

    /// Lists bans.
    fn bans(&self, query: &ListQuery) -> ListPage<BanView>;

    /// Adds a ban, or replaces the one with the same target.
    fn ban(&self, request: BanRequest) -> Answer<'_, ()>;

    /// Lifts a ban.
    fn lift_ban(&self, request: BanRequest) -> Answer<'_, ()>;

    /// Checks a file, then stores its entries. Returns their number.
    fn import(&self, list: List, file: Bytes, fast_hash: bool) -> Answer<'_, usize>;

    /// The pieces of an exported file.
    fn export(&self, list: List, format: Format)
    -> Box<dyn Iterator<Item = std::io::Result<Vec<u8>>> + Send>;
}
