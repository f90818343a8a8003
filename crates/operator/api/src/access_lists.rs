//! The users, groups, rules and bans that are stored in the cluster.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::ListPage;

names!(BanKind: ["client", "user", "address", "tenant", "token", "fingerprint"]);

cluster_proto::words! {
    /// A list that can be imported and exported.
    #[derive(Serialize, Deserialize, ToSchema)]
    #[serde(rename_all = "lowercase")]
    pub enum List {
        /// Users with their hashes, groups and claims.
        Users = "users",
        /// Access rules.
        Rules = "rules",
        /// Bans.
        Bans = "bans",
    }
}

/// Format of an export.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// Comma-separated values below a line of column names.
    Csv,
    /// An array of objects.
    #[default]
    Json,
}

/// Selects a page of users, groups or bans.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct ListQuery {
    /// Text in the name, or in the value or reason of a ban.
    pub filter: String,
    /// The group whose users are listed. Empty: all users. Lists of groups and bans ignore it.
    pub group: String,
    /// `NAME=VALUE`: only the users whose stored claim has this value. Lists of groups and bans
    /// ignore it.
    pub claim: String,
    /// Whether users come with their password hashes. Lists of groups and bans ignore it.
    pub hashes: bool,
    /// `next` of the previous page.
    pub after: String,
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    pub limit: Option<usize>,
}

/// A page of users.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct UserPage {
    /// Whether a user has ever had a password, so that clients have to log in.
    pub enabled: bool,
    /// The users.
    #[serde(flatten)]
    pub page: ListPage<UserView>,
}

/// A user.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = User)]
pub struct UserView {
    /// User name.
    pub name: String,
    /// Sorted groups.
    pub groups: Vec<String>,
    /// Stored claims by name. Each value has the date at which it was given, in milliseconds since
    /// the Unix epoch.
    #[serde(default)]
    pub claims: BTreeMap<String, BTreeMap<String, u64>>,
    /// Algorithm of the password hash. `None`: the user has no password.
    #[schema(required)]
    pub hash: Option<String>,
    /// Whether the user can log in with SCRAM-SHA-256.
    pub scram: bool,
    /// The tag for `If-Match`. It changes with the password, the groups and the claims.
    #[serde(default)]
    pub etag: String,
    /// The hashes, separated by a blank. Only on request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub password_hash: Option<String>,
}

/// A new user, or the parts of a user to change.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserRequest {
    /// User name.
    #[serde(default)]
    pub name: String,
    /// Password in plain text.
    #[schema(nullable = false)]
    pub password: Option<String>,
    /// Hashes in place of `password`.
    #[schema(nullable = false)]
    pub password_hash: Option<String>,
    /// Whether `password` is also stored for SCRAM-SHA-256. `None`: as before.
    #[schema(nullable = false)]
    pub scram: Option<bool>,
    /// Replaces all groups.
    #[schema(nullable = false)]
    pub groups: Option<Vec<String>>,
    /// Groups to join.
    #[serde(default)]
    pub add_groups: Vec<String>,
    /// Groups to leave.
    #[serde(default)]
    pub remove_groups: Vec<String>,
    /// Replaces all stored claims. A value that the user has already keeps its date.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub claims: Option<BTreeMap<String, ClaimValues>>,
    /// Values to add, by the name of their claim. A new stored claim replaces the claim of that name
    /// in the user's tokens, even without values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub add_claims: BTreeMap<String, ClaimValues>,
    /// Values to remove, by the name of their claim. The claim must be stored, and stays.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub remove_claims: BTreeMap<String, Vec<String>>,
    /// Stored claims to delete, so that those of the user's tokens count again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub delete_claims: Vec<String>,
}

impl UserRequest {
    /// The claims that get values.
    pub fn given_claims(&self) -> impl Iterator<Item = (&String, &ClaimValues)> {
        self.claims.iter().flatten().chain(&self.add_claims)
    }

    /// Number of the values that it gives.
    pub fn given_count(&self) -> usize {
        self.given_claims().map(|(_, values)| values.dated().len()).sum()
    }
}

/// The values of a stored claim.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(
    untagged,
    expecting = "the values of a claim must be a list of strings, or an object with their dates"
)]
pub enum ClaimValues {
    /// Values that are given now.
    List(Vec<String>),
    /// Values with the dates from which they open streams, in milliseconds since the Unix epoch.
    Dated(BTreeMap<String, u64>),
}

impl ClaimValues {
    /// Each value once, with its date if it has one.
    pub fn dated(&self) -> BTreeMap<&str, Option<u64>> {
        match self {
            Self::List(values) => values.iter().map(|value| (&**value, None)).collect(),
            Self::Dated(values) => values.iter().map(|(value, ms)| (&**value, Some(*ms))).collect(),
        }
    }
}

/// A group.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct GroupView {
    /// Name.
    pub name: String,
    /// Number of users in it.
    pub members: usize,
}

/// The cluster's rules.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RulesView {
    /// Whether the cluster has a list of rules. An empty list allows nothing.
    pub enabled: bool,
    /// Number of changes.
    pub revision: u64,
    /// The tag for `If-Match`. It changes with the lines.
    #[serde(default)]
    pub etag: String,
    /// Lines as in a rules file.
    pub items: Vec<String>,
    /// This node's rules file, which is checked after these rules.
    #[schema(required)]
    pub file: Option<String>,
    /// Rules that probably do not do what they are meant to.
    pub warnings: Vec<String>,
}

/// The rules that replace the present ones.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRules {
    /// Lines as in a rules file.
    pub items: Vec<String>,
    /// The rules are replaced only if they still have this revision.
    #[schema(nullable = false)]
    pub revision: Option<u64>,
}

/// The earlier versions of the cluster's rules.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RulesHistory {
    /// Revision of the present rules.
    pub revision: u64,
    /// The versions, the newest first.
    pub items: Vec<RulesVersion>,
}

/// An earlier version of the cluster's rules.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RulesVersion {
    /// Revision of the version.
    pub revision: u64,
    /// Seconds since it was replaced.
    pub replaced_ago_s: u64,
    /// Whether the cluster had a list of rules.
    pub enabled: bool,
    /// Lines as in a rules file.
    pub items: Vec<String>,
    /// Number of its lines that the present rules lack.
    pub restores: usize,
    /// Number of present lines that it lacks.
    pub removes: usize,
}

/// The version of the rules to go back to.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RulesRollback {
    /// Revision of the version. `None`: the version before the last change.
    #[schema(nullable = false)]
    pub to: Option<u64>,
    /// The rules are replaced only if they still have this revision.
    #[schema(nullable = false)]
    pub revision: Option<u64>,
}

/// Rules whose effect is to be shown.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProposedRules {
    /// Lines as in a rules file. `None`: the rules are switched off.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(required)]
    pub items: Option<Vec<String>>,
}

/// The effect that other rules would have on sessions and stored users.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RulesPreview {
    /// The warnings that the change would give.
    pub warnings: Vec<String>,
    /// Numbers of sessions, connected or not.
    pub sessions: PreviewCounts,
    /// Numbers of stored users.
    pub users: PreviewCounts,
    /// Number of existing subscriptions that would be forbidden.
    pub subscriptions: usize,
    /// Up to 100 of the affected sessions and users. Those that lose subscriptions come first.
    pub items: Vec<RightsChange>,
    /// Whether all sessions and stored users were checked.
    pub complete: bool,
    /// The limits of this preview.
    pub notes: Vec<String>,
}

/// Numbers of sessions or users in a preview.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PreviewCounts {
    /// All that were checked.
    pub checked: usize,
    /// Those that would lose something.
    pub losing: usize,
    /// Those that would gain something.
    pub gaining: usize,
}

/// The rights that a session or a stored user would lose and gain. Each list has up to 20 entries,
/// such as `a/#` or `a/# except a/b`, in the view of the client's tenant.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct RightsChange {
    /// Client id. `None`: this is a stored user.
    #[schema(required)]
    pub client_id: Option<String>,
    /// User name. `None`: the client is anonymous.
    #[schema(required)]
    pub user: Option<String>,
    /// Whether the client is connected.
    pub connected: bool,
    /// Whether its address, token and certificate were known. Otherwise only its names were.
    pub exact: bool,
    /// Existing subscriptions that would be forbidden.
    pub subscriptions: Vec<String>,
    /// Topics to which it could no longer publish.
    pub loses_publish: Vec<String>,
    /// Topics that it could no longer receive.
    pub loses_subscribe: Vec<String>,
    /// Topics to which it could publish only then.
    pub gains_publish: Vec<String>,
    /// Topics that it could receive only then.
    pub gains_subscribe: Vec<String>,
}

/// Options of the removal of a user.
#[derive(Debug, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub struct RemovalQuery {
    /// Remove the user even if it can do more afterwards.
    pub force: bool,
    /// Cancel the timers that the user has set, even if the cluster does not store the user.
    pub cancel_timers: bool,
}

/// Options of a new ban.
#[derive(Debug, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default)]
pub struct BanQuery {
    /// Replace a ban of the same target even if that ends later.
    pub replace: bool,
}

/// A ban in force.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Ban)]
pub struct BanView {
    /// `client`, `user`, `address`, `token`, `fingerprint`, or `tenant` for a suspension.
    #[schema(value_type = BanKind)]
    pub kind: String,
    /// Client id, user name, tenant, address or CIDR block.
    pub value: String,
    /// The operator's reason. Clients do not get it.
    pub reason: String,
    /// Start in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// End in milliseconds since the Unix epoch. `None`: never.
    #[schema(required)]
    pub until_ms: Option<u64>,
    /// Seconds until the end.
    #[schema(required)]
    pub expires_in_s: Option<u64>,
    /// The tag for `If-Match`. It changes with the reason and the times.
    #[serde(default)]
    pub etag: String,
}

/// A ban to add or to lift.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct BanRequest {
    /// `client`, `user`, `address`, `token`, `fingerprint`, or `tenant` for a suspension.
    #[schema(value_type = BanKind)]
    #[param(value_type = BanKind, inline)]
    pub kind: String,
    /// Client id, user name, tenant, address or CIDR block.
    pub value: String,
    /// The operator's reason.
    #[serde(default)]
    #[param(ignore)]
    pub reason: String,
    /// Duration in seconds. `None`: until it is lifted.
    #[param(ignore)]
    pub duration_s: Option<u64>,
}

/// Options of an import.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct ImportQuery {
    /// Hash plain passwords with salted SHA-256. Only for random ones of at least 20 characters.
    pub fast_hash: bool,
    /// Columns to ignore, separated by commas: names, or numbers of unnamed ones.
    pub skip_columns: String,
    /// Replace bans even by ones that end earlier.
    pub replace: bool,
}

/// The result of an import.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Imported {
    /// Number of entries.
    pub imported: usize,
    /// Effects that may be unexpected, as in the header `Flotilla-Warning`.
    pub warnings: Vec<String>,
}

/// Options of an export.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct ExportQuery {
    /// Default: json.
    #[param(inline)]
    pub format: Format,
}

/// The response header with a warning, as a JSON string: a change is doubtful or has matched
/// nothing, or an answer may be out of date. It is repeated for each warning.
pub const WARNING_HEADER: &str = "flotilla-warning";
