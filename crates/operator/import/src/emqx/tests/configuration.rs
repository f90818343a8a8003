//! Files, listeners, limits and other keys.

use config::{AuthMethod, DeniedWill, DenyAction};

use super::*;

const CERTIFICATES: &str = "listeners.ssl.default.ssl_options {\n certfile = \"${EMQX_ETC_DIR}/cert.pem\"\n\
    keyfile = \"/opt/emqx/etc/key.pem\"\n cacertfile = \"etc/ca.pem\"\n verify = verify_peer\n fail_if_no_peer_cert = true\n}\n";
const BUILT_IN: &str = "{mechanism = password_based, backend = built_in_database}";

const VERSION_4: &str = "node.name = emqx@127.0.0.1\nallow_anonymous = false\nacl_nomatch = deny # strict\n\
    acl_file = etc/acl.conf\nmqtt.max_packet_size = 2MB\nzone.external.rate_limit.conn_messages_in = 100,10s\n\
    zone.internal.allow_anonymous = true\nzone.internal.bypass_auth_plugins = true\nzone.internal.enable_acl = off\n\
    include etc/listeners.conf\n";
const FILES_4: [(&str, &str); 2] = [
    (
        "etc/listeners.conf",
        "listener.tcp.external = 0.0.0.0:1883\nlistener.tcp.external.zone = external\n\
         listener.tcp.external.access.1 = allow all\nlistener.tcp.external.backlog = 1024\n\
         listener.tcp.internal = 127.0.0.1:11883\nlistener.tcp.internal.zone = internal\n",
    ),
    ("etc/acl.conf", "{allow, all, pubsub, [\"own/%u/#\"]}.\n"),
];

fn version_4(more: &[(&str, &str)]) -> Imported {
    imported(VERSION_4, &[&FILES_4[..], more].concat())
}

#[test]
fn listeners_and_limits_are_converted() {
    let conf = format!(
        "{CERTIFICATES}listeners.tcp.default {{ bind = \":::1884\", max_connections = 100, messages_rate = \"600/m\", zone = z }}\n\
         listeners.ssl.default {{ bind = \"127.0.0.1:8884\", max_connections = 200 }}\n\
         listeners.ws.default = marked_for_deletion\nlisteners.wss.default.enable = false\n\
         mqtt {{ max_qos_allowed = 1, max_subscriptions = 50, wildcard_subscription = false }}\nzones.z.mqtt.max_subscriptions = 5\n"
    );
    let config = imported(&conf, &[USERS]).clean().config();
    let binds: Vec<String> = config.listeners.iter().map(|one| one.bind.to_string()).collect();
    assert_eq!(binds, ["[::]:1884", "127.0.0.1:8884"]);
    assert!(
        config
            .listeners
            .iter()
            .all(|one| one.allow_anonymous == Some(false))
    );
    assert!(config.listeners[1].demands_certificates());
    assert_eq!(config.auth.order, [AuthMethod::Password]);
    assert_eq!(config.limits.connections_max, 300);
    assert_eq!(config.limits.publish_messages_per_second_max, config::Rate(10.0));
    assert_eq!(config.limits.subscriptions_per_client_max, 5);
    assert_eq!(config.limits.packet_size_max.get(), 1 << 20);
    assert!(config.mqtt.maximum_qos == 1 && !config.mqtt.wildcard_subscription_available);
}

#[test]
fn a_listener_with_an_unsupported_restriction_is_left_out() {
    for (line, name) in [
        ("mountpoint = \"${clientid}/\"", "mountpoint"),
        (
            "access_rules = [\"allow 10.0.0.0/8\", \"deny all\"]",
            "access_rules",
        ),
        ("authentication = [{backend = http}]", "authentication"),
        ("bind = everywhere", "bind"),
        ("ssl_options.enable_crl_check = true", "enable_crl_check"),
        ("ssl_options.versions = [tlsv1.3]", "versions"),
        ("ssl_options.depth = 0", "depth"),
        ("ssl_options.verify_peer_ext_key_usage = clientAuth", "key_usage"),
        ("ssl_options.cacertfile = null", "cacertfile"),
        ("ssl_options.keyfile = null", "example certificate"),
    ] {
        let mut result = imported(
            &format!("{CERTIFICATES}listeners.ssl.default {{ {line} }}\n"),
            &[USERS],
        );
        result.reports("warning", name);
        assert!(
            result.config().listeners.iter().all(|one| one.cert.is_none()),
            "{line}"
        );
    }
}

#[test]
fn unknown_keys_and_unsupported_restrictions_are_errors() {
    for (conf, name) in [
        ("future.lock = true", "future.lock"),
        ("mqtt.future_lock = false", "mqtt.future_lock"),
        ("zones.default.mqtt.future_lock = 1", "future_lock"),
        ("listeners.tcp.default.future_lock = 1", "future_lock"),
        ("listeners.tcp.default.enable = no", "enable"),
        ("authorization = ${strict}", "authorization"),
        ("authorization.no_match = ${strict}", "no_match"),
        (
            "authorization.sources = [{type = built_in_database}]",
            "built_in_database",
        ),
        (
            "authorization.sources = [{type = file, path = \"data/authz/acl.conf\"}]",
            "path",
        ),
        ("mqtt.max_packet_size = small", "max_packet_size"),
        ("exhook.servers = [{name = a, ssl.enable = false}]", "exhook"),
        ("rewrite = [{source_topic = a}]", "rewrite"),
        (
            "authentication = [{mechanism = password_based, backend = http}, BUILT_IN]",
            "authentication.1",
        ),
        (
            "authentication = [BUILT_IN]\nauthentication.1.user_id_type = clientid",
            "user_id_type",
        ),
        (
            "authentication = [BUILT_IN]\nauthentication.1.precondition = x",
            "precondition",
        ),
        (
            "authentication = [BUILT_IN]\nauthentication.1.future_lock = x",
            "future_lock",
        ),
        (
            "CERTIFICATES mqtt.peer_cert_as_username = cn",
            "peer_cert_as_username",
        ),
        (
            "CERTIFICATES mqtt.peer_cert_as_clientid = dn",
            "peer_cert_as_clientid",
        ),
    ] {
        let conf = conf
            .replace("BUILT_IN", BUILT_IN)
            .replace("CERTIFICATES", CERTIFICATES);
        imported(&conf, &[USERS, ("etc/acl.conf", "{allow, all}.")]).reports("error", name);
    }
}

#[test]
fn harmless_and_unused_settings_are_noted() {
    let conf = "log.console.level = debug\nrewrite = []\nflapping_detect { enable = false, ban_time = 5m }\n\
                authorization.sources = [{type = http, enable = false}]\n";
    let result = imported(conf, &[USERS]).clean();
    for name in ["`log`", "`rewrite`", "`flapping_detect.enable`"] {
        result.reports("note", name);
    }
    imported("flapping_detect.enable = true", &[USERS]).reports("warning", "flapping_detect");
}

#[test]
fn later_files_and_lines_override_earlier_ones() {
    let acl = ("etc/acl.conf", "{allow, all, all, [\"a\"]}.");
    let (deny, allow) = ("authorization.no_match = deny", "authorization.no_match = allow");
    let dashboard = "data/configs/cluster.hocon";
    let old_dashboard = "data/configs/cluster-override.conf";
    let variable = ("env", "EMQX_AUTHORIZATION__NO_MATCH=allow");
    for (conf, files, is_allowed) in [
        ("", vec![], true),
        ("", vec![(dashboard, deny)], false),
        ("", vec![("etc/base.hocon", deny)], false),
        ("", vec![("etc/base.hocon", deny), (dashboard, allow)], true),
        (deny, vec![(dashboard, allow)], false),
        (allow, vec![(old_dashboard, deny)], false),
        ("", vec![(old_dashboard, deny), variable], false),
        ("", vec![(dashboard, deny), variable], true),
        (
            "",
            vec![(old_dashboard, allow), ("data/configs/local-override.conf", deny)],
            false,
        ),
        (
            "node.data_dir = state",
            vec![("state/configs/cluster.hocon", deny)],
            false,
        ),
        ("include \"more.conf\"", vec![("etc/more.conf", deny)], false),
        (
            "authorization { include \"more.conf\" }",
            vec![("etc/more.conf", "no_match = deny")],
            false,
        ),
    ] {
        let result = imported(conf, &[&files[..], &[USERS, acl]].concat()).clean();
        assert_eq!(result.may("anna", "pub b"), is_allowed, "{conf} {files:?}");
    }
    let replaced = "authorization { no_match = deny, sources = [{type = file}], sources = [] }";
    imported(replaced, &[USERS, acl])
        .clean()
        .decides("anna", &[], &["pub a"]);
}

#[test]
fn missing_and_circular_includes_are_errors() {
    for conf in [
        "include required(\"nowhere.conf\")",
        "include \"emqx.conf\"",
        "acl_nomatch = deny\ninclude etc/emqx.conf",
    ] {
        let error = try_import(conf, &[]).err().unwrap();
        assert!(format!("{error:#}").contains("`include`"), "{error:#}");
    }
}

#[test]
fn anonymous_clients_are_admitted_only_if_the_files_show_it() {
    let is_open =
        |conf: &str, files: &[(&str, &str)]| imported(conf, files).config().listeners[0].allow_anonymous;
    let dashboard = |text| [("data/configs/cluster.hocon", text)];
    assert_eq!(
        is_open("", &[]),
        Some(false),
        "the dashboard may have added an authenticator"
    );
    assert_eq!(
        is_open("", &dashboard("authentication = [{mechanism = jwt}]")),
        Some(false)
    );
    assert_eq!(
        is_open(
            "listeners.tcp.default.enable_authn = quick_deny_anonymous",
            &dashboard("")
        ),
        Some(false)
    );
    assert_eq!(is_open("", &dashboard("")), Some(true));
    assert_eq!(is_open("authentication = []", &[]), Some(true));
    let by_name = [("etc/acl.conf", "{deny, {user, \"anna\"}, all, [\"a\"]}.")];
    imported("authentication = []", &by_name).reports("error", "acl.conf:1");
}

#[test]
fn name_in_a_certificate_becomes_the_user() {
    let conf = format!("{CERTIFICATES}authentication = []\nmqtt.peer_cert_as_username = cn\n");
    let listener = imported(&conf, &[]).clean().config().listeners.remove(1);
    assert_eq!(listener.auth_order, [AuthMethod::Certificate]);
    assert_eq!(listener.allow_anonymous, Some(false));
}

#[test]
fn version_4_keeps_its_zones_users_and_rules() {
    // The salt is "salt", and the password "secret".
    let secret =
        api::encoding::to_base64(b"saltbede90386d450cea8b77b822f8887065e4e5abf132c2f9dccfcc7fbd4cba5e35");
    let export = format!(
        r#"{{"version": "4.4", "acl_mnesia": [], "auth_mnesia": [{{"login": "anna", "type": "username", "password": "{secret}"}}]}}"#
    );
    let plugins = (
        "data/loaded_plugins",
        "{emqx_auth_mnesia, true}.\n{emqx_auth_http, false}.\nemqx_dashboard.\n",
    );
    let mut result = version_4(&[plugins, ("users", &export)]).clean();
    assert!(result.logs_in("anna", "secret") && !result.logs_in("anna", "other"));
    result.decides("anna", &["pub own/anna/a"], &["pub own/dora/a", "sub a"]);
    let config = result.config();
    let listeners = config
        .listeners
        .iter()
        .map(|one| (one.allow_anonymous, one.rules.is_some()));
    assert_eq!(
        listeners.collect::<Vec<_>>(),
        [(Some(false), false), (Some(true), true)]
    );
    assert_eq!(config.limits.publish_messages_per_second_max, config::Rate(10.0));

    let without_file = ("data/loaded_modules", "{emqx_mod_presence, true}.");
    version_4(&[plugins, ("users", &export), without_file]).decides("anna", &[], &["pub own/anna/a"]);
    version_4(&[plugins]).reports("error", "emqx_auth_mnesia");
    version_4(&[]).reports("warning", "loaded_plugins");
    version_4(&[("data/loaded_plugins", "{emqx_auth_mysql, true}.")]).reports("error", "emqx_auth_mysql");
    version_4(&[plugins, ("users", &export.replace("[]", "[{}]"))]).reports("error", "acl_mnesia");
    version_4(&[plugins, ("users", &export.replace("username", "clientid"))]).reports("error", "anna");
}

#[test]
fn denials_have_the_same_consequences_as_before() {
    for (conf, action) in [
        ("", DenyAction::Ignore),
        ("authorization.deny_action = ignore", DenyAction::Ignore),
        ("authorization.deny_action = disconnect", DenyAction::Disconnect),
    ] {
        let auth = imported(conf, &[USERS]).clean().config().auth;
        assert_eq!((auth.deny_action, auth.denied_will), (action, DeniedWill::Drop));
    }
    imported("authorization.deny_action = kick", &[USERS]).reports("error", "deny_action");
}

#[test]
fn a_zone_that_disconnects_counts_for_all() {
    let conf = "listener.tcp.a = 1883\nlistener.tcp.a.zone = a\nzone.a.acl_deny_action = disconnect\n\
                listener.tcp.b = 1884\nlistener.tcp.b.zone = b\nzone.b.acl_deny_action = ignore\n";
    let files = [USERS, ("data/loaded_plugins", "")];
    let mut result = imported(conf, &files);
    result.reports("warning", "zone.a.acl_deny_action");
    assert_eq!(result.config().auth.deny_action, DenyAction::Disconnect);
    imported(&format!("{conf}zone.b.enable_acl = off"), &files).clean();
}

#[test]
fn delayed_messages_are_on_unless_disabled() {
    let config = |conf| imported(conf, &[USERS]).clean().config();
    assert!(config("").mqtt.delayed_messages);
    assert!(!config("delayed.enable = false").mqtt.delayed_messages);
    assert_eq!(
        config("delayed.max_delayed_messages = 5000").limits.timers_max,
        5000
    );
    assert_eq!(
        config("delayed.max_delayed_messages = 0").limits.timers_max,
        config("").limits.timers_max
    );
}

#[test]
fn a_missing_plain_include_blocks_only_if_it_could_restrict_clients() {
    imported("include \"gone\"", &[]).reports("warning", "`include`");
    imported("bridges { include \"gone\" }", &[USERS]).reports("warning", "`include`");
    imported("include \"gone\"", &[USERS]).reports("error", "`include`");
}

#[test]
fn misplaced_tuning_is_named_but_does_not_block() {
    let result = imported(
        "session { max_mqueue_len = 5, allow_anonymous = false }",
        &[USERS],
    );
    result.reports("warning", "`session.max_mqueue_len`");
    result.reports("error", "`session.allow_anonymous`");
}

#[test]
fn a_lone_plugin_file_gets_a_hint() {
    imported("auth.http.auth_req = http://127.0.0.1/login\n", &[]).reports("error", "pass `emqx.conf`");
}

#[test]
fn a_missing_acl_file_leaves_the_decision_to_the_service() {
    let conf = "authorization.sources = [{type = http, method = post, url = \"http://127.0.0.1/acl\", \
                body { topic = \"${topic}\" }}, {type = file}]";
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("emqx.conf");
    std::fs::write(&path, conf).unwrap();
    let files = Files {
        conf: Some(&path),
        ..Files::default()
    };
    let (_, findings) = import(&files, Destination::Folder, CHECK).unwrap();
    let expected = "service ignores are denied: copy it from `/etc/emqx`";
    assert!(findings.to_string().contains(expected), "{findings}");
}

#[test]
fn the_default_window_and_queue_and_any_expiry_are_left_out() {
    let usual = config::Limits::default();
    let mut result = imported(
        "mqtt { max_inflight = 32, max_mqueue_len = 1000, session_expiry_interval = 2h }",
        &[USERS],
    )
    .clean();
    let limits = result.config().limits;
    assert_eq!(limits.in_flight_max, usual.in_flight_max);
    assert_eq!(limits.session_expiry_max, None);
    assert_eq!(result.config().queues, config::Queues::default());

    let mut result = imported(
        "mqtt { max_inflight = 1, max_mqueue_len = 500, session_expiry_interval = 30d }",
        &[USERS],
    )
    .clean();
    let limits = result.config().limits;
    assert_eq!(limits.in_flight_max, 1);
    assert_eq!(limits.session_expiry_max, None);
    assert_eq!(result.config().queues.messages_max, Some(500));
}
