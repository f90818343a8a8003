//! Turns a message to `$delayed/SECONDS/TOPIC` into a timer, which publishes it later.
//!
//! For example, `$delayed/60/lamp/off` is published to `lamp/off` after a minute. A message with
//! the user property `timer-key` replaces the timer that has the same topic and key.

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use cluster::proto::Timer;
use cluster::{Clock, Cluster};
use mqtt_codec::Publication;
use mqtt_topic::TopicName;
use parking_lot::Mutex;

pub(crate) const PREFIX: &str = "$delayed/";
const KEY_PROPERTY: &str = "timer-key";
/// The longest delay, about 497 days. As in EMQX, a higher number is a Unix time.
const DELAY_S_MAX: u64 = 42_949_669;
/// The furthest that a Unix time may lie in the past. An older one is probably meant as a delay.
const AGE_S_MAX: u64 = 365 * 24 * 3600;
const ID_BYTES: usize = 16;
const OFFSET_STEP_MS: i64 = 100;

/// The parts `SECONDS` and `TOPIC` of a delayed topic.
pub(crate) fn split(topic: &str) -> Option<(&str, &str)> {
    topic.strip_prefix(PREFIX)?.split_once('/')
}

/// Gives a delayed message its final topic, and returns the time and the key of its timer.
pub(crate) fn take(
    publication: &mut Publication,
    cluster: &Cluster,
    offset: &WallOffset,
) -> Result<Box<Timer>, &'static str> {
    const MALFORMED: &str = "a delayed topic has the form $delayed/SECONDS/TOPIC, with a whole number";
    let (seconds, topic) = split(publication.topic().as_str()).ok_or(MALFORMED)?;
    let seconds: u64 = seconds.parse().map_err(|_| MALFORMED)?;
    if topic.is_empty() || topic.starts_with(PREFIX) {
        return Err("the topic after $delayed/SECONDS/ is empty, or is delayed again");
    }
    let topic = TopicName::parse(topic.into()).map_err(|_| MALFORMED)?;
    if topic.is_reserved() {
        return Err("the topic of a delayed message is reserved for the broker");
    }
    let mut timer = Box::<Timer>::default();
    if seconds <= DELAY_S_MAX {
        timer.delay_s = seconds as u32;
    } else {
        check_date(seconds, cluster.clock().agreed_wall_ms(cluster.node_id()) / 1000)?;
        timer.due_ms = offset.cluster_time(seconds * 1000, cluster);
    }
    let pairs = publication.properties().user_properties;
    let mut keys = pairs.iter().filter(|(name, _)| name == KEY_PROPERTY);
    if let Some((_, key)) = keys.next() {
        if key.is_empty() || keys.next().is_some() {
            return Err("the user property timer-key is empty, or is set more than once");
        }
        timer.key = key.to_string();
    }
    *publication = publication.clone().with_topic(topic);
    Ok(timer)
}

fn check_date(due_s: u64, now_s: u64) -> Result<(), &'static str> {
    if due_s > now_s + DELAY_S_MAX {
        return Err("a delayed message is due in more than 497 days: a Unix time has to be in seconds");
    }
    if due_s < now_s.saturating_sub(AGE_S_MAX) {
        return Err("SECONDS is a Unix time over a year ago: a delay is in seconds, and at most 497 days");
    }
    Ok(())
}

/// Converts between the wall clock and the cluster's. The measured difference jitters, which would
/// reorder timers for one Unix time. So it is rounded up, alike on all nodes, and changes rarely.
#[derive(Default)]
pub(crate) struct WallOffset(Mutex<Option<i64>>);

impl WallOffset {
    pub(crate) fn cluster_time(&self, wall_ms: u64, cluster: &Cluster) -> u64 {
        wall_ms.saturating_add_signed(self.current(cluster)).max(1)
    }

    pub(crate) fn wall_time(&self, cluster_ms: u64, cluster: &Cluster) -> u64 {
        cluster_ms.saturating_add_signed(-self.current(cluster))
    }

    fn current(&self, cluster: &Cluster) -> i64 {
        let clock = cluster.clock();
        // A thread that is paused between the two clocks measures too much.
        let measure = || {
            let wall_ms = clock.agreed_wall_ms(cluster.node_id()) as i64;
            clock.now_ms() as i64 - wall_ms
        };
        self.rounded(measure().min(measure()))
    }

    fn rounded(&self, measured_ms: i64) -> i64 {
        let mut known = self.0.lock();
        known.take_if(|known| !(1..=2 * OFFSET_STEP_MS).contains(&(*known - measured_ms)));
        // The usual difference, 0, is in the middle of a step.
        let half = OFFSET_STEP_MS / 2;
        *known.get_or_insert((measured_ms + half).div_euclid(OFFSET_STEP_MS) * OFFSET_STEP_MS + half)
    }
}

/// The id of a timer without a key. Later ones are higher, so a backup keeps their order.
pub(crate) fn unique_id(now_ms: u64, number: u64, node: u64) -> Bytes {
    [
        &now_ms.to_be_bytes()[2..],
        &number.to_be_bytes()[4..],
        &node.to_be_bytes()[2..],
    ]
    .concat()
    .into()
}

/// The id of the timer with this key and this topic, tenant prefix included.
pub(crate) fn id_of(topic: &str, key: &str) -> Bytes {
    // No topic contains U+0000.
    let hash = digest(&SHA256, [topic, key].join("\0").as_bytes());
    Bytes::copy_from_slice(&hash.as_ref()[..ID_BYTES])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_ignores_jitter_and_is_never_too_low() {
        let offset = WallOffset::default();
        let measured = [0, 1, -1, 49, 50, 49, 51, -3000, -3001];
        assert_eq!(
            measured.map(|ms| offset.rounded(ms)),
            [50, 50, 50, 50, 150, 150, 150, -2950, -2950]
        );
    }
}
