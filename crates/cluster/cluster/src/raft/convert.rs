//! Conversions between openraft's types and the messages on disk, which must outlive any version of
//! openraft.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use cluster_proto::NodeId;
use cluster_proto::raft as proto;
use openraft::entry::RaftEntry;
use openraft::impls::{BasicNode, leader_id_std};
use openraft::vote::RaftLeaderIdExt;
use openraft::{EntryPayload, RaftTypeConfig};

use super::types::{Entry, LogId, Membership, Payload, StoredMembership, TypeConfig, VoteOf};

type LeaderId = <TypeConfig as RaftTypeConfig>::LeaderId;

pub(crate) fn log_id(id: &proto::LogId) -> LogId {
    let leader = id.leader.unwrap_or_default();
    LogId::new(
        leader_id_std::LeaderId::new_committed(leader.term, leader.node),
        id.index,
    )
}

pub(crate) fn log_id_to_proto(id: &LogId) -> proto::LogId {
    // Standard Raft identifies a committed leader by its term alone.
    proto::LogId {
        leader: Some(proto::LeaderId {
            term: id.leader_id.term,
            node: 0,
        }),
        index: id.index,
    }
}

pub(crate) fn vote(vote: &proto::Vote) -> VoteOf {
    let leader = vote.leader.unwrap_or_default();
    if vote.committed {
        VoteOf::new_committed(leader.term, NodeId(leader.node))
    } else {
        VoteOf::new(leader.term, NodeId(leader.node))
    }
}

pub(crate) fn vote_to_proto(vote: &VoteOf) -> proto::Vote {
    let LeaderId { term, voted_for, .. } = vote.leader_id;
    proto::Vote {
        leader: Some(proto::LeaderId {
            term,
            node: voted_for.0,
        }),
        committed: vote.committed,
    }
}

pub(crate) fn membership(membership: &proto::Membership) -> Membership {
    let configs: Vec<BTreeSet<NodeId>> = membership
        .configs
        .iter()
        .map(|voters| NodeId::decode_all(&voters.ids))
        .collect();
    let nodes: BTreeMap<NodeId, BasicNode> = membership
        .nodes
        .iter()
        .map(|node| (NodeId(node.id), BasicNode::new(&node.address)))
        .collect();
    // Only a group that was never initialized has an invalid membership: an empty one.
    Membership::new(configs, nodes).unwrap_or_default()
}

pub(crate) fn membership_to_proto(membership: &Membership) -> proto::Membership {
    let configs = membership.get_joint_config().iter();
    proto::Membership {
        configs: configs
            .map(|voters| proto::Voters {
                ids: NodeId::encode_all(voters),
            })
            .collect(),
        nodes: membership
            .nodes()
            .map(|(id, node)| proto::Node {
                id: id.0,
                address: node.addr.clone(),
            })
            .collect(),
    }
}

pub(crate) fn stored_membership(stored: &proto::StoredMembership) -> StoredMembership {
    let members = stored.membership.as_ref().map(membership).unwrap_or_default();
    StoredMembership::new(stored.log_id.as_ref().map(log_id), members)
}

pub(crate) fn entry(entry: proto::Entry) -> io::Result<Entry> {
    let id = entry
        .log_id
        .as_ref()
        .map(log_id)
        .ok_or_else(|| io::Error::other("a log entry has no id"))?;
    let payload = match entry.payload {
        Some(proto::entry::Payload::Normal(bytes)) => EntryPayload::Normal(bytes.into()),
        Some(proto::entry::Payload::Membership(members)) => EntryPayload::Membership(membership(&members)),
        Some(proto::entry::Payload::Blank(_)) => EntryPayload::Blank,
        // Stop the group at an unknown kind of entry. If it were skipped, replicas would differ.
        None => {
            return Err(io::Error::other(format!(
                "log entry {} has a kind that this version of flotilla does not know",
                id.index
            )));
        }
    };
    Ok(Entry::new(id, payload))
}

pub(crate) fn entry_to_proto(entry: Entry) -> proto::Entry {
    let payload = match entry.payload {
        EntryPayload::Blank => proto::entry::Payload::Blank(proto::Blank {}),
        EntryPayload::Normal(Payload { bytes, .. }) => proto::entry::Payload::Normal(bytes),
        EntryPayload::Membership(members) => proto::entry::Payload::Membership(membership_to_proto(&members)),
    };
    proto::Entry {
        log_id: Some(log_id_to_proto(&entry.log_id)),
        payload: Some(payload),
    }
}
