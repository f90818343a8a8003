//! Lists the retained topics level by level, like the files and folders of a directory.
//!
//! The level `site/` has the message `site/7`, and the *branch* `site/7/` for all topics that begin
//! with that. The topics of a branch are a range of the sorted map, and are counted unread.

use std::ops::Bound::{Excluded, Included, Unbounded};

use cluster_proto::{LevelEntry, LevelQuery, Publication};

use super::ShardState;
use super::retained::just_after;

/// The bytes of a payload that an entry has.
const PAYLOAD_BYTES: usize = 1024;
/// The work of one step: the number of topics that it may count.
const STEP_WORK: usize = 50_000;
/// The work for finding an entry, in the same unit.
const ENTRY_WORK: usize = 200;

impl ShardState {
    /// Adds the next entries of a level, or goes on counting the last one. Returns the position
    /// for the next step, unless the level or the page has ended. The first step has no position.
    pub fn retained_level(
        &self,
        query: &LevelQuery,
        position: Option<String>,
        entries: &mut Vec<LevelEntry>,
    ) -> Option<String> {
        let topics = &self.retained.topics;
        let mut from = position.unwrap_or_else(|| start_of(query));
        let mut work = 0;
        while work < STEP_WORK {
            let (topic, message) = topics.range::<str, _>((Included(&*from), Unbounded)).next()?;
            let slash = topic.strip_prefix(&query.prefix)?.find('/');
            let name = slash.map_or(&**topic, |slash| &topic[..=query.prefix.len() + slash]);
            if entries.last().is_none_or(|last| last.topic != name) {
                if entries.len() as u64 >= query.limit {
                    return None;
                }
                entries.push(entry(name, slash.is_none().then_some(message)));
            }
            work += ENTRY_WORK;
            if slash.is_none() {
                from = just_after(topic);
                continue;
            }
            let end = behind_branch(name);
            let mut rest = topics.range::<str, _>((Included(&**topic), Excluded(&*end)));
            let count = rest.by_ref().take(STEP_WORK).count();
            entries.last_mut()?.count += count as u64;
            work += count;
            from = rest.next().map_or(end, |(next, _)| next.to_string());
        }
        Some(from)
    }
}

fn start_of(query: &LevelQuery) -> String {
    let after = &query.after;
    if *after < query.prefix || after.is_empty() {
        query.prefix.clone()
    } else if after.ends_with('/') && *after != query.prefix {
        behind_branch(after)
    } else {
        just_after(after)
    }
}

/// The position behind all topics of a branch: `0` is the character after `/`.
fn behind_branch(branch: &str) -> String {
    format!("{}0", &branch[..branch.len() - 1])
}

fn entry(topic: &str, message: Option<&Publication>) -> LevelEntry {
    LevelEntry {
        topic: topic.to_owned(),
        count: 0,
        payload_bytes: message.map_or(0, |message| message.payload.len() as u64),
        message: message.map(|message| Publication {
            payload: message.payload.slice(..message.payload.len().min(PAYLOAD_BYTES)),
            qos: message.qos,
            expires_at_ms: message.expires_at_ms,
            publisher: message.publisher.clone(),
            retained_at_s: message.retained_at_s,
            ..Publication::default()
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state_with(topics: impl IntoIterator<Item = String>) -> ShardState {
        let mut state = ShardState::default();
        for topic in topics {
            let message = Publication {
                topic,
                ..Publication::default()
            };
            state.retained.set(message, &mut state.deadlines);
        }
        state
    }

    /// The whole level, read in pages of `limit` entries, and the number of steps.
    fn level(state: &ShardState, prefix: &str, limit: u64) -> (String, usize) {
        let mut query = LevelQuery {
            prefix: prefix.to_owned(),
            after: String::new(),
            limit,
        };
        let mut all = Vec::new();
        let mut steps = 0;
        loop {
            let mut page = Vec::new();
            let mut position = None;
            while let Some(next) = state.retained_level(&query, position.take(), &mut page) {
                position = Some(next);
                steps += 1;
            }
            all.extend(
                page.iter()
                    .map(|entry| format!("{}={}", entry.topic, entry.count)),
            );
            match page.pop() {
                Some(last) => query.after = last.topic,
                None => return (all.join(" "), steps),
            }
        }
    }

    #[test]
    fn a_level_has_each_message_and_branch_once_for_any_size_of_pages() {
        let topics = [
            "/x", "a", "a-b", "a/", "a//", "a/1", "a/1/x", "a/1/y/z", "a/10", "a0",
        ];
        let state = state_with(topics.map(str::to_owned));
        for limit in [1, 2, 100] {
            assert_eq!(level(&state, "", limit).0, "/=1 a=0 a-b=0 a/=6 a0=0");
            assert_eq!(level(&state, "a/", limit).0, "a/=0 a//=1 a/1=0 a/1/=2 a/10=0");
            assert_eq!(level(&state, "b/", limit).0, "");
        }
    }

    #[test]
    fn a_large_branch_is_counted_in_steps() {
        let large = (0..=2 * STEP_WORK).map(|number| format!("a/{number}"));
        let state = state_with(large.chain(["b".to_owned()]));
        assert_eq!(level(&state, "", 1), ("a/=100001 b=0".to_owned(), 2));
    }
}
