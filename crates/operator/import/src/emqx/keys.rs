//! Judges the settings that the import does not convert. A key that is not listed here is an error,
//! since it may restrict clients.

use super::super::findings::Severity::{Error, Note, Warning};
use super::super::findings::{Findings, Severity};
use super::listeners::Listener;
use super::settings::{LIST, Settings};

/// Settings with the same consequence. Each of the `keys` includes everything below it. `*` is any
/// name, `L` any listener, and `zones.NAME.` may precede a key.
struct UnsupportedKeys {
    severity: Severity,
    keys: &'static str,
    text: &'static str,
}

/// Values that turn a feature off. A listed key with one of them is only noted.
const OFF: [&str; 8] = [
    "false", "off", "disable", "disabled", "none", "infinity", "", LIST,
];

/// Last parts of keys that tune sessions, and so decide on no login or topic wherever they stand.
const SESSION_TUNING: &str = "max_mqueue_len mqueue_store_qos0 mqueue_priorities mqueue_default_priority \
    max_inflight max_awaiting_rel await_rel_timeout retry_interval session_expiry_interval upgrade_qos \
    idle_timeout keepalive_backoff keepalive_multiplier server_keepalive max_topic_alias";

/// The first matching key decides.
const GROUPS: &[UnsupportedKeys] = &[
    UnsupportedKeys {
        severity: Note,
        keys: "node cluster rpc log dashboard api_key management license telemetry prometheus statsd \
               opentelemetry sysmon os_mon vm_mon alarm stats trace slow_subs topic_metrics conn_congestion \
               force_gc crl_cache crl_cache_http_timeout crl_cache_refresh_interval durable_storage config \
               config_backup_interval plugins.install_dir plugins.check_interval plugins.expand_plugins_dir \
               modules.loaded_file module.slow_subs module.presence module.rewrite module.subscription \
               loaded.emqx_management loaded.emqx_dashboard loaded.emqx_recon loaded.emqx_telemetry \
               loaded.emqx_modules loaded.emqx_prometheus loaded.emqx_statsd loaded.emqx_reloader \
               loaded.emqx_mod_topic_metrics loaded.emqx_mod_slow_subs loaded.emqx_mod_trace",
        text: "not converted: they operate EMQX itself, and restrict no client",
    },
    UnsupportedKeys {
        severity: Note,
        keys: "L.acceptors L.tcp_options L.proxy_protocol_timeout L.parse_unit L.ssl_options.handshake_timeout \
               L.ssl_options.reuse_sessions L.ssl_options.secure_renegotiate L.ssl_options.client_renegotiation \
               L.ssl_options.gc_after_handshake L.ssl_options.hibernate_after L.ssl_options.log_level \
               L.ssl_options.cacerts L.ssl_options.partial_chain L.ssl_options.user_lookup_fun \
               L.ssl_options.middlebox_comp_mode L.ssl_options.session_tickets \
               L.ssl_options.ocsp.refresh_interval L.ssl_options.ocsp.refresh_http_timeout \
               L.ssl_options.ocsp.responder_url L.ssl_options.ocsp.issuer_pem L.ocsp_refresh_interval \
               L.ocsp_refresh_http_timeout L.ocsp_responder_url L.ocsp_issuer_pem L.crl_cache_urls \
               L.websocket.mqtt_piggyback L.websocket.compress L.websocket.deflate_opts \
               L.websocket.idle_timeout L.websocket.fail_if_no_subprotocol L.websocket.supported_subprotocols \
               L.websocket.verify_protocol_header L.websocket.validate_utf8 authorization.cache \
               authorization.node_cache authentication_settings.node_cache enable_acl_cache acl_cache_max_size \
               acl_cache_ttl acl_order auth_order broker.enable_session_registry broker.session_history_retain \
               broker.session_locking_strategy broker.route_batch_clean broker.perf broker.routing \
               broker.sys_heartbeat broker.shared_dispatch_ack_enabled mqtt.enable_stats mqtt.enable_ban \
               mqtt.force_gc_policy mqtt.hibernate_after mqtt.conn_congestion mqtt.latency_samples \
               mqtt.tcp_keepalive mqtt.keepalive_check_interval banned rule_engine.ignore_sys_message \
               rule_engine.jq_function_default_timeout rule_engine.jq_implementation_module L.tcp_backend \
               L.allow_log_packet_data_from mqtt.minor_gc_after mqtt.minor_gc_every durable_timers \
               *.builtin_record_count_refresh_interval retainer.max_dispatcher_queue_length \
               retainer.reindex_delivery_action",
        text: "not converted: tuning that has no counterpart, and restricts no client",
    },
    UnsupportedKeys {
        severity: Note,
        keys: "L.ssl_options.ciphers L.ssl_options.honor_cipher_order L.ssl_options.dhfile",
        text: "not configurable: TLS 1.2 and 1.3 with secure cipher suites",
    },
    UnsupportedKeys {
        severity: Note,
        keys: "mqtt.session_expiry_interval mqtt.retry_interval mqtt.await_rel_timeout mqtt.max_awaiting_rel \
               mqtt.server_keepalive mqtt.keepalive_backoff mqtt.keepalive_multiplier \
               mqtt.mqueue_store_qos0 mqtt.mqueue_default_priority mqtt.mqueue_type mqtt.response_information \
               mqtt.response_topic_prefix mqtt.shared_subscription_strategy \
               mqtt.shared_subscription_initial_sticky_pick broker.shared_subscription_strategy \
               broker.*.shared_subscription_strategy broker.shared_subscription_group force_shutdown \
               mqtt.force_shutdown_policy overload_protection durable_sessions session_persistence \
               persistent_session_store sys_topics retainer.backend.type retainer.backend.storage_type \
               retainer.backend.index_specs retainer.backend.enable retainer.msg_clear_interval \
               retainer.msg_clear_limit retainer.flow_control retainer.delivery_rate retainer.max_publish_rate \
               retainer.stop_publish_clear_msg retainer.allow_never_expire loaded.emqx_retainer \
               loaded.emqx_mod_presence flapping_detect_policy flapping_detect.window_time \
               flapping_detect.max_count flapping_detect.ban_time delayed.max_delayed_messages \
               psk_authentication.init_file psk_authentication.separator psk_authentication.chunk_size \
               authorization.include_mountpoint authorization.topic_template_allow *.ignore_backend_failures",
        text: "not converted: see the table in `docs/reference/import.md` for the differences",
    },
    UnsupportedKeys {
        severity: Note,
        keys: "loaded.emqx_rule_engine",
        text: "its rules are in the database of EMQX, and are not imported",
    },
    UnsupportedKeys {
        severity: Warning,
        keys: "L.websocket.max_frame_size L.limiter L.rate_limit L.max_conn_burst L.messages_burst \
               L.bytes_burst limiter mqtt.limiter mqtt.quota flapping_detect.enable mqtt.enable_flapping_detect \
               retainer.max_payload_size flapping_detect.by_clientid flapping_detect.by_username \
               flapping_detect.by_peerhost mqtt.max_connect_packet_size mqtt.max_connect_user_properties \
               mqtt.max_session_expiry_interval mqtt.subscription_max_qos_rules",
        text: "this limit is not converted: see `[limits]` in `docs/reference/configuration.md`",
    },
    UnsupportedKeys {
        severity: Warning,
        keys: "actions.*.*.local_topic bridges.*.*.local_topic actions.*.* bridges.*.* connectors.*.* \
               rule_engine bridges bridge connectors actions sources loaded.emqx_bridge_mqtt \
               loaded.emqx_web_hook",
        text: "not converted: see `docs/guides/integrations.md` for MQTT bridges, HTTP, PostgreSQL and Kafka",
    },
    UnsupportedKeys {
        severity: Warning,
        keys: "schema_registry gateway file_transfer mq streams ai mqtt.subscription_message_filter \
               auto_subscribe psk_authentication.enable L.psk_ciphers L.enable_ocsp_stapling \
               L.ssl_options.ocsp.enable_ocsp_stapling mqtt.exclusive_subscription mqtt.ignore_loop_deliver \
               mqtt.upgrade_qos mqtt.mqueue_priorities mqtt.message_expiry_interval mqtt.client_attrs_init \
               loaded.emqx_psk_file loaded.emqx_coap loaded.emqx_lwm2m \
               loaded.emqx_sn loaded.emqx_stomp loaded.emqx_exproto",
        text: "not supported: clients or services that use this feature need another way",
    },
    UnsupportedKeys {
        severity: Warning,
        keys: "retainer.msg_expiry_interval retainer.msg_expiry_interval_override",
        text: "not supported: a retained message expires only if its publisher sets a Message Expiry Interval",
    },
    UnsupportedKeys {
        severity: Warning,
        keys: "L.ssl_options.password",
        text: "encrypted keys are not supported: decrypt a copy with `openssl pkey`",
    },
    UnsupportedKeys {
        severity: Error,
        keys: "exhook plugins.states rewrite schema_validation message_transformation multi_tenancy \
               mqtt.clientid_override mqtt.namespace_as_mountpoint authentication.*.allowed_hosts \
               authorization.sources.*.allowed_hosts special_auth_module alias_enrichment_module loaded.*",
        text: "not supported, and it can restrict clients: replace it with access rules or `[auth.http]`, \
               and remove it from a copy of the file",
    },
];

/// Accounts for the zones that none of the converted listeners is in.
pub(super) fn dismiss_unused_zones(settings: &Settings, listeners: &[Listener<'_>]) {
    let used: Vec<String> = listeners.iter().map(Listener::zone).collect();
    for zone in settings.items("zones").iter().filter(|zone| !used.contains(zone)) {
        settings.dismiss(zone);
    }
}

/// Reports each setting that no conversion has read.
pub(super) fn report_rest(settings: &Settings, findings: &mut Findings) {
    for (path, setting) in settings.unaccounted() {
        let parts: Vec<&str> = path.split('.').collect();
        let Some((group, length)) = group_of(&parts) else {
            if SESSION_TUNING
                .split_whitespace()
                .any(|name| parts.ends_with(&[name]))
            {
                let text = "not converted: unknown in this place, but without effect on access";
                findings.warning(&setting.place, &setting.key, text);
                continue;
            }
            let text = "unknown, so it may restrict clients: check its effect, and remove it from a copy \
                        of the file";
            findings.error(&setting.place, &setting.key, text);
            continue;
        };
        let key = if setting.key == path {
            parts[..length].join(".")
        } else {
            setting.key.clone()
        };
        let is_zero = ["0", "0s"].contains(&setting.value.as_str());
        // Below the key, such as in the options of a hook, `false` does not turn the feature off.
        let is_whole = length == parts.len() || setting.value == LIST;
        if group.severity > Note && is_whole && (is_zero || OFF.contains(&setting.value.as_str())) {
            findings.note(&setting.place, &key, "not converted: no effect with this value");
        } else {
            findings.add(group.severity, &setting.place, &key, group.text);
        }
    }
}

/// Whether no setting below a path can change who may do what.
pub(super) fn is_unrelated_to_access(path: &str) -> bool {
    let sections = "cluster rpc log dashboard prometheus rule_engine bridges connectors actions sources";
    sections
        .split(' ')
        .any(|section| path.split('.').next() == Some(section))
}

/// The group of a path, and the number of its parts that the key covers.
fn group_of(parts: &[&str]) -> Option<(&'static UnsupportedKeys, usize)> {
    let (start, is_listener) = match parts {
        ["zones", _, _, ..] => (2, false),
        ["listeners", _, _, _, ..] => (3, true),
        _ => (0, false),
    };
    let covered = |key: &str| {
        let names = if is_listener {
            key.strip_prefix("L.")?.split('.')
        } else {
            key.split('.')
        };
        let own = parts.get(start..start + names.clone().count())?;
        let matches = names.zip(own).all(|(name, part)| name == "*" || name == *part);
        matches.then_some(start + own.len())
    };
    GROUPS
        .iter()
        .find_map(|group| Some((group, group.keys.split_whitespace().find_map(covered)?)))
}
