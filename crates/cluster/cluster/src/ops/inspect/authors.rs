//! The identities of connected clients, which only the node of a connection knows. An identity
//! (user, address, groups, claims, certificate) travels as an `Author`, the form in which wills
//! store it.

use std::collections::HashMap;

use cluster_proto::inspect::Question;
use cluster_proto::{Author, ClientIds, SessionFacts};
use futures_util::future::join_all;

use super::super::Ops;
use super::connections::clients_by_node;

/// The most clients in one request to a node. An identity has up to 4 KiB.
const CLIENTS_PER_QUESTION: usize = 250;

impl Ops {
    /// The identities of the connected ones among these sessions, by client id. The clients of a
    /// node that does not answer are missing.
    pub async fn authors(&self, sessions: &[SessionFacts]) -> HashMap<String, Author> {
        let asked = clients_by_node(sessions)
            .into_iter()
            .map(async |(node, clients)| {
                let mut found = Vec::new();
                for clients in clients.chunks(CLIENTS_PER_QUESTION) {
                    let question = Question::Authors(ClientIds {
                        clients: clients.to_vec(),
                    });
                    let Some(answer) = self.ask_node(node, &question).await else {
                        break;
                    };
                    found.extend(clients.iter().cloned().zip(answer.authors));
                }
                found
            });
        let found = join_all(asked).await.into_iter().flatten();
        found.filter(|(_, author)| !author.address.is_empty()).collect()
    }
}
