//! Subscribes and unsubscribes an existing session for an operator.

use cluster::proto::{self, ChangeSubscription, shard_command::Command, shard_response::Response};
use cluster::{Epoch, LogIndex, SessionDetails, Unannounced};
use mqtt_codec::ReasonCode;
use mqtt_topic::{SubscriptionFilter, TopicSpace};

use super::Operator;
use crate::cause::Cause;

/// Reason why a subscription was not changed.
#[derive(Debug)]
pub enum ChangeError {
    /// The session, or the subscription to remove, does not exist.
    NotFound(&'static str),
    /// The client may not have this subscription.
    Refused(String),
    /// The outcome is not known. The change can be repeated.
    Unconfirmed,
}

const NO_SUBSCRIPTION: ChangeError = ChangeError::NotFound("has no such subscription");

impl Operator {
    /// Subscribes if `change.qos` is set, and unsubscribes otherwise. The client id and the filter
    /// include their tenant prefix. `staff_of` is the tenant of the caller's token. Returns when
    /// all nodes route by the change.
    pub async fn change_subscription(
        &self,
        change: ChangeSubscription,
        staff_of: Option<&TopicSpace>,
    ) -> Result<(), ChangeError> {
        let filter = SubscriptionFilter::parse(change.filter.as_str().into())
            .map_err(|error| ChangeError::Refused(error.to_string()))?;
        if self.node.tenants().is_of_a_tenant(&change.client) {
            let tenant = change.client.split('/').next().unwrap_or_default();
            if TopicSpace::containing(filter.filter().as_str()).is_none_or(|space| space.name() != tenant) {
                return Err(ChangeError::Refused(format!(
                    "the filter is outside of the client's tenant: begin it with `{tenant}/`"
                )));
            }
        }
        let ops = self.node.cluster.ops();
        let session = ops
            .session(&change.client, 0)
            .await
            .map_err(|_| ChangeError::Unconfirmed)?;
        let session = session.ok_or(ChangeError::NotFound("is not connected and has no session"))?;
        if !session.facts.connected {
            if change.qos.is_some() {
                let is_new = session
                    .subscriptions
                    .iter()
                    .all(|known| known.filter != change.filter);
                self.check_offline(&change.filter, &filter, &session, is_new)
                    .map_err(|reason| ChangeError::Refused(reason.to_owned()))?;
                if is_new {
                    let tenant = staff_of.map(|space| self.tenant(space.clone()));
                    let admitted = self
                        .node
                        .admit_absent_subscription(tenant.as_deref(), &change.filter);
                    let refusal = |limited| ChangeError::Refused(Cause::limited(limited).to_string());
                    admitted.await.map_err(refusal)?;
                }
            }
            return self.change_offline(change).await;
        }
        let node = session.facts.owner.unwrap_or_default().node_id();
        let code = ops
            .change_subscription(node, change)
            .await
            .ok_or(ChangeError::Unconfirmed)?;
        let is = |known: ReasonCode| code == known as u32;
        if code <= ReasonCode::GrantedQoS2 as u32 {
            Ok(())
        } else if is(ReasonCode::NoSubscriptionExisted) {
            Err(NO_SUBSCRIPTION)
        } else if is(ReasonCode::UnspecifiedError) || is(ReasonCode::ImplementationSpecificError) {
            Err(ChangeError::Unconfirmed)
        } else if is(ReasonCode::NotAuthorized) {
            Err(ChangeError::Refused(
                "the client may not subscribe to this filter".to_owned(),
            ))
        } else {
            Err(ChangeError::Refused(format!(
                "refused with reason code 0x{code:02X}: see `flotilla ctl refusals`"
            )))
        }
    }

    /// Checks the limits, with those of the kinds that the session's user belongs to. The access
    /// rules are applied when the client returns.
    fn check_offline(
        &self,
        name: &str,
        filter: &SubscriptionFilter,
        session: &SessionDetails,
        is_new: bool,
    ) -> Result<(), &'static str> {
        let limits = self.node.limits_of(&self.principal_of(&session.facts, None));
        if filter.share().is_some() || name.split('/').any(|level| level.starts_with("$stream")) {
            Err("only a connected client can join a worker group or read a stream")
        } else if name.len() > limits.topic_bytes_max.into()
            || filter.filter().levels() > limits.topic_levels_max.into()
        {
            Err("the filter exceeds limits.topic_bytes_max or limits.topic_levels_max")
        } else if is_new && session.facts.subscriptions >= limits.subscriptions_per_client_max.into() {
            Err("the client has reached limits.subscriptions_per_client_max")
        } else {
            Ok(())
        }
    }

    async fn change_offline(&self, change: ChangeSubscription) -> Result<(), ChangeError> {
        let cluster = &self.node.cluster;
        let ChangeSubscription { client, filter, qos } = change;
        let shard = cluster.shards().shard_of_client(&client);
        let epoch = Epoch::MAX.0;
        let command = match qos {
            Some(qos) => Command::Subscribe(proto::Subscribe {
                client,
                epoch,
                subscriptions: vec![proto::Subscription {
                    filter: filter.clone(),
                    qos: qos.min(self.node.config.mqtt.maximum_qos.into()),
                    ..Default::default()
                }],
            }),
            None => Command::Unsubscribe(proto::Unsubscribe {
                client,
                epoch,
                filters: vec![filter.clone()],
                ..Default::default()
            }),
        };
        let answer = cluster.shards().request(shard, cluster::command(command)).await;
        match answer.ok().and_then(|answer| answer.response) {
            Some(Response::Done(done)) if done.existed == [false] => Err(NO_SUBSCRIPTION),
            Some(Response::Done(_)) => Ok(()),
            Some(Response::Subscribed(stored)) => {
                let routes = Unannounced {
                    shard,
                    filters: stored.unannounced,
                    version: LogIndex(stored.index),
                };
                let announced = cluster.routes().announced(&[&filter], Some(routes)).await;
                announced.map_err(|_| ChangeError::Unconfirmed)
            }
            _ => Err(ChangeError::Unconfirmed),
        }
    }
}
