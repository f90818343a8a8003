//! Checks the stored claims in a request, and turns them into the changes of a command.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use api::UserRequest;
use cluster_proto::{ClaimChange, ClaimValue};
use cluster_state::access::{CLAIMS_MAX, VALUES_MAX, fits_level, refusal};

use crate::check_text;

const NAME_BYTES_MAX: usize = 128;
const VALUE_BYTES_MAX: usize = 128;

/// Checks everything that does not depend on the stored claims.
pub(crate) fn check(user: &UserRequest) -> anyhow::Result<()> {
    ensure!(
        user.claims.is_none() || (user.add_claims.is_empty() && user.remove_claims.is_empty()),
        "give either `claims`, or `add_claims` and `remove_claims`"
    );
    let changes = changes(user);
    ensure!(
        changes.len().max(user.delete_claims.len()) <= CLAIMS_MAX && user.given_count() <= VALUES_MAX,
        refusal::TOO_MANY_VALUES
    );
    for change in &changes {
        let name = &change.name;
        check_text("name of a claim", name, NAME_BYTES_MAX)?;
        ensure!(
            !name.contains(['=', '}']),
            "no rule can name the claim {name:?}: leave out `=` and `}}`"
        );
        let added = change.added.iter().map(|added| &added.value);
        for value in added.chain(&change.removed) {
            check_text("value of a claim", value, VALUE_BYTES_MAX)?;
            ensure!(
                fits_level(value),
                "the value {value:?} is not one topic level: leave out `/`, `+` and `#`"
            );
        }
    }
    Ok(())
}

/// One change for each claim that gets or loses values. Their times are still dates.
pub(crate) fn changes(user: &UserRequest) -> Vec<ClaimChange> {
    let mut changes = BTreeMap::<&String, ClaimChange>::new();
    for (name, values) in user.given_claims() {
        let change = changes.entry(name).or_default();
        change.removes_others = user.claims.is_some();
        for (value, since_ms) in values.dated() {
            let value = value.to_owned();
            change.added.push(ClaimValue { value, since_ms });
        }
    }
    for (name, values) in user.remove_claims.iter().filter(|(_, values)| !values.is_empty()) {
        let once: BTreeSet<String> = values.iter().cloned().collect();
        changes.entry(name).or_default().removed = once.into_iter().collect();
    }
    let named = |(name, change): (&String, ClaimChange)| ClaimChange {
        name: name.clone(),
        ..change
    };
    changes.into_iter().map(named).collect()
}
