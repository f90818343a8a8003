//! Topics of the publishers and filters of the subscribers in each scenario.

use std::ops::Range;

use crate::args::{Args, Scenario};

/// Publishers and subscribers of a run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// Topic of each publisher.
    pub(crate) topics: Vec<String>,
    /// The publishers use this many numbered topics below their own in turn, if it is more than 1.
    pub(crate) turns: usize,
    pub(crate) subscribers: Vec<SubscriberPlan>,
    /// Number of subscribers that receive each message.
    pub(crate) receivers: u16,
    /// The subscribers share a publisher's messages among them, as the members of a group do.
    pub(crate) is_shared: bool,
}

/// Filters and publishers of one subscriber.
#[derive(Clone, Debug)]
pub(crate) struct SubscriberPlan {
    pub(crate) filters: Vec<String>,
    /// Indexes of the publishers whose messages it receives.
    pub(crate) sources: Range<usize>,
}

impl Plan {
    /// Creates the plan for the scenario. `root` is the prefix of all topics, which is unique to
    /// the run.
    pub(crate) fn new(args: &Args, root: &str) -> Self {
        match args.scenario {
            Scenario::FanIn => fan_in(args, root),
            Scenario::FanOut => fan_out(args, root),
            Scenario::Wildcards => wildcards(args, root),
            Scenario::Workers | Scenario::Backlog => workers(args, root),
            _ if args.devices * args.topics > 1 => devices(args, root),
            _ => pairs(args, root),
        }
    }

    /// The filters of each subscriber.
    pub(crate) fn filters(&self) -> Vec<Vec<String>> {
        self.subscribers.iter().map(|one| one.filters.clone()).collect()
    }

    /// A plan in which each message has one receiver.
    fn one_to_one(topics: Vec<String>, subscribers: Vec<SubscriberPlan>) -> Self {
        Self {
            topics,
            subscribers,
            turns: 1,
            receivers: 1,
            is_shared: false,
        }
    }

    /// A plan in which `count` equal subscribers receive every message.
    pub(crate) fn broadcast(topics: Vec<String>, subscriber: SubscriberPlan, count: usize) -> Self {
        Self {
            receivers: u16::try_from(count).expect("checked with the arguments"),
            ..Self::one_to_one(topics, vec![subscriber; count])
        }
    }
}

fn pairs(args: &Args, root: &str) -> Plan {
    let topics: Vec<_> = (0..args.pairs).map(|index| format!("{root}/{index}")).collect();
    let subscribers = topics.iter().enumerate().map(|(index, topic)| SubscriberPlan {
        filters: vec![topic.clone()],
        sources: index..index + 1,
    });
    let subscribers = subscribers.collect();
    Plan::one_to_one(topics, subscribers)
}

/// Like `pairs`, with the numbered topics of each publisher dealt to its subscribers.
fn devices(args: &Args, root: &str) -> Plan {
    let turns = args.devices * args.topics;
    let subscriber = |number: usize| {
        let (publisher, device) = (number / args.devices, number % args.devices);
        let own = (device..turns).step_by(args.devices);
        SubscriberPlan {
            filters: own.map(|turn| format!("{root}/{publisher}/{turn}")).collect(),
            sources: 0..args.pairs,
        }
    };
    Plan {
        subscribers: (0..args.pairs * args.devices).map(subscriber).collect(),
        turns,
        is_shared: true,
        ..pairs(args, root)
    }
}

fn fan_in(args: &Args, root: &str) -> Plan {
    let topic = format!("{root}/in");
    let subscriber = SubscriberPlan {
        filters: vec![topic.clone()],
        sources: 0..args.publishers,
    };
    Plan::one_to_one(vec![topic; args.publishers], vec![subscriber])
}

fn fan_out(args: &Args, root: &str) -> Plan {
    let topic = format!("{root}/out");
    let subscriber = SubscriberPlan {
        filters: vec![topic.clone()],
        sources: 0..1,
    };
    Plan::broadcast(vec![topic], subscriber, args.subscribers)
}

/// Half of the subscribers use `+`, the others `#`. The additional filters are of both kinds and
/// share the first topic levels.
fn wildcards(args: &Args, root: &str) -> Plan {
    let topics = (0..args.pairs)
        .map(|index| format!("{root}/{index}/room/temperature"))
        .collect();
    let subscriber = |index: usize| {
        let wanted = if index.is_multiple_of(2) {
            format!("{root}/{index}/+/temperature")
        } else {
            format!("{root}/{index}/#")
        };
        let idle = (0..args.filters).map(|number| {
            if number.is_multiple_of(2) {
                format!("{root}/{index}/+/other{number}")
            } else {
                format!("{root}/other{index}/{number}/#")
            }
        });
        SubscriberPlan {
            filters: std::iter::once(wanted).chain(idle).collect(),
            sources: index..index + 1,
        }
    };
    Plan::one_to_one(topics, (0..args.pairs).map(subscriber).collect())
}

/// Each worker has an equal part of the publishers below a topic level of its own. Only with
/// `--unshared` it subscribes to that part, so the topics are the same in both cases.
fn workers(args: &Args, root: &str) -> Plan {
    let part = |worker: usize| {
        worker * args.publishers / args.workers..(worker + 1) * args.publishers / args.workers
    };
    let topics = |worker| part(worker).map(move |index| format!("{root}/data/{worker}/{index}"));
    let subscriber = |worker| {
        if args.unshared {
            SubscriberPlan {
                filters: vec![format!("{root}/data/{worker}/#")],
                sources: part(worker),
            }
        } else {
            SubscriberPlan {
                filters: vec![format!("$share/workers/{root}/data/#")],
                sources: 0..args.publishers,
            }
        }
    };
    Plan {
        topics: (0..args.workers).flat_map(topics).collect(),
        subscribers: (0..args.workers).map(subscriber).collect(),
        turns: 1,
        receivers: 1,
        is_shared: !args.unshared,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn plan(line: &str) -> Plan {
        Plan::new(&Line::parse_from(line.split(' ')).args, "root")
    }

    #[test]
    fn each_topic_of_a_publisher_has_one_device() {
        let plan = plan("bench pairs --pairs 2 --devices 3 --topics 2");
        assert_eq!((plan.topics.len(), plan.turns, plan.subscribers.len()), (2, 6, 6));
        assert_eq!(plan.subscribers[0].filters, ["root/0/0", "root/0/3"]);
        assert_eq!(plan.subscribers[5].filters, ["root/1/2", "root/1/5"]);
    }

    #[test]
    fn unshared_workers_divide_the_same_publishers_among_them() {
        let unshared = plan("bench workers --publishers 10 --workers 3 --unshared");
        assert_eq!(
            unshared.topics,
            plan("bench workers --publishers 10 --workers 3").topics
        );
        let mut covered = Vec::new();
        for worker in &unshared.subscribers {
            let prefix = worker.filters[0].trim_end_matches('#');
            let matching = (0..10).filter(|index| unshared.topics[*index].starts_with(prefix));
            assert!(matching.eq(worker.sources.clone()), "{worker:?}");
            covered.extend(worker.sources.clone());
        }
        assert!(covered.into_iter().eq(0..10));
    }
}
