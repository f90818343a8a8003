//! Advice for keys that people know from Mosquitto, from EMQX, or from another section.

/// Familiar names, and the keys that stand for them here. The first key is the usual one.
const KEYS: &[(&str, &str)] = &[
    (
        "port host address listen listener bind_address",
        "listeners.bind admin.bind cluster.listen integrations.url",
    ),
    ("bind", "listeners.bind cluster.listen"),
    (
        "cert crt certificate certfile cert_file tls_cert",
        "listeners.cert admin.cert cluster.tls.certificate integrations.tls_cert",
    ),
    (
        "keyfile key_file private_key tls_key",
        "listeners.key admin.key cluster.tls.key integrations.tls_key",
    ),
    (
        "ca cafile ca_file cacertfile capath tls_ca",
        "listeners.client_ca cluster.tls.ca auth.http.ca integrations.tls_ca",
    ),
    ("crlfile", "listeners.client_crl"),
    (
        "require_certificate verify fail_if_no_peer_cert",
        "listeners.client_certificate",
    ),
    ("mqtt_path", "listeners.path"),
    ("topics", "integrations.from streams.filters"),
    ("retention", "streams.keep_for integrations.keep_for"),
    (
        "token tokens",
        "admin.write_tokens integrations.token_file auth.http.token_file",
    ),
    (
        "use_identity_as_username peer_cert_as_username",
        "auth.certificate_user",
    ),
    ("acl_file", "access.mosquitto_acl listeners.mosquitto_acl"),
    ("authorization", "access.rules"),
    ("authentication", "auth.order"),
    ("mount_point mountpoint", "tenants.from"),
    ("persistence persistence_location", "node.data_dir"),
    ("autosave_interval", "storage.checkpoint_interval"),
    (
        "max_connections",
        "limits.connections_max tenants.connections_max",
    ),
    ("max_conn_rate", "limits.connects_per_second_max"),
    ("messages_rate", "limits.publish_messages_per_second_max"),
    ("max_packet_size message_size_limit", "limits.packet_size_max"),
    ("max_inflight max_inflight_messages", "limits.in_flight_max"),
    ("max_awaiting_rel", "limits.receive_maximum"),
    ("max_keepalive server_keepalive", "limits.keep_alive_max"),
    ("max_clientid_len", "limits.client_id_bytes_max"),
    ("max_topic_levels", "limits.topic_levels_max"),
    ("max_topic_alias", "limits.topic_alias_maximum"),
    ("max_subscriptions", "limits.subscriptions_per_client_max"),
    ("max_retained_messages", "limits.retained_messages_max"),
    ("idle_timeout", "limits.connect_timeout"),
    (
        "persistent_client_expiration session_expiry_interval",
        "limits.session_expiry_max",
    ),
    ("max_queued_messages max_mqueue_len", "queues.messages_max"),
    ("max_queued_bytes", "queues.bytes_max"),
    ("memory_limit", "overload.memory_max"),
    ("max_qos max_qos_allowed", "mqtt.maximum_qos"),
    ("shared_subscription_strategy", "mqtt.shared_strategy"),
    ("log_type log_level", "log.level"),
    ("dashboard", "admin.bind"),
    ("discovery_strategy nodes peers", "cluster.seeds"),
];

/// Says what to write instead of an unknown key. A key of the same section is preferred.
pub(super) fn advice(section: &str, name: &str) -> Option<String> {
    let (_, paths) = KEYS
        .iter()
        .find(|(names, _)| names.split(' ').any(|known| known == name))?;
    let keys: Vec<_> = paths
        .split(' ')
        .filter_map(|path| path.rsplit_once('.'))
        .collect();
    if let Some((_, key)) = keys.iter().find(|(owner, _)| *owner == section) {
        return Some(format!("did you mean `{key}`?"));
    }
    let is_below = |owner: &str| owner.split_once('.').is_some_and(|(parent, _)| parent == section);
    let (owner, key) = keys.iter().find(|(owner, _)| is_below(owner)).or(keys.first())?;
    (*key != name).then(|| format!("did you mean `{key}` in {}?", heading(owner)))
}

/// The line that begins a section.
pub(super) fn heading(section: &str) -> String {
    if matches!(section, "listeners" | "streams") {
        format!("[[{section}]]")
    } else {
        format!("[{section}]")
    }
}

/// Recognizes the configuration of another broker in a file that is not TOML.
pub(super) fn advice_for_file(text: &str) -> Option<&'static str> {
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        match (words.next()?, words.next()?) {
            (_, value) if value.starts_with('=') => None,
            ("listener" | "persistence" | "log_dest" | "acl_file", _) => {
                Some("this looks like a file of Mosquitto: convert it with `flotilla import mosquitto`")
            }
            (_, "{") => Some("this looks like a file of EMQX: convert it with `flotilla import emqx`"),
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::super::keys;
    use super::*;

    #[test]
    fn every_recommended_key_exists() {
        for path in KEYS.iter().flat_map(|(_, paths)| paths.split(' ')) {
            let (section, key) = path.rsplit_once('.').unwrap();
            assert!(keys::key(keys::section(section).unwrap(), key).is_ok(), "{path}");
        }
    }
}
