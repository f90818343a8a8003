//! Lists and their pages.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Default number of items on a page.
const LIMIT: usize = 100;
/// Maximum number of items on a page.
pub const LIMIT_MAX: usize = 1000;

/// The node that answered, and how much of the cluster's data the response includes.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Covers {
    /// Name of the node.
    pub node: String,
    /// Number of shards whose data is included, read from a replica on this or another node.
    pub shards: u32,
    /// Total number of shards.
    pub of: u32,
}

/// One page of a list.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Page<T> {
    /// How much of the cluster's data is included.
    pub covers: Covers,
    /// Sorted items.
    pub items: Vec<T>,
    /// Value of `after` for the next page. `None` on the last page.
    #[schema(required)]
    pub next: Option<String>,
    /// Missing parts of the list, with the reason.
    pub notes: Vec<String>,
}

/// A page of users, groups or bans.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ListPage<T> {
    /// Sorted items.
    pub items: Vec<T>,
    /// Value of `after` for the next page. `None` on the last page.
    #[schema(required)]
    pub next: Option<String>,
    /// Size of the whole list, whatever the query selects.
    pub total: usize,
}

/// A list without paging.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Items<T> {
    /// The items.
    pub items: Vec<T>,
}

/// Applies the default and the maximum to a requested page size.
pub fn limit_of(limit: Option<usize>) -> usize {
    limit.unwrap_or(LIMIT).clamp(1, LIMIT_MAX)
}
