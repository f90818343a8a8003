//! A cache of the messages that were read from one partition of a group. It saves a second read
//! when a message is handed to a member, or comes back and goes to another one.

use std::collections::BTreeMap;

use cluster_proto::StreamRecord;
use cluster_state::Offsets;

/// Messages with their offsets, in order.
type Page = Vec<(u64, StreamRecord)>;

/// Pages by their first offset.
#[derive(Default)]
pub(super) struct PageCache {
    pages: BTreeMap<u64, Page>,
    bytes: usize,
}

fn size(page: &Page) -> usize {
    page.iter()
        .map(|(_, record)| record.publication.len() + size_of::<StreamRecord>())
        .sum()
}

impl PageCache {
    pub(super) fn insert(&mut self, page: Page) {
        if let Some((first, _)) = page.first() {
            self.bytes += size(&page);
            self.bytes -= self.pages.insert(*first, page).as_ref().map_or(0, size);
        }
    }

    pub(super) fn get(&self, offset: u64) -> Option<&StreamRecord> {
        let (_, page) = self.pages.range(..=offset).next_back()?;
        let index = page.binary_search_by_key(&offset, |(offset, _)| *offset);
        Some(&page[index.ok()?].1)
    }

    /// Removes the pages with the lowest offsets until the rest has at most this size.
    pub(super) fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes
            && let Some((_, page)) = self.pages.pop_first()
        {
            self.bytes -= size(&page);
        }
    }

    /// Removes the pages in which the group has finished every message.
    pub(super) fn remove_finished(&mut self, finished: &Offsets) {
        let is_finished = |first: &u64, page: &mut Page| {
            page.last()
                .is_none_or(|(last, _)| finished.next_missing(*first) > *last)
        };
        for (_, page) in self.pages.extract_if(.., is_finished) {
            self.bytes -= size(&page);
        }
    }
}
