//! The search in the recent refusals of one node.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use access::Cidr;
use cluster::proto::{Refusal, RefusalQuery, has_part};

/// The refusals of one node that match a query.
#[derive(Debug, Default)]
pub(crate) struct RefusalPage {
    /// The refusals, newest first.
    pub(crate) items: Vec<Refusal>,
    /// Occurrences by kind, regardless of the query's kind and limit.
    pub(crate) counts: BTreeMap<String, u64>,
}

impl RefusalPage {
    /// Adds the matches from a list that has its newest entry first.
    pub(crate) fn search<'a>(&mut self, query: &RefusalQuery, list: impl IntoIterator<Item = &'a Refusal>) {
        let is = |wanted: &Option<String>, value: &str| wanted.as_ref().is_none_or(|wanted| wanted == value);
        let block_of_part = Cidr::of_search(&query.part).ok();
        let block_of_address = query.address.as_ref().and_then(|text| Cidr::of_search(text).ok());
        let matches = list.into_iter().filter(|one| {
            // A refused login has the id that its CONNECT had, and the tenant that it claimed.
            let has_claim = one.action == "connect" && !one.tenant.is_empty();
            let claimed = has_claim.then(|| format!("{}/{}", one.tenant, one.client));
            let claimed = claimed.as_ref().unwrap_or(&one.client);
            let is_inside = |block: Cidr| one.address.parse().is_ok_and(|address| block.contains(address));
            let texts = [claimed, &one.user, &one.address, &one.topic];
            (is(&query.client, &one.client) || is(&query.client, claimed))
                && (query.tenant.is_empty() || query.tenant == one.tenant)
                && is(&query.user, &one.user)
                && (is(&query.address, &one.address) || block_of_address.is_some_and(is_inside))
                && (texts.iter().any(|text| has_part(text, &query.part))
                    || block_of_part.is_some_and(is_inside))
        });
        let limit = usize::try_from(query.limit).unwrap_or(usize::MAX);
        let before = self.items.len();
        for one in matches {
            *self.counts.entry(one.kind.clone()).or_default() += one.count;
            if is(&query.kind, &one.kind) && self.items.len() - before < limit {
                self.items.push(one.clone());
            }
        }
    }

    /// Sorts the matches of several lists, and applies the query's limit.
    pub(crate) fn keep_newest(&mut self, query: &RefusalQuery) {
        self.items.sort_by_key(|one| Reverse(one.at_ms));
        self.items
            .truncate(usize::try_from(query.limit).unwrap_or(usize::MAX));
    }
}
