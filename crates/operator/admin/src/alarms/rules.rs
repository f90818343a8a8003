//! The alarms that come from metrics. They use the series of the shipped Prometheus rules, but fire
//! sooner, because they wake nobody.

use std::collections::BTreeMap;

use api::Severity::{Critical, Warning};
use api::{Alarm, Severity};
use broker::operator::Operator;
use cluster::proto::AlarmCondition;

/// Maximum number of clients that an alarm names.
const CLIENTS_MAX: usize = 3;

pub(super) struct Rule {
    pub(super) name: &'static str,
    /// The Prometheus alert for the same condition, which names the runbook.
    pub(super) alert: &'static str,
    pub(super) severity: Severity,
    pub(super) metric: &'static str,
    /// A label, and its wanted values with `|` between them.
    pub(super) only: Option<(&'static str, &'static str)>,
    pub(super) subject: Subject,
    pub(super) test: Test,
    /// Seconds for which the test has to hold.
    pub(super) lasts_s: u64,
    /// Title and text may contain `{subject}` and `{value}`.
    title: &'static str,
    text: &'static str,
    /// The page of the dashboard, unless the subject has its own.
    page: &'static str,
}

/// The things that get an alarm of their own.
#[derive(Clone, Copy)]
pub(super) enum Subject {
    Node,
    Cluster,
    /// Each value of this label.
    Label(&'static str),
}

/// The condition on the series of one subject, and the value that it reports.
#[derive(Clone, Copy)]
pub(super) enum Test {
    /// Their sum is above 0.
    Positive,
    /// The sum of the series has reached this value.
    AtLeast(f64),
    /// Their sum is 0.
    Zero,
    /// The largest one is above this number of seconds.
    OlderThan(f64),
    /// Counters have grown in the last five minutes.
    Events,
    /// Their sum has grown by more than this in the last minute.
    GrowsBy(f64),
    /// Their sum is above 85 % of this other metric. The value is the percentage.
    NearLimit(&'static str),
    /// Over 1 % of a histogram's last minute is beyond this bucket. The value is the percentage.
    SlowerThan(&'static str),
}

const POSITIVE: Rule = Rule {
    name: "",
    alert: "",
    severity: Warning,
    metric: "",
    only: None,
    subject: Subject::Node,
    test: Test::Positive,
    lasts_s: 0,
    title: "",
    text: "",
    page: "",
};

pub(super) const RULES: &[Rule] = &[
    Rule {
        name: "integration_blocked",
        alert: "FlotillaIntegrationBlocked",
        severity: Critical,
        metric: "flotilla_integration_state",
        only: Some(("state", "blocked")),
        subject: Subject::Label("integration"),
        title: "Integration {subject} is blocked",
        text: "Its credentials, address, table or topic are wrong. It keeps its backlog. `flotilla ctl \
               integrations show {subject}` has the error.",
        ..POSITIVE
    },
    Rule {
        name: "memory_short",
        alert: "FlotillaOverloadShedding",
        severity: Critical,
        metric: "flotilla_overload_level",
        test: Test::AtLeast(2.0),
        title: "{subject} is short of memory",
        text: "It refuses new connections, and at overload level 3 it also drops QoS 0 messages, \
               until memory is free again.",
        ..POSITIVE
    },
    Rule {
        name: "disk_short",
        alert: "FlotillaDiskShort",
        severity: Critical,
        metric: "flotilla_storage_is_short",
        title: "The disk of {subject} is nearly full",
        text: "If stored data fills it, the cluster refuses new data. If other files do, the node \
               stops serving once the disk is full.",
        ..POSITIVE
    },
    Rule {
        name: "data_damaged",
        alert: "FlotillaDataDamaged",
        severity: Critical,
        metric: "flotilla_storage_damage",
        only: Some(("state", "found")),
        title: "{subject} has damaged files",
        text: "It replaces them if the cluster has a majority without it.",
        ..POSITIVE
    },
    Rule {
        name: "awaits_restore",
        alert: "FlotillaAwaitsRestore",
        metric: "flotilla_cluster_awaits_restore",
        subject: Subject::Cluster,
        title: "The cluster waits for a restore",
        text: "It admits no client, and runs no integration or timer. Run `flotilla ctl restore`, or \
               `flotilla ctl cluster open`.",
        ..POSITIVE
    },
    Rule {
        name: "copy_paused",
        alert: "FlotillaCopyPaused",
        metric: "flotilla_integrations_paused_in_copy",
        subject: Subject::Cluster,
        title: "This copy has {value} paused integrations",
        text: "They would reach the original's targets. Check each target, and run `flotilla ctl \
               integrations resume NAME`. With `pause` instead, it stays paused without this alarm.",
        ..POSITIVE
    },
    Rule {
        name: "backup_overdue",
        alert: "FlotillaBackupOverdue",
        metric: "flotilla_backup_overdue_seconds",
        subject: Subject::Cluster,
        test: Test::AtLeast(1.0),
        title: "The next backup is overdue by {value} s",
        text: "Check the job that runs `flotilla ctl backup`. Its flag `--alert-after` sets the time.",
        ..POSITIVE
    },
    Rule {
        name: "clients_missing",
        alert: "FlotillaConnectionsLost",
        metric: "flotilla_clients_missing",
        subject: Subject::Cluster,
        test: Test::AtLeast(10.0),
        lasts_s: 60,
        title: "{value} clients are missing",
        text: "They have lost their connections, and have not returned. Check their network, the load \
               balancer and `flotilla ctl refusals`.",
        page: "clients?connected=false",
        ..POSITIVE
    },
    Rule {
        name: "clients_locked_out",
        alert: "FlotillaLoginsRefused",
        metric: "flotilla_clients_locked_out",
        subject: Subject::Cluster,
        // The threshold applies to each node. A sum would count a device once for each node that it tries.
        test: Test::AtLeast(3.0),
        lasts_s: 30,
        title: "At least {value} known clients cannot log in",
        text: "They were accepted before. `flotilla ctl refusals --kind login` shows the reasons.",
        page: "refusals?kind=login",
        ..POSITIVE
    },
    Rule {
        name: "clients_kept_out",
        alert: "FlotillaClientIdsTaken",
        metric: "flotilla_connects_rejected_total",
        only: Some(("reason", "other_user")),
        subject: Subject::Cluster,
        test: Test::Events,
        title: "Clients are kept out: their ids belong to other users",
        text: "If a device has a new user, run `flotilla ctl clients disconnect ID --end-session`.",
        page: "refusals?kind=takeover",
        ..POSITIVE
    },
    Rule {
        name: "client_certificates_expiring",
        alert: "FlotillaClientCertificatesExpire",
        metric: "flotilla_client_certificates_expiring",
        subject: Subject::Cluster,
        // A sum would count a device once for each node that it has used.
        test: Test::AtLeast(1.0),
        title: "Client certificates expire soon: at least {value}",
        text: "These clients will be locked out. `flotilla ctl refusals --kind certificate` lists them.",
        page: "refusals?kind=certificate",
        ..POSITIVE
    },
    Rule {
        name: "dates_set_back",
        alert: "FlotillaDatesSetBack",
        metric: "flotilla_cluster_dates_set_back_seconds",
        subject: Subject::Cluster,
        test: Test::AtLeast(1.0),
        title: "The clocks were set back by {value} seconds",
        text: "Earlier messages keep their dates, so targets and streams may hold some in the future.",
        ..POSITIVE
    },
    Rule {
        name: "subscribers_stalled",
        alert: "FlotillaSubscribersStalled",
        metric: "flotilla_subscribers_stalled",
        subject: Subject::Cluster,
        title: "Subscribers have stalled: {value}",
        text: "They are connected, but have acknowledged no message for two minutes. Check whether \
               their applications hang.",
        page: "clients",
        ..POSITIVE
    },
    Rule {
        name: "messages_dropped",
        alert: "FlotillaMessagesDropped",
        metric: "flotilla_messages_dropped_total",
        only: Some((
            "reason",
            "queue_full|too_large|session_ended|declined|rate_limited|no_room|control_characters|unknown_alias",
        )),
        subject: Subject::Label("reason"),
        test: Test::Events,
        title: "Messages are dropped: {subject}",
        text: "{value} did not reach their receivers in the last five minutes. `flotilla ctl refusals \
               --kind drop` names the receivers.",
        page: "refusals?kind=drop",
        ..POSITIVE
    },
    Rule {
        name: "control_characters",
        alert: "FlotillaControlCharacters",
        metric: "flotilla_control_characters_total",
        subject: Subject::Cluster,
        test: Test::Events,
        title: "Messages have control characters",
        text: "Correct the publisher. `mqtt.control_characters` decides whether such a topic or property is \
               percent-encoded, refused, or sent unchanged, which stops some libraries.",
        page: "clients",
        ..POSITIVE
    },
    Rule {
        name: "clients_throttled",
        alert: "FlotillaClientsThrottled",
        metric: "flotilla_rate_limited_total",
        only: Some(("kind", "messages|bytes|delivered_messages|delivered_bytes|tenant")),
        subject: Subject::Cluster,
        test: Test::Events,
        title: "Clients are throttled",
        text: "Rate limits have delayed their messages in the last five minutes. `flotilla ctl refusals \
               --kind throttle` names the limits.",
        page: "refusals?kind=throttle",
        ..POSITIVE
    },
    Rule {
        name: "messages_denied",
        alert: "FlotillaMessagesDenied",
        metric: "flotilla_access_denied_total",
        only: Some(("action", "publish|resume")),
        subject: Subject::Label("action"),
        test: Test::Events,
        title: "Access is denied: {subject}",
        text: "Denials in the last five minutes: {value}. `flotilla ctl refusals` names the clients.",
        page: "refusals?kind=rule",
        ..POSITIVE
    },
    Rule {
        name: "slow_consumers",
        alert: "FlotillaSlowConsumers",
        metric: "flotilla_messages_dropped_total",
        only: Some(("reason", "qos0_congested")),
        test: Test::Events,
        title: "{subject} drops QoS 0 messages for slow clients",
        text: "It has dropped {value} in the last five minutes. `flotilla ctl refusals --kind drop` names \
               the receivers.",
        page: "refusals?kind=drop",
        ..POSITIVE
    },
    Rule {
        name: "forwarding_congested",
        alert: "FlotillaForwardingCongested",
        metric: "flotilla_messages_dropped_total",
        only: Some(("reason", "peer_congested")),
        test: Test::Events,
        title: "{subject} drops QoS 0 messages for a slow node",
        text: "It has dropped {value} in the last five minutes. Check the links between the nodes.",
        ..POSITIVE
    },
    Rule {
        name: "topic_checks_fail",
        alert: "FlotillaTopicChecksFail",
        metric: "flotilla_auth_http_topics_total",
        only: Some(("result", "unavailable")),
        test: Test::Events,
        title: "The login service does not answer {subject} about topics",
        text: "Refused messages and subscriptions in the last five minutes: {value}.",
        ..POSITIVE
    },
    Rule {
        name: "node_fenced",
        alert: "FlotillaNodeFenced",
        metric: "flotilla_fences_total",
        test: Test::Events,
        title: "{subject} has closed its connections",
        text: "It lost contact with the majority in the last five minutes.",
        ..POSITIVE
    },
    Rule {
        name: "subscriptions_unanswered",
        alert: "FlotillaSubscriptionsUnanswered",
        metric: "flotilla_subscribe_announcements_total",
        only: Some(("outcome", "failed")),
        test: Test::Events,
        title: "Subscriptions fail on {subject}",
        text: "Other nodes did not confirm {value} in the last five minutes.",
        ..POSITIVE
    },
    Rule {
        name: "acknowledgements_slow",
        alert: "FlotillaPublishAckSlow",
        metric: "flotilla_publish_ack_duration_seconds_bucket",
        test: Test::SlowerThan("1"),
        lasts_s: 90,
        title: "{subject} acknowledges slowly",
        text: "{value} % of its acknowledgements take over a second. Publishers wait for disks or for \
               another node.",
        ..POSITIVE
    },
    Rule {
        name: "sync_slow",
        alert: "FlotillaSyncSlow",
        metric: "flotilla_storage_sync_duration_seconds_bucket",
        test: Test::SlowerThan("0.25"),
        lasts_s: 90,
        title: "The disk of {subject} is slow",
        text: "{value} % of its syncs take over 250 ms. Acknowledgements wait for them.",
        ..POSITIVE
    },
    Rule {
        name: "reload_failed",
        alert: "FlotillaConfigReloadFailed",
        metric: "flotilla_config_last_reload_successful",
        test: Test::Zero,
        title: "{subject} could not load its changed files",
        text: "It uses the previous ones, and would not start with the new ones. `flotilla ctl config \
               reload` on that node shows the mistakes.",
        ..POSITIVE
    },
    Rule {
        name: "queues_near_limit",
        alert: "FlotillaQueueNearLimit",
        metric: "flotilla_queues_near_limit",
        subject: Subject::Cluster,
        title: "Queues are nearly full",
        text: "Sessions above 80 % of their limit: {value}. At a full queue, publishers are refused or \
               the session misses messages. `flotilla ctl clients behind` names the sessions.",
        page: "clients",
        ..POSITIVE
    },
    Rule {
        name: "queues_grow",
        alert: "FlotillaBacklogGrows",
        metric: "flotilla_queued_messages",
        subject: Subject::Cluster,
        test: Test::GrowsBy(1000.0),
        lasts_s: 300,
        title: "Queues grow by {value} messages a minute",
        text: "Subscribers with persistent sessions are offline or too slow. `flotilla ctl clients \
               behind` names them.",
        page: "clients",
        ..POSITIVE
    },
    Rule {
        name: "stream_space_short",
        alert: "FlotillaStreamSpaceRunsOut",
        metric: "flotilla_stream_disk_used_bytes",
        test: Test::NearLimit("flotilla_stream_disk_limit_bytes"),
        title: "Streams and backlogs use {value} % of their space on {subject}",
        text: "At `queues.disk_bytes_max`, the largest ones lose or refuse messages.",
        page: "streams",
        ..POSITIVE
    },
    Rule {
        name: "integration_retrying",
        alert: "FlotillaIntegrationRetrying",
        metric: "flotilla_integration_state",
        only: Some(("state", "retrying")),
        subject: Subject::Label("integration"),
        lasts_s: 15,
        title: "Integration {subject} is failing",
        text: "Its target is unreachable or busy. It keeps its backlog, and retries. `flotilla ctl \
               integrations show {subject}` has the error.",
        ..POSITIVE
    },
    Rule {
        name: "integration_unconfigured",
        alert: "FlotillaIntegrationUnconfigured",
        metric: "flotilla_integration_state",
        only: Some(("state", "unconfigured")),
        subject: Subject::Label("integration"),
        lasts_s: 15,
        title: "Integration {subject} is in no node's configuration",
        text: "It collects messages, and delivers none. Restore its section, or delete it.",
        ..POSITIVE
    },
    Rule {
        name: "integration_undeclared",
        alert: "FlotillaDeclarationFailed",
        severity: Critical,
        metric: "flotilla_integration_undeclared",
        subject: Subject::Label("integration"),
        lasts_s: 15,
        title: "Integration {subject} is not declared",
        text: "If it is new, it collects no messages. The node's log has the reason.",
        page: "integrations",
        ..POSITIVE
    },
    Rule {
        name: "streams_undeclared",
        alert: "FlotillaDeclarationFailed",
        severity: Critical,
        metric: "flotilla_config_streams_undeclared",
        lasts_s: 15,
        title: "{subject} has not declared {value} of its streams and groups",
        text: "New ones collect no messages. The node's log has the reason.",
        ..POSITIVE
    },
    Rule {
        name: "integration_differs",
        alert: "FlotillaIntegrationEntriesDiffer",
        metric: "flotilla_integration_differing_nodes",
        subject: Subject::Label("integration"),
        lasts_s: 120,
        title: "Nodes differ in the integration {subject}",
        text: "Its target or its messages may change when another node takes it over.",
        ..POSITIVE
    },
    Rule {
        name: "bridge_session_lost",
        alert: "FlotillaBridgeLostMessages",
        metric: "flotilla_integration_sessions_lost_total",
        subject: Subject::Label("integration"),
        test: Test::Events,
        title: "Bridge {subject} has lost its session",
        text: "The remote broker forgot it in the last five minutes, with the messages that waited \
               there.",
        ..POSITIVE
    },
    Rule {
        name: "bridge_messages_refused",
        alert: "FlotillaBridgeLostMessages",
        metric: "flotilla_integration_messages_total",
        only: Some(("result", "refused")),
        subject: Subject::Label("integration"),
        test: Test::Events,
        title: "Incoming messages of {subject} are refused",
        text: "This cluster did not accept {value} from the remote broker or Kafka in the last five minutes.",
        ..POSITIVE
    },
    Rule {
        name: "records_lost",
        alert: "FlotillaBridgeLostMessages",
        metric: "flotilla_integration_messages_total",
        only: Some(("result", "lost")),
        subject: Subject::Label("integration"),
        test: Test::Events,
        title: "Kafka has deleted records that {subject} had not read",
        text: "Its retention took {value} in the last five minutes. Keep records longer, or find out why \
               the integration was behind.",
        ..POSITIVE
    },
    Rule {
        name: "backlog_near_limit",
        alert: "FlotillaStreamNearLimit",
        metric: "flotilla_stream_backlog_bytes",
        subject: Subject::Label("stream"),
        test: Test::NearLimit("flotilla_stream_limit_bytes"),
        title: "The backlog of {subject} is near its size limit",
        text: "It loses messages at its `bytes_max`.",
        ..POSITIVE
    },
    Rule {
        name: "dead_letters",
        alert: "FlotillaDeadLetters",
        metric: "flotilla_stream_dead_letters",
        subject: Subject::Label("stream"),
        title: "{subject} has dead letters: {value}",
        text: "They have failed too often, or were rejected. They wait until you requeue or discard \
               them.",
        ..POSITIVE
    },
    Rule {
        name: "backlog_old",
        alert: "FlotillaBacklogOld",
        metric: "flotilla_stream_oldest_message_age_seconds",
        only: Some(("kind", "group")),
        subject: Subject::Label("stream"),
        test: Test::OlderThan(60.0),
        title: "A message has waited in {subject} for {value} s",
        text: "Its workers are absent, too slow, or do not acknowledge: the group's page lists the worst \
               one first. If it belongs to an integration, that is failing, paused or too slow.",
        ..POSITIVE
    },
    Rule {
        name: "backlog_grows",
        alert: "FlotillaBacklogOld",
        metric: "flotilla_stream_backlog_messages",
        subject: Subject::Label("stream"),
        test: Test::GrowsBy(100.0),
        lasts_s: 120,
        title: "The backlog of {subject} grows by {value} messages a minute",
        text: "Messages arrive faster than they are finished. Add workers, or check the target.",
        ..POSITIVE
    },
];

/// A few of the clients that a condition of this node affects.
pub(crate) fn clients_of(condition: &AlarmCondition, operator: &Operator) -> Vec<String> {
    match condition.rule.as_str() {
        "messages_dropped" => operator.drop_receivers(&condition.subject, CLIENTS_MAX),
        "slow_consumers" => operator.drop_receivers("qos0_congested", CLIENTS_MAX),
        "client_certificates_expiring" => operator.clients_with_ending_certificates(CLIENTS_MAX),
        "clients_kept_out" => operator.clients_kept_out(CLIENTS_MAX),
        "control_characters" => operator.publishers_of_control_characters(CLIENTS_MAX),
        "clients_throttled" => operator.throttled_clients(CLIENTS_MAX),
        "subscribers_stalled" => operator.stalled_clients(),
        _ => Vec::new(),
    }
}

/// Joins the conditions that the nodes report: one alarm for each rule and subject.
pub(crate) fn of_conditions<'a>(conditions: impl Iterator<Item = &'a AlarmCondition>) -> Vec<Alarm> {
    let mut values = BTreeMap::<(usize, &str), (u64, Vec<&str>)>::new();
    for condition in conditions {
        // A node with a later version may have more rules.
        let Some(index) = RULES.iter().position(|rule| rule.name == condition.rule) else {
            continue;
        };
        let (value, clients) = values.entry((index, &condition.subject)).or_default();
        for client in &condition.clients {
            if clients.len() < CLIENTS_MAX && !clients.contains(&client.as_str()) {
                clients.push(client.as_str());
            }
        }
        match RULES[index].test {
            Test::Positive | Test::Events | Test::GrowsBy(_) => *value += condition.value,
            _ => *value = condition.value.max(*value),
        }
    }
    let alarms = values.into_iter().map(|((index, subject), (value, clients))| {
        let rule = &RULES[index];
        let fill = |text: &str| {
            text.replace("{value}", &value.to_string())
                .replace("{subject}", subject)
        };
        let mut text = fill(rule.text);
        if !clients.is_empty() {
            text = format!("{text} Affected clients include: {}.", clients.join(", "));
        }
        let alarm = super::alarm(rule.severity, rule.name, rule.alert, fill(rule.title), text);
        match (rule.page, rule.subject) {
            ("", Subject::Node) => super::about_node(alarm, subject),
            ("", Subject::Label("stream")) => super::linked(alarm, "streams?name={subject}", subject),
            ("", Subject::Label("integration")) => {
                super::linked(alarm, "integrations?name={subject}", subject)
            }
            ("", _) => alarm,
            (page, _) => super::linked(alarm, page, subject),
        }
    });
    alarms.collect()
}
