//! The values of one claim of one user, such as the pumps that she owns.
//!
//! The cluster's state changes them in place, and the permissions of the user's connections refer
//! to them. So a change copies no list, and counts from the next check on.

use std::fmt;
use std::sync::Arc;

use hash_maps::HashMap;
use parking_lot::RwLock;

/// A named set of values, each with the cluster's time at which it was given. Clones share the
/// set. Only they are equal, unless the values are [fixed](Self::fixed).
#[derive(Clone)]
pub struct ClaimValues(Arc<Shared>);

struct Shared {
    name: Box<str>,
    is_fixed: bool,
    since_ms: RwLock<HashMap<Box<str>, u64>>,
}

impl ClaimValues {
    /// Creates a claim without values.
    pub fn new(name: &str) -> Self {
        Self(Arc::new(Shared {
            name: name.into(),
            is_fixed: false,
            since_ms: RwLock::default(),
        }))
    }

    /// Creates a claim whose values never change, such as a token's. It equals another fixed claim
    /// with the same name and values.
    pub fn fixed<'a>(name: &str, values: impl IntoIterator<Item = &'a str>) -> Self {
        Self(Arc::new(Shared {
            name: name.into(),
            is_fixed: true,
            since_ms: RwLock::new(values.into_iter().map(|value| (value.into(), 0)).collect()),
        }))
    }

    /// The name of the claim.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// Number of values.
    pub fn count(&self) -> usize {
        self.0.since_ms.read().len()
    }

    /// The time at which a value was given, or `None` if the claim lacks it.
    pub fn since_ms(&self, value: &str) -> Option<u64> {
        self.0.since_ms.read().get(value).copied()
    }

    /// A sorted copy of the values, with their times.
    pub fn to_vec(&self) -> Vec<(String, u64)> {
        let mut values = Vec::new();
        for (value, since_ms) in self.0.since_ms.read().iter() {
            values.push((value.to_string(), *since_ms));
        }
        values.sort_unstable();
        values
    }

    /// Adds a value, or sets its time.
    pub fn insert(&self, value: &str, since_ms: u64) {
        self.0.since_ms.write().insert(value.into(), since_ms);
    }

    /// Removes a value.
    pub fn remove(&self, value: &str) {
        self.0.since_ms.write().remove(value);
    }
}

impl PartialEq for ClaimValues {
    fn eq(&self, other: &Self) -> bool {
        let are_comparable = self.0.is_fixed && other.0.is_fixed && self.name() == other.name();
        Arc::ptr_eq(&self.0, &other.0)
            || (are_comparable && *self.0.since_ms.read() == *other.0.since_ms.read())
    }
}

impl Eq for ClaimValues {}

impl fmt::Debug for ClaimValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "claim {:?} with {} values", self.name(), self.count())
    }
}

/// Whether a text can stand for a placeholder: it stays within one topic level, and is no wildcard.
pub fn fits_level(value: &str) -> bool {
    !value.is_empty() && !value.contains(['/', '+', '#', '\0'])
}
