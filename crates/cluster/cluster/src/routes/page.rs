//! Pages of sorted filters. A page is read under a lock and sent in one call, so it is bounded.

/// Filters that are looked at for one page, which takes well under a millisecond.
const SEEN_MAX: usize = 4096;
/// The most bytes of filters that are looked at for one page.
const BYTES_MAX: usize = 1 << 20;

/// The results of `wanted` for the next filters, at most `limit`, and the filter after which the
/// next page starts. That filter is `None` on the last page.
pub(super) fn page_of<'a, T>(
    filters: impl Iterator<Item = &'a str>,
    limit: usize,
    mut wanted: impl FnMut(&str) -> Option<T>,
) -> (Vec<T>, Option<String>) {
    let mut page = Vec::new();
    let mut bytes = 0;
    for (seen, filter) in (1..).zip(filters) {
        page.extend(wanted(filter));
        bytes += filter.len();
        if seen >= SEEN_MAX || bytes >= BYTES_MAX || page.len() >= limit {
            return (page, Some(filter.to_owned()));
        }
    }
    (page, None)
}
