//! Options of a mosquitto.conf without a corresponding configuration key, and the advice for each.

use super::line::Line;

/// Options whose files are named by the new configuration, too.
pub(super) const FILES: [&str; 9] = [
    "certfile",
    "keyfile",
    "cafile",
    "crlfile",
    "password_file",
    "acl_file",
    "bridge_cafile",
    "bridge_certfile",
    "bridge_keyfile",
];

/// The error for an option that is not known.
pub(super) const UNKNOWN: &str =
    "unknown, so it may restrict clients: check its effect, and remove it from a copy of the file";

/// How an option relates to this broker.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Counterpart {
    /// The behaviour is the same without any configuration.
    Same,
    /// A detail differs. Contains the advice.
    Other(&'static str),
    /// Something that clients or operators may have used is missing. Contains the advice.
    Missing(&'static str),
    /// The option restricts clients, and has no equivalent: without it, they could do more than
    /// before.
    Needed(&'static str),
}

/// Whether an option configures a bridge if it follows `connection`.
pub(super) fn is_bridge_option(key: &str) -> bool {
    const BRIDGE_OPTIONS: [&str; 21] = [
        "address",
        "addresses",
        "topic",
        "cleansession",
        "local_cleansession",
        "clientid",
        "keepalive_interval",
        "idle_timeout",
        "notifications",
        "notifications_local_only",
        "notification_topic",
        "password",
        "username",
        "remote_clientid",
        "remote_username",
        "remote_password",
        "restart_timeout",
        "round_robin",
        "start_type",
        "threshold",
        "try_private",
    ];
    BRIDGE_OPTIONS.contains(&key) || key.starts_with("bridge_") || key.starts_with("local_")
}

/// Finds the counterpart of a bridge's option without a corresponding configuration key.
pub(super) fn bridge_counterpart(line: &Line<'_>) -> Counterpart {
    use Counterpart::{Missing, Other, Same};
    let is_on = line.boolean().unwrap_or(true);
    match line.key {
        // They only matter for further addresses and a lazy start, which are reported.
        "round_robin" | "idle_timeout" | "threshold" => Same,
        "bridge_attempt_unsubscribe" | "local_clientid" => Same,
        "bridge_insecure" | "bridge_require_ocsp" if !is_on => Same,
        "try_private" if is_on => Same,
        "start_type" if line.word() == "automatic" => Same,
        "bridge_tls_version" if line.word() == "tlsv1.2" => Same,
        "try_private" => Other("not configurable: the bridge bit is tried where it is needed"),
        "restart_timeout" => Other("not configurable: the bridge reconnects with an exponential back-off"),
        "start_type" => Missing("not supported: the bridge stays connected, and always reconnects"),
        "local_username" | "local_password" => {
            Missing("not supported: access rules do not apply to a bridge, so check `from` and `subscribe`")
        }
        "bridge_insecure" => Missing(
            "not supported: the remote broker's certificate has to name the host in `url`, or `tls_server_name`",
        ),
        "bridge_require_ocsp" => {
            Missing("not supported: a revoked certificate of the remote broker is accepted")
        }
        "bridge_tls_version" => Missing("not configurable: the bridge accepts TLS 1.2 and 1.3"),
        "bridge_bind_address" => Missing("not supported: the routing table chooses the local address"),
        _ => Missing("not converted: see `docs/guides/bridges.md` for the keys of a bridge"),
    }
}

/// Finds the counterpart of an option without a corresponding configuration key.
pub(super) fn counterpart(line: &Line<'_>) -> Counterpart {
    use Counterpart::{Missing, Other, Same};
    let is_on = line.boolean().unwrap_or(true);
    match line.key {
        "persistence"
        | "set_tcp_nodelay"
        | "connection_messages"
        | "log_timestamp"
        | "retry_interval"
        | "store_clean_interval"
        | "autosave_interval"
        | "autosave_on_changes"
        | "max_log_entries"
        | "retained_persistence"
        | "packet_buffer_size"
        | "max_topic_alias_broker"
        | "auth_plugin_deny_special_chars" => Same,
        "allow_zero_length_clientid" if is_on => Same,
        "queue_qos0_messages" | "upgrade_outgoing_qos" | "check_retain_source" if !is_on => Same,
        "disable_client_cert_date_checks" | "enable_control_api" if !is_on => Same,
        "allow_duplicate_messages" if !is_on => Same,
        "allow_duplicate_messages" => Other("overlapping subscriptions get one copy of a message"),
        "enable_control_api" => Other("there is no `$CONTROL` topic: use `flotilla ctl`"),
        "pid_file" => Other("no such file is written: let the service manager track the process"),
        "upgrade_outgoing_qos" => Missing(
            "not supported: a QoS 0 message keeps its QoS, so absent clients miss it; publish with QoS 1",
        ),
        "persistence_location" | "persistence_file" => Other(
            "`--db` imports sessions and retained messages; Flotilla stores its data in `node.data_dir`",
        ),
        "user" => Other(
            "set the user when you start Flotilla: `User=` in the systemd unit, or `--user` of the container",
        ),
        "log_dest"
        | "log_facility"
        | "log_timestamp_format"
        | "websockets_log_level"
        | "connection_messages_format" => {
            Other("the log is written to standard error, for journald or the container runtime")
        }
        "ciphers" | "ciphers_tls1.3" | "dhparamfile" => {
            Other("not configurable: TLS 1.2 and 1.3 with secure cipher suites")
        }
        "websockets_headers_size" => Other("not configurable: the limit suits all browsers"),
        "auto_id_prefix" | "listener_auto_id_prefix" => Other("assigned client ids begin with `flotilla-`"),
        "check_retain_source" => {
            Other("not supported: retained messages are kept if their publisher loses its permission")
        }
        "max_inflight_bytes" => {
            Other("not supported: use `limits.in_flight_max`, which limits the number of messages")
        }
        "queue_qos0_messages" => Missing(
            "not supported: QoS 0 messages are not queued for offline clients; use QoS 1. For bridges, remove `age_max`",
        ),
        "retain_expiry_interval" => Missing(
            "not supported: to let retained messages expire, publish them with a Message Expiry \
             Interval (MQTT 5.0)",
        ),
        "http_dir" => Missing("not supported: use a web server for static files"),
        "tls_engine" | "tls_engine_kpass_sha1" | "tls_keyform" => {
            Missing("not supported: private keys are only read from PEM files (`key`)")
        }
        "psk_file" => Missing("pre-shared keys are not supported: use client certificates (`client_ca`)"),
        "disable_client_cert_date_checks" => Missing("not supported: expired certificates are refused"),
        _ => restriction(line),
    }
}

/// Finds the counterpart of an option that restricts clients. An unknown one may do so too.
fn restriction(line: &Line<'_>) -> Counterpart {
    use Counterpart::{Missing, Needed, Same};
    let is_listed = |item: &str| line.text().split([',', ' ', '\t']).any(|listed| listed == item);
    match line.key {
        "tls_version" if ["tlsv1", "tlsv1.1", "tlsv1.2"].contains(&line.word()) => Same,
        "tls_version" => {
            Needed("TLS 1.2 cannot be turned off: to accept it, remove this line from a copy of the file")
        }
        "accept_protocol_versions" if ["3", "4", "5"].into_iter().all(is_listed) => Same,
        "accept_protocol_versions" => {
            Needed("MQTT 3.1, 3.1.1 and 5.0 are always accepted: remove this line from a copy of the file")
        }
        "allow_zero_length_clientid" => {
            Missing("not configurable: clients without a client id get one assigned")
        }
        "global_max_clients" | "global_max_connections" => {
            Missing("not converted: see `limits.sessions_max` and `limits.connections_max`")
        }
        "enable_proxy_protocol" | "proxy_protocol_v2_require_tls" => Needed(
            "not converted: set `proxy_protocol` and `proxy_trusted` of the listener, and remove this \
             line from a copy of the file",
        ),
        "clientid_prefixes" => Needed(
            "not supported: use `auth.client_ids = \"user-prefix\"`, which requires that client \
             ids start with the user name",
        ),
        _ => Needed(UNKNOWN),
    }
}

/// Parses a duration in seconds, hours, days, weeks, months or years, such as `14d` or `2m`.
pub(super) fn expiration_seconds(value: &str) -> Result<u64, String> {
    let wrong =
        || format!("`{value}` is not a duration in hours, days, weeks, months or years, such as `14d`");
    let unit = value.chars().last().ok_or_else(wrong)?;
    let count: u64 = value[..value.len() - unit.len_utf8()]
        .parse()
        .map_err(|_| wrong())?;
    let hours = match unit {
        's' => return Ok(count),
        'h' => 1,
        'd' => 24,
        'w' => 24 * 7,
        'm' => 24 * 30,
        'y' => 24 * 365,
        _ => return Err(wrong()),
    };
    Ok(count.saturating_mul(hours).saturating_mul(3600))
}
