//! Routes that one publisher or lane has looked up, by topic. A route is looked up again when a
//! filter that may match its topic has changed.

use std::sync::Arc;

use hash_maps::HashMap;
use mqtt_topic::{ChangeStamp, FilterChanges, TopicName};

use crate::routing::router::Route;

/// A full cache is emptied after this many misses for each of its slots. Until then it keeps its
/// routes: a publisher with more topics would only replace each before its next use.
const OVERFLOWS_MAX: u32 = 16;

/// A cache whose routes depend on `TABLES` routing tables, such as the node's and the cluster's.
#[derive(Debug)]
pub(crate) struct RouteCache<const TABLES: usize> {
    /// The route that was added last. Most devices need no other. Topics are copies: one that
    /// shares its packet's read buffer would keep all of that.
    last: Option<Box<(TopicName, Cached<TABLES>)>>,
    others: HashMap<TopicName, Cached<TABLES>>,
    routes_max: u32,
    /// The number of misses since the cache became full.
    overflows: u32,
}

#[derive(Debug)]
struct Cached<const TABLES: usize> {
    route: Arc<Route>,
    /// The version of each table for which the route is known to be valid.
    stamps: [ChangeStamp; TABLES],
}

impl<const TABLES: usize> RouteCache<TABLES> {
    pub(crate) fn new(routes_max: u32) -> Self {
        Self {
            last: None,
            others: HashMap::default(),
            routes_max,
            overflows: 0,
        }
    }

    pub(crate) fn get(
        &mut self,
        topic: &TopicName,
        tables: [&FilterChanges; TABLES],
        look_up: impl FnOnce() -> Route,
    ) -> Arc<Route> {
        let fresh = || {
            // Stamps come first, so that a change during the look-up outdates its result.
            let stamps = tables.map(|table| table.stamp(topic.as_str()));
            let route = Arc::new(look_up());
            Cached { route, stamps }
        };
        let cached = match &mut self.last {
            Some(last) if last.0 == *topic => Some(&mut last.1),
            _ => self.others.get_mut(topic),
        };
        if let Some(cached) = cached {
            let mut stamps = tables.iter().zip(&mut cached.stamps);
            if !stamps.all(|(table, stamp)| table.renew(stamp, topic.as_str())) {
                *cached = fresh();
            }
            return Arc::clone(&cached.route);
        }
        let cached = fresh();
        let route = Arc::clone(&cached.route);
        self.insert(topic.compact(), cached);
        route
    }

    fn insert(&mut self, topic: TopicName, cached: Cached<TABLES>) {
        let Some(last) = &mut self.last else {
            self.last = Some(Box::new((topic, cached)));
            return;
        };
        let (topic, cached) = std::mem::replace(&mut **last, (topic, cached));
        if self.others.len() + 1 < self.routes_max as usize {
            self.others.insert(topic, cached);
        } else if self.overflows < OVERFLOWS_MAX * self.routes_max {
            self.overflows += 1;
        } else {
            self.others.clear();
            self.overflows = 0;
        }
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.others.len() + usize::from(self.last.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_keeps_its_topics_for_a_while_and_then_takes_new_ones() {
        let (mut cache, table) = (RouteCache::new(8), FilterChanges::default());
        let mut look_ups = |topics: std::ops::Range<u32>| {
            let mut count = 0;
            for topic in topics.map(|number| TopicName::parse(number.to_string().into()).unwrap()) {
                cache.get(&topic, [&table], || {
                    count += 1;
                    Route::default()
                });
                assert!(cache.len() <= 8);
            }
            count
        };
        assert_eq!([look_ups(0..10), look_ups(0..10)], [10, 3]);
        assert!((0..100).any(|_| look_ups(20..24) == 0));
    }

    #[test]
    fn only_routes_of_changed_filters_are_looked_up_again() {
        let (mut cache, tables) = (RouteCache::new(8), [(); 2].map(|()| FilterChanges::default()));
        let mut looked_up = || {
            let mut topics = Vec::new();
            for topic in ["a/1", "a/2", "b/1"] {
                cache.get(
                    &TopicName::parse(topic.into()).unwrap(),
                    tables.each_ref(),
                    || {
                        topics.push(topic);
                        Route::default()
                    },
                );
            }
            topics
        };
        assert_eq!(looked_up(), ["a/1", "a/2", "b/1"]);
        tables[0].note("c/#");
        assert_eq!(looked_up(), [""; 0]);
        tables[0].note("a/2");
        tables[1].note("b/+");
        assert_eq!(looked_up(), ["a/2", "b/1"]);
        assert_eq!(looked_up(), [""; 0]);
    }
}
