//! The followers that get a notice at once, later, or never.

use std::sync::Arc;

use cluster_proto::{NodeId, raft as proto};
use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::time::{Instant, timeout};

use super::{CommitNotices, NOTICE_DELAY_MAX, Readers, Request};
use crate::raft::convert::{entry, log_id, vote};

fn notice(index: u64) -> Request {
    Request {
        vote: vote(&proto::Vote::default()),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: Some(log_id(&proto::LogId { leader: None, index })),
    }
}

/// The requests for a follower that knows of commit 1.
fn follower(notices: &Arc<CommitNotices>, node: u64, later: Vec<Request>) -> BoxStream<'static, Request> {
    let requests = stream::iter([notice(1)])
        .chain(stream::iter(later))
        .chain(stream::pending());
    let mut requests = Arc::clone(notices).thin_out(NodeId(node), requests.boxed());
    assert_eq!(told_now(&mut requests), Some(1));
    requests
}

fn told_now(requests: &mut BoxStream<'static, Request>) -> Option<u64> {
    Some(requests.next().now_or_never()??.leader_commit?.index)
}

#[tokio::test(start_paused = true)]
async fn only_readers_are_told_at_once() {
    let notices = Arc::new(CommitNotices::default());
    let mut followers = [1, 2].map(|node| follower(&notices, node, vec![notice(2)]));
    assert_eq!(followers.each_mut().map(told_now), [None, None]);
    notices.send(2, &Readers::Only(vec![NodeId(1)]));
    assert_eq!(followers.each_mut().map(told_now), [Some(2), None]);
    notices.send(2, &Readers::All);
    assert_eq!(followers.each_mut().map(told_now), [None, Some(2)]);
}

#[tokio::test(start_paused = true)]
async fn an_entry_for_all_is_told_at_once_and_later_ones_within_the_limit() {
    let notices = Arc::new(CommitNotices::default());
    let mut requests = follower(&notices, 1, vec![notice(2), notice(3), notice(4)]);
    notices.note_entry(2);
    assert_eq!(told_now(&mut requests), Some(2));
    let began = Instant::now();
    let late = timeout(2 * NOTICE_DELAY_MAX, requests.next()).await.unwrap();
    assert_eq!(late.unwrap().leader_commit.unwrap().index, 4);
    assert_eq!(began.elapsed(), NOTICE_DELAY_MAX);
}

#[tokio::test(start_paused = true)]
async fn the_next_entries_replace_a_notice() {
    let blank = proto::Entry {
        log_id: Some(proto::LogId::default()),
        payload: Some(proto::entry::Payload::Blank(proto::Blank {})),
    };
    let mut next = notice(3);
    next.entries.push(entry(blank).unwrap());
    let mut requests = follower(&Arc::default(), 1, vec![notice(2), next]);
    assert_eq!(told_now(&mut requests), Some(3));
    assert!(timeout(2 * NOTICE_DELAY_MAX, requests.next()).await.is_err());
}
