//! The messages that a lender has read, until they are finished or newer ones need the memory.

use std::collections::BTreeMap;

use cluster_proto::StreamRecord;
use cluster_state::Offsets;

/// Messages with their offsets, in order.
type Page = Vec<(u64, StreamRecord)>;

/// Pages by their first offset.
#[derive(Default)]
pub(super) struct Kept {
    pages: BTreeMap<u64, Page>,
    bytes: usize,
}

fn size(page: &Page) -> usize {
    page.iter()
        .map(|(_, record)| record.publication.len() + size_of::<StreamRecord>())
        .sum()
}

impl Kept {
    pub(super) fn insert(&mut self, page: Page) {
        if let Some((first, _)) = page.first() {
            self.bytes += size(&page);
            self.bytes -= self.pages.insert(*first, page).as_ref().map_or(0, size);
        }
    }

    pub(super) fn get(&self, offset: u64) -> Option<&StreamRecord> {
        let (_, page) = self.pages.range(..=offset).next_back()?;
        let place = page.binary_search_by_key(&offset, |(offset, _)| *offset);
        Some(&page[place.ok()?].1)
    }

    /// Forgets the oldest pages until the rest has this size.
    pub(super) fn shrink_to(&mut self, bytes: usize) {
        while self.bytes > bytes
            && let Some((_, page)) = self.pages.pop_first()
        {
            self.bytes -= size(&page);
        }
    }

    pub(super) fn forget(&mut self, finished: &Offsets) {
        let is_finished = |first: &u64, page: &mut Page| {
            page.last()
                .is_none_or(|(last, _)| finished.next_missing(*first) > *last)
        };
        self.bytes -= self
            .pages
            .extract_if(.., is_finished)
            .map(|(_, page)| size(&page))
            .sum::<usize>();
    }
}
