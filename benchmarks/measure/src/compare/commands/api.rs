//! A client of one node's API. It keeps its connection, as a back end does.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use harness::{Cluster, LIMIT};
use serde_json::Value;
use ureq::Agent;
use ureq::http::Request;

pub(super) struct Api {
    agent: Agent,
    address: SocketAddr,
    authorization: String,
}

impl Api {
    /// Uses the node's local token.
    pub(super) fn of(cluster: &Cluster, node: usize) -> Result<Self> {
        let token = std::fs::read_to_string(cluster.data_dir(node).join("API_TOKEN"))?;
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .proxy(None)
            .timeout_recv_response(Some(LIMIT))
            .timeout_recv_body(Some(LIMIT));
        Ok(Self {
            agent: config.build().into(),
            address: cluster.admin_addr(node),
            authorization: format!("Bearer {}", token.trim()),
        })
    }

    /// Publishes messages, and returns the body of a successful answer.
    pub(super) async fn publish(&self, body: &Value) -> Result<String> {
        let request = Request::builder()
            .method("POST")
            .uri(format!("http://{}/api/v1/publish", self.address))
            .header("authorization", self.authorization.as_str())
            .header("content-type", "application/json")
            .body(body.to_string())?;
        let agent = self.agent.clone();
        let exchange = move || -> Result<String> {
            let mut response = agent.run(request)?;
            let answer = response.body_mut().read_to_string()?;
            let status = response.status();
            ensure!(status.is_success(), "the API answered {status}: {answer}");
            Ok(answer)
        };
        tokio::task::spawn_blocking(exchange).await?
    }
}
