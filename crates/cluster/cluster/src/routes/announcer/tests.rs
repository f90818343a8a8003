//! The announcer against a table that takes its batches.

use super::*;

#[test]
fn announcing_after_being_alone_covers_only_present_subscribers() {
    let announcer = Announcer::new(NodeId(1));
    for number in 0..100 {
        let filter = format!("t/{number}");
        announcer.add_subscriber(&filter, false);
        announcer.remove_subscriber(&filter, false);
        announcer.join_share("$share/g/t", ShareMember::default(), LogIndex(0));
        announcer.leave_share("$share/g/t", "", false, LogIndex(0));
    }
    announcer.add_subscriber("stays", false);
    {
        let state = announcer.state.lock();
        assert!(state.changed.is_empty() && state.lingering.is_empty() && state.shares.is_empty());
    }

    announcer.announce_all();

    let batch = announcer.next(&Patterns::default()).unwrap();
    assert_eq!(batch.changes.len(), 1);
    assert_eq!(batch.changes[0].filter, "stays");
}

/// The routing table's entries for this node (filter, and whether it needs QoS 0 only), and the
/// log index of the last change.
#[derive(Default)]
struct Table(BTreeMap<String, bool>, u64);

impl Table {
    fn take(&mut self, batch: &Batch) -> u64 {
        for change in &batch.changes {
            if change.added {
                self.0.insert(change.filter.clone(), change.qos_0_only);
            } else {
                self.0.remove(&change.filter);
            }
        }
        self.1 += 1;
        self.1
    }

    fn take_all(&mut self, announcer: &Announcer) {
        while let Some(batch) = announcer.next(&Patterns::default()) {
            let index = self.take(&batch);
            announcer.committed(batch, LogIndex(index));
        }
    }
}

fn announcer_with(table: &mut Table, filter: &str) -> Announcer {
    let announcer = Announcer::new(NodeId(1));
    announcer.announce_all();
    announcer.add_subscriber(filter, false);
    table.take_all(&announcer);
    announcer
}

#[tokio::test(start_paused = true)]
async fn subscribing_during_a_removal_announces_the_route_again() {
    let mut table = Table::default();
    let announcer = announcer_with(&mut table, "t");
    announcer.remove_subscriber("t", false);
    tokio::time::advance(2 * LINGER).await;
    let removal = announcer.next(&Patterns::default()).unwrap();
    assert!(!removal.changes[0].added);

    announcer.add_subscriber("t", false);
    let index = table.take(&removal);
    announcer.committed(removal, LogIndex(index));
    table.take_all(&announcer);

    assert_eq!(table.0.get("t"), Some(&false));
}

#[tokio::test(start_paused = true)]
async fn a_removal_with_an_unknown_outcome_is_corrected() {
    let mut table = Table::default();
    let announcer = announcer_with(&mut table, "t");
    announcer.remove_subscriber("t", false);
    tokio::time::advance(2 * LINGER).await;
    let removal = announcer.next(&Patterns::default()).unwrap();
    table.take(&removal);
    announcer.failed(removal);

    announcer.add_subscriber("t", true);
    table.take_all(&announcer);

    assert_eq!(table.0.get("t"), Some(&true));
}

#[test]
fn announcing_everything_checks_filters_in_batches() {
    let mut table = Table::default();
    let announcer = Announcer::new(NodeId(1));
    announcer.announce_all();
    for number in 0..2 * CHECKED_MAX {
        announcer.add_subscriber(&format!("t/{number}"), false);
    }
    table.take_all(&announcer);
    assert_eq!(table.0.len(), 2 * CHECKED_MAX);
    announcer.announce_all();
    assert!(
        announcer.state.lock().changed.is_empty(),
        "no filter is checked under this lock"
    );
    table.0.clear();
    table.take_all(&announcer);
    assert_eq!(table.0.len(), 2 * CHECKED_MAX);

    // Everything is in the table already. Finding that out takes several batches.
    announcer.state.lock().recheck_from = Some(Bound::Unbounded);
    let batch = announcer.next(&Patterns::default()).unwrap();
    assert!(batch.changes.is_empty() && !batch.complete);
}

#[tokio::test(start_paused = true)]
async fn routes_of_a_departed_client_are_removed_in_batches() {
    let mut table = Table::default();
    let announcer = announcer_with(&mut table, "stays");
    let filters: Vec<String> = (0..3 * CHANGES_MAX).map(|number| format!("t/{number}")).collect();
    for filter in &filters {
        announcer.add_subscriber(filter, false);
    }
    table.take_all(&announcer);
    for filter in &filters {
        announcer.remove_subscriber(filter, false);
    }
    tokio::time::advance(2 * LINGER).await;
    let batch = announcer.next(&Patterns::default()).unwrap();
    assert_eq!(announcer.state.lock().lingering.len(), 2 * CHANGES_MAX);
    let index = table.take(&batch);
    announcer.committed(batch, LogIndex(index));
    table.take_all(&announcer);
    assert_eq!(table.0.len(), 1);
}

#[test]
fn routes_are_announced_again_after_the_node_was_declared_down() {
    let mut table = Table::default();
    let announcer = announcer_with(&mut table, "t");
    announcer.add_subscriber("late", false);
    let batch = announcer.next(&Patterns::default()).unwrap();
    let index = table.take(&batch);

    table.0.clear();
    announcer.announce_all();
    announcer.committed(batch, LogIndex(index));
    table.take_all(&announcer);

    assert_eq!(table.0.len(), 2);
}

#[test]
fn long_filters_are_announced_in_several_batches() {
    const FILTER_BYTES: usize = 60_000;
    let announcer = Announcer::new(NodeId(1));
    announcer.announce_all();
    for number in 0..40 {
        let filter = format!("{number:x<FILTER_BYTES$}");
        announcer.add_subscriber(&filter, false);
        announcer.join_share(&filter, ShareMember::default(), LogIndex(0));
    }
    let mut changes = 0;
    while let Some(batch) = announcer.next(&Patterns::default()) {
        assert!(batch.changes.len() * FILTER_BYTES < BATCH_BYTES_MAX + FILTER_BYTES);
        changes += batch.changes.len();
        announcer.committed(batch, LogIndex(1));
    }
    assert_eq!(changes, 80);
}
