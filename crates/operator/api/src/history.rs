//! The last hour of the cluster, as one node has recorded it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{Alarm, Severity};

/// Selects samples.
#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
pub struct HistoryQuery {
    /// Only samples after this time, in milliseconds since 1970. Incidents are always complete.
    pub after_ms: u64,
}

/// Samples and incidents.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct History {
    /// The node's time in milliseconds since 1970.
    pub now_ms: u64,
    /// Time between two samples.
    pub interval_s: u64,
    /// Samples, oldest first.
    pub samples: Vec<Sample>,
    /// Incidents, newest first.
    pub incidents: Vec<Incident>,
}

/// The cluster at one time. Also the format of a line in the history file.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[schema(as = HistorySample)]
pub struct Sample {
    /// Time in milliseconds since 1970.
    #[schema(required)]
    pub at_ms: u64,
    /// Connected clients.
    #[schema(required)]
    pub connections: u64,
    /// Sessions of connected and offline clients.
    #[schema(required)]
    pub sessions: u64,
    /// Messages queued for sessions.
    #[schema(required)]
    pub queued_messages: u64,
    /// Unfinished messages of all groups of shared subscriptions. `None` if a partition did not
    /// answer.
    #[schema(required)]
    pub backlog: Option<u64>,
    /// The largest backlogs by the name of their group, at most 16. Empty ones are left out.
    #[schema(required)]
    pub backlogs: BTreeMap<String, u64>,
    /// Resident memory of the node that uses the most.
    #[schema(required)]
    pub resident_bytes_max: u64,
    /// `None` in the first sample after a start.
    #[schema(required)]
    pub per_second: Option<Rates>,
    /// Names of the members that did not respond.
    #[schema(required)]
    pub nodes_down: Vec<String>,
    /// Names of the members that have restarted since they last responded.
    #[schema(required)]
    pub nodes_restarted: Vec<String>,
    /// The most severe alarms.
    #[schema(required)]
    pub alarms: Vec<SampledAlarm>,
}

/// Growth of the counters of all nodes, per second.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Rates {
    /// PUBLISH packets received from clients.
    #[schema(required)]
    pub messages_received: f32,
    /// PUBLISH packets sent to clients.
    #[schema(required)]
    pub messages_sent: f32,
    /// Messages that were dropped instead of delivered.
    #[schema(required)]
    pub messages_dropped: f32,
    /// Bytes received from clients.
    #[schema(required)]
    pub bytes_received: f32,
    /// Bytes sent to clients.
    #[schema(required)]
    pub bytes_sent: f32,
}

/// An alarm without its advice, which only applies while it lasts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SampledAlarm {
    /// Severity.
    #[schema(required, value_type = Severity)]
    pub severity: String,
    /// Identifier for programs.
    #[schema(required)]
    pub name: String,
    /// The condition in a few words.
    #[schema(required)]
    pub title: String,
    /// Path of the runbook on the admin listener of any node.
    #[schema(required)]
    pub runbook_url: String,
    /// Path of the dashboard's page about its object. Empty if there is none.
    #[schema(required)]
    pub page_url: String,
}

impl From<Alarm> for SampledAlarm {
    fn from(alarm: Alarm) -> Self {
        Self {
            severity: alarm.severity.as_str().to_owned(),
            name: alarm.name,
            title: alarm.title,
            runbook_url: alarm.runbook_url,
            page_url: alarm.page_url,
        }
    }
}

/// A period in which a problem raised an alarm.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Incident {
    /// The latest alarm.
    #[serde(flatten)]
    pub alarm: SampledAlarm,
    /// Titles of the alarms that the problem raised before, by their names.
    pub earlier: BTreeMap<String, String>,
    /// Time of the first sample with the alarm.
    pub since_ms: u64,
    /// Time of the first sample without the alarm. `None` while it lasts.
    #[schema(required)]
    pub until_ms: Option<u64>,
}
