//! Reads the members of shared subscriptions in pieces, so that other tasks can run.

use cluster_proto::ShareMember;

use super::super::Ops;

const MEMBERS_PER_BATCH: usize = 1_000;

/// A cursor over the members of shared subscriptions, sorted by filter and client id. In a
/// single-node cluster, it finds only the connected ones.
pub(super) struct ShareMembers<'a> {
    ops: &'a Ops,
    /// Filter and client id of the member after which the next piece begins.
    behind: (String, String),
    piece: std::vec::IntoIter<(String, ShareMember)>,
}

impl<'a> ShareMembers<'a> {
    /// Starts after the last member of a filter: appending NUL gives the next possible filter.
    pub(super) fn after(ops: &'a Ops, filter: &str) -> Self {
        Self {
            ops,
            behind: (format!("{filter}\0"), String::new()),
            piece: Vec::new().into_iter(),
        }
    }

    /// The next member, with its filter including `$share/<group>/`.
    pub(super) async fn next(&mut self) -> Option<(String, ShareMember)> {
        if self.piece.len() == 0 {
            tokio::task::yield_now().await;
            let piece = self.read_piece();
            let (filter, member) = piece.last()?;
            self.behind = (filter.clone(), member.client.clone());
            self.piece = piece.into_iter();
        }
        self.piece.next()
    }

    fn read_piece(&self) -> Vec<(String, ShareMember)> {
        if self.ops.local.is_alone() {
            return self
                .ops
                .routes
                .announcer
                .members_after(&self.behind, MEMBERS_PER_BATCH);
        }
        self.ops.meta.read(|state| {
            let names = state.share_members_after(&self.behind.0, &self.behind.1);
            let members = names.filter_map(|(filter, client)| {
                Some((filter.to_owned(), state.share_member(filter, client)?))
            });
            members.take(MEMBERS_PER_BATCH).collect()
        })
    }
}
