//! Conversions of complete files.

mod bridges;
mod containers;
mod login_service;
mod versions;

use std::path::PathBuf;

use config::{AuthMethod, Config, WideSubscriptions};
use tempfile::TempDir;

use super::super::findings::{Finding, Severity};
use super::*;

const VERSION_2_0: Option<Version> = Some(Version(2, 0));

/// Creates a folder with the files that the configurations name.
fn folder() -> TempDir {
    let folder = TempDir::with_prefix("flotilla-import-").unwrap();
    let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
    certs::test_files::write_certificates(folder.path());
    write("users", "");
    write("other-users", "");
    write("acl", "topic read $SYS/#\nuser anna\ntopic a/#\n");
    write("other-acl", "topic read #\n");
    folder
}

/// Imports `mosquitto.conf` from a folder.
fn import_in(folder: &TempDir) -> (Output, Findings) {
    import(
        &folder.path().join("mosquitto.conf"),
        VERSION_2_0,
        Destination::Configuration,
    )
    .unwrap()
}

fn import_text(text: &str) -> (TempDir, Output, Findings) {
    let folder = folder();
    std::fs::write(folder.path().join("mosquitto.conf"), text).unwrap();
    let (output, findings) = import_in(&folder);
    (folder, output, findings)
}

/// Converts a text. The result has to be a valid configuration.
fn imported(text: &str) -> (Config, Findings) {
    let (folder, output, findings) = import_text(text);
    assert_ne!(findings.worst(), Some(Severity::Error), "{findings}");
    (read(&folder, output), findings)
}

fn read(folder: &TempDir, mut output: Output) -> Config {
    let toml = output.configuration(folder.path());
    let loaded = flotilla_server::check_configuration(&PathBuf::from("flotilla.toml"), &toml);
    loaded.unwrap_or_else(|mistakes| panic!("{mistakes}\n{toml}"))
}

/// Line numbers of the findings with at least this severity, sorted.
fn lines(findings: &Findings, severity: Severity) -> Vec<usize> {
    let serious = findings.iter().filter(|finding| finding.severity >= severity);
    let places = serious.flat_map(|finding: &Finding| &finding.places);
    let mut lines: Vec<usize> = places.map(|place| place.line).collect();
    lines.sort_unstable();
    lines.dedup();
    lines
}

fn refused_lines(text: &str) -> Vec<usize> {
    lines(&import_text(text).2, Severity::Error)
}

#[test]
fn empty_file_serves_only_this_machine() {
    let (config, findings) = imported("# nothing\n\n");
    let [listener] = &config.listeners[..] else {
        panic!("{:?}", config.listeners)
    };
    assert_eq!(listener.bind.to_string(), "127.0.0.1:1883");
    assert_eq!((listener.allow_anonymous, listener.insecure), (Some(true), false));
    assert_eq!(findings.worst(), None);
}

#[test]
fn sessions_and_queues_without_limits_get_none() {
    for text in [
        "persistence true\n",
        "max_queued_messages 0\nmax_queued_bytes 0\n",
    ] {
        let (config, _) = imported(text);
        assert_eq!(config.limits.session_expiry_max, None);
        assert_eq!(config.queues, config::Queues::default());
    }
    let (config, _) = imported("max_queued_messages 0\nmax_queued_bytes 1000000000\n");
    assert_eq!(config.queues.messages_max, Some(100_000_000));
}

#[test]
fn typical_file_is_converted_completely() {
    let (config, findings) = imported(
        "persistence true\n\
         listener 1883 0.0.0.0\n\
         listener 8883 0.0.0.0\n\
         certfile cert.pem\n\
         keyfile key.pem\n\
         cafile ca.pem\n\
         require_certificate true\n\
         crlfile crl.pem\n\
         listener 9001 127.0.0.1\n\
         protocol websockets\n\
         websockets_origin https://app.example\n\
         allow_anonymous false\n\
         password_file users\n\
         acl_file acl\n\
         max_inflight_messages 0\n\
         max_queued_messages 5000\n\
         max_queued_bytes 1000000\n\
         max_packet_size 65536\n\
         max_keepalive 600\n\
         persistent_client_expiration 2w\n\
         sys_interval 60\n\
         log_type all\n",
    );
    let shown: Vec<_> = config
        .listeners
        .iter()
        .map(|one| (one.protocol.as_str(), one.bind.to_string(), one.allow_anonymous))
        .collect();
    let address = |text: &str| text.to_owned();
    assert_eq!(
        shown,
        [
            ("tcp", address("0.0.0.0:1883"), Some(false)),
            ("tls", address("0.0.0.0:8883"), Some(false)),
            ("ws", address("127.0.0.1:9001"), Some(false)),
        ]
    );
    let files = |path: &Option<PathBuf>| path.as_ref().unwrap().file_name().unwrap().to_owned();
    assert_eq!(files(&config.listeners[1].client_ca), "ca.pem");
    assert_eq!(files(&config.listeners[1].client_crl), "crl.pem");
    assert_eq!(config.listeners[2].allowed_origins, ["https://app.example"]);
    assert_eq!(files(&config.auth.password_file), "users");
    assert_eq!(files(&config.access.mosquitto_acl), "acl");
    assert!(config.auth.password_file.unwrap().is_absolute());
    assert_eq!(config.auth.wide_subscriptions, WideSubscriptions::Filter);
    assert_eq!(config.limits.in_flight_max, 65_535);
    assert_eq!(config.queues.messages(), 5000);
    assert_eq!(config.queues.when_full, Some(config::WhenFull::DropNew));
    assert_eq!(config.queues.bytes().get(), 1_000_000);
    assert_eq!(config.limits.packet_size_max.get(), 65_536);
    assert_eq!(config.limits.keep_alive_max.get().as_secs(), 600);
    assert_eq!(config.limits.session_expiry_max_s(), 14 * 86_400);
    assert_eq!(config.mqtt.sys_interval.get().as_secs(), 60);
    assert_eq!(config.log.level, "debug");
    // Differing defaults, plain text, pages of the same host, and full backlogs.
    assert_eq!(lines(&findings, Severity::Note), [2, 9, 16, 17], "{findings}");
}

#[test]
fn certificate_and_password_stay_both_required() {
    let with = |more: &str| {
        let text = "listener 8883\ncafile ca.pem\ncertfile cert.pem\nkeyfile key.pem\nrequire_certificate true\npassword_file users\n";
        imported(&format!("{text}{more}")).0
    };
    assert_eq!(with("").auth.order, [AuthMethod::Password]);
    let by_name = with("use_identity_as_username true\nallow_anonymous true\n");
    assert_eq!(by_name.auth.order[0], AuthMethod::Certificate);
    assert_eq!(
        by_name.listeners[0].allow_anonymous,
        Some(false),
        "a certificate without a name is refused"
    );
}

#[test]
fn listeners_have_their_own_auth_order() {
    let with_certificates = "cafile ca.pem\ncertfile cert.pem\nkeyfile key.pem\nrequire_certificate true\n";
    let text = format!(
        "password_file users\nlistener 1\n{with_certificates}listener 2\n{with_certificates}use_identity_as_username true\n"
    );
    let (config, _) = imported(&text);
    assert_eq!(config.listeners[0].auth_order, [AuthMethod::Password]);
    assert_eq!(config.listeners[1].auth_order, [AuthMethod::Certificate]);
}

#[test]
fn required_certificates_are_never_dropped() {
    for more in ["", "capath certificates\n"] {
        let text =
            format!("listener 8883\ncertfile cert.pem\nkeyfile key.pem\nrequire_certificate true\n{more}");
        assert_eq!(refused_lines(&text), [0], "no listener is left");
    }
}

#[test]
fn included_files_are_read_in_the_order_of_their_names() {
    let folder = folder();
    let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
    std::fs::create_dir(folder.path().join("conf.d")).unwrap();
    write(
        "mosquitto.conf",
        "listener 1884 127.0.0.1\ninclude_dir conf.d\nmax_qos 1\n",
    );
    write(
        "conf.d/B.conf",
        "password_file ../users\nlistener 1886 127.0.0.1\n",
    );
    write(
        "conf.d/a.conf",
        "allow_anonymous false\nlistener 1885 127.0.0.1\n",
    );
    write("conf.d/c.conf.old", "allow_anonymous true\n");
    let (output, findings) = import_in(&folder);
    assert_ne!(findings.worst(), Some(Severity::Error), "{findings}");
    let config = read(&folder, output);
    let ports: Vec<u16> = config.listeners.iter().map(|one| one.bind.port()).collect();
    assert_eq!(ports, [1884, 1885, 1886]);
    assert!(
        config
            .listeners
            .iter()
            .all(|one| one.allow_anonymous == Some(false))
    );
    assert!(config.auth.password_file.is_some());
}

#[test]
fn missing_include_dir_is_an_error() {
    assert_eq!(refused_lines("port 1884\ninclude_dir nowhere\n"), [2]);
}

#[test]
fn encodings_blanks_and_comments_do_not_matter() {
    let plain = "listener 1884 127.0.0.1\nallow_anonymous true\nmax_connections 10\nacl_file other-acl\n";
    let expected = import_text(plain).1;
    let shown = |output: &Output| format!("{:?}", output.listeners);
    let commented = plain.replace('\n', " # as before\n");
    for text in [
        format!("\u{feff}{plain}"),
        plain.replace('\n', "\r\n"),
        plain.trim_end().to_owned(),
        plain.replace(' ', " \t ").replace('\n', "  \n\n"),
        commented,
    ] {
        let (folder, output, findings) = import_text(&text);
        assert_eq!(shown(&output), shown(&expected), "{text}");
        assert_eq!(lines(&findings, Severity::Warning), [0; 0], "{findings}");
        assert!(read(&folder, output).access.mosquitto_acl.is_some());
    }
}

#[test]
fn users_and_rules_stay_with_their_listener() {
    let (config, _) = imported(
        "per_listener_settings true\nlistener 1 127.0.0.1\nallow_anonymous true\nlistener 2 127.0.0.1\npassword_file users\n\
         acl_file acl\nlistener 3 127.0.0.1\npassword_file other-users\nlistener 4 127.0.0.1\n",
    );
    assert_eq!(
        (&config.auth.password_file, &config.access.mosquitto_acl),
        (&None, &None)
    );
    let name = |path: &Option<PathBuf>| path.as_ref().map(|path| path.file_name().unwrap().to_owned());
    let files = config
        .listeners
        .iter()
        .map(|one| (name(&one.password_file), name(&one.mosquitto_acl)));
    let named = |text: &str| Some(text.into());
    assert_eq!(
        files.collect::<Vec<_>>(),
        [
            (None, None),
            (named("users"), named("acl")),
            (named("other-users"), None),
            (None, None)
        ]
    );
    let anonymous = config
        .listeners
        .iter()
        .map(|one| one.permits_anonymous(&config.auth));
    assert_eq!(anonymous.collect::<Vec<_>>(), [true, false, false, false]);
}

#[test]
fn common_files_are_set_for_the_node() {
    let same = "per_listener_settings true\nlistener 1 127.0.0.1\npassword_file users\nlistener 2 127.0.0.1\npassword_file users\n";
    let (config, _) = imported(same);
    assert!(config.auth.password_file.is_some() && config.listeners[0].password_file.is_none());
    assert_eq!(
        refused_lines("password_file users\npassword_file other-users\n"),
        [1, 2]
    );
}

#[test]
fn unsupported_options_share_findings() {
    let (config, findings) = imported(
        "listener 1883 127.0.0.1\n\
         allow_anonymous true\n\
         listener 1884 127.0.0.1\n\
         mount_point sites/\n\
         listener 0 /run/mosquitto.sock\n\
         queue_qos0_messages true\n\
         log_dest file /var/log/mosquitto.log\n\
         log_dest syslog\n\
         max_packet_size 20\n\
         max_queued_bytes 0\n\
         max_inflight_messages many\n\
         http_dir pages\n\
         connection to-centre\n\
         address centre.example:8883\n\
         topic # out 1\n\
         start_type lazy\n\
         retain_available false\n",
    );
    assert_eq!(config.listeners.len(), 1);
    assert_eq!(config.limits.packet_size_max.get(), 128);
    assert!(
        !config.mqtt.retain_available,
        "options that follow a bridge must be converted"
    );
    let warned = [4, 5, 6, 11, 12, 16];
    assert_eq!(lines(&findings, Severity::Warning), warned, "{findings}");
    assert_eq!(
        lines(&findings, Severity::Note),
        [4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 16]
    );
    let about = |line: usize| {
        let mut all = findings.iter();
        let found = all.find(|finding| finding.places.iter().any(|place| place.line == line));
        found.unwrap().to_string()
    };
    assert_eq!(about(7), about(8));
    assert!(about(11).contains("`many` is not a number"), "{}", about(11));
}

#[test]
fn results_that_permit_more_are_errors() {
    for line in [
        "allow_anonymous no",
        "require_certificate yes",
        "plugin /usr/lib/mosquitto_go_auth.so",
        "plugin /opt/persistent/dynamic_security/other.so",
        "plugin_load auth /usr/lib/other.so",
        "clientid_prefixes device-",
        "no_such_key 7",
        "tls_version tlsv1.3",
        "accept_protocol_versions 4,5",
        "accept_protocol_versions 3.1,4,5",
        "plugin_use unloaded",
        "plugin_opt_without_plugin 1",
        "plugin mosquitto_acl_file.so",
        "enable_proxy_protocol 2",
        "per_listener_settings true",
        "certfile other.pem",
    ] {
        let text = format!("listener 1884 127.0.0.1\nallow_anonymous true\ncertfile cert.pem\n{line}\n");
        assert_eq!(refused_lines(&text), [4], "{line}");
    }
}

#[test]
fn rules_for_unauthenticated_users_cause_a_warning() {
    let text = "port 1884\nallow_anonymous true\nacl_file acl\n";
    assert_eq!(lines(&imported(text).1, Severity::Warning), [3]);
    let with_users = format!("{text}password_file users\n");
    assert_eq!(lines(&imported(&with_users).1, Severity::Warning), [0; 0]);
    let without_names = text.replace("acl\n", "other-acl\n");
    assert_eq!(lines(&imported(&without_names).1, Severity::Warning), [0; 0]);
}

#[test]
fn missing_files_are_reported_with_their_line() {
    let (_, _, findings) = import_text("port 1884\npassword_file nowhere\ncafile ca.pem\n");
    assert_eq!(lines(&findings, Severity::Warning), [2], "{findings}");
}

#[test]
fn connection_limits_of_listeners_are_added_up() {
    let (config, _) = imported(
        "allow_anonymous true\nlistener 1883 127.0.0.1\nmax_connections 100\nlistener 1884 127.0.0.1\nmax_connections 200\n",
    );
    assert_eq!(config.limits.connections_max, 300);
    let (config, findings) = imported(
        "allow_anonymous true\nlistener 1883 127.0.0.1\nmax_connections 100\nlistener 1884 127.0.0.1\nmax_connections -1\n",
    );
    assert_eq!(config.limits.connections_max, 100_000);
    assert!(findings.to_string().contains("max_connections"), "{findings}");
}

#[test]
fn limits_are_reduced_to_their_bounds() {
    let keys = [
        "max_inflight_messages",
        "max_queued_messages",
        "max_queued_bytes",
        "memory_limit",
        "max_packet_size",
        "message_size_limit",
        "max_keepalive",
        "max_topic_alias",
        "sys_interval",
    ];
    for key in keys {
        for value in ["1", "268435456", "9999999999999999"] {
            // Fails if the result is not valid.
            imported(&format!("{key} {value}\n"));
        }
    }
    let (config, _) = imported("message_size_limit 268435456\n");
    assert_eq!(config.limits.packet_size_max.get(), 16 << 20);
    let (config, _) = imported("message_size_limit 1024\n");
    assert!(
        config.limits.packet_size_max.get() > 1024 + 65_535,
        "the limit applies to payloads only"
    );
}

#[test]
fn listener_without_address_also_serves_ipv6() {
    let (config, _) = imported("listener 1884\nallow_anonymous true\n");
    let ip = config.listeners[0].bind.ip();
    assert!(ip.is_unspecified());
    assert_eq!(ip.is_ipv6(), std::net::TcpListener::bind("[::]:0").is_ok());
    let (config, _) = imported("listener 1884\nsocket_domain ipv4\nallow_anonymous true\n");
    assert!(config.listeners[0].bind.is_ipv4());
    let (config, _) = imported("listener 1884 0.0.0.0\nlistener 1884 ::\nallow_anonymous true\n");
    assert_eq!(config.listeners.len(), 1, "both would need the same port");
}

#[test]
fn listener_without_users_admits_no_client() {
    let (config, findings) = imported("port 1884\nbind_address 0.0.0.0\n");
    let [listener] = &config.listeners[..] else {
        panic!("{:?}", config.listeners)
    };
    assert_eq!(listener.bind.to_string(), "0.0.0.0:1884");
    assert!(!listener.permits_anonymous(&config.auth));
    assert!(
        findings.to_string().contains("no client can connect"),
        "{findings}"
    );
}

#[test]
fn host_names_and_durations_are_parsed() {
    let (config, _) = imported("listener 1883 localhost\nallow_anonymous true\n");
    assert!(config.listeners[0].bind.ip().is_loopback());
    for (text, seconds) in [
        ("90s", Ok(90)),
        ("1h", Ok(3600)),
        ("14d", Ok(1_209_600)),
        ("2m", Ok(5_184_000)),
        ("1y", Ok(31_536_000)),
        ("14", Err(())),
        ("d", Err(())),
        ("", Err(())),
        ("1ü", Err(())),
    ] {
        assert_eq!(words::expiration_seconds(text).map_err(drop), seconds, "{text}");
    }
}

#[test]
fn restrictions_of_one_listener_are_kept() {
    let (config, findings) = imported(
        "allow_anonymous true\nlistener 1 127.0.0.1\nlistener 2 127.0.0.1\nlistener_allow_anonymous false\nmax_qos 0\n\
         listener 3 127.0.0.1\nuse_identity_as_username true\nlistener 4 ::\n",
    );
    let anonymous = config
        .listeners
        .iter()
        .map(|one| (one.bind.port(), one.allow_anonymous == Some(true)));
    assert_eq!(anonymous.collect::<Vec<_>>(), [(1, true), (2, false), (4, true)]);
    assert_eq!(config.mqtt.maximum_qos, 0);
    assert_eq!(lines(&findings, Severity::Warning), [0, 6, 8], "{findings}");
}

/// Imports a configuration and further files for a destination.
fn import_to(destination: Destination, files: &[(&str, &str)]) -> (TempDir, Output, Findings) {
    let folder = folder();
    for (name, text) in files {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    let (output, findings) = import(&folder.path().join("mosquitto.conf"), VERSION_2_0, destination).unwrap();
    (folder, output, findings)
}

#[test]
fn each_password_file_is_copied() {
    let conf = "per_listener_settings true\nlistener 1 127.0.0.1\npassword_file users\nlistener 2 127.0.0.1\n\
                password_file other-users\nlistener 3 127.0.0.1\npassword_file users\n";
    let files = [
        ("mosquitto.conf", conf),
        ("users", "# first\n"),
        ("other-users", "# second\n"),
    ];
    let (_, mut output, _) = import_to(Destination::Folder, &files);
    let toml = output.configuration(Path::new("/new"));
    let named: Vec<_> = toml
        .lines()
        .filter_map(|line| line.strip_prefix("password_file = "))
        .collect();
    assert_eq!(named, ["\"/new/users\"", "\"/new/users-2\"", "\"/new/users\""]);
    assert!(output.files[1].text.ends_with("# second\n"));
    let for_cluster = import_to(Destination::Cluster, &files).2;
    assert_eq!(
        lines(&for_cluster, Severity::Error),
        [3, 5, 7],
        "the users differ"
    );
}

#[test]
fn users_are_not_stored_without_their_rules() {
    let conf = "per_listener_settings true\nlistener 1 127.0.0.1\npassword_file users\nacl_file acl\n\
                listener 2 127.0.0.1\npassword_file users\nacl_file other-acl\n";
    let findings = import_to(Destination::Cluster, &[("mosquitto.conf", conf)]).2;
    assert_eq!(lines(&findings, Severity::Error), [4, 7], "{findings}");
}

#[test]
fn stored_rules_decide_like_the_acl_file() {
    use ::access::rules::Rules;

    let acl = "topic read open/#\npattern own/%u/#\npattern deny own/+/key\npattern write id/%c\n\
               user anna b\ntopic house/#\ntopic deny house/safe\ntopic read own/dora/key\nuser dora\ntopic write a b\n";
    let import = |acl| {
        import_to(
            Destination::Cluster,
            &[("mosquitto.conf", "acl_file acl\n"), ("acl", acl)],
        )
    };
    let stored = Rules::parse(&import(acl).1.rules.unwrap()).unwrap();
    let original = Rules::parse_mosquitto(acl).unwrap();
    for user in [None, Some("anna b"), Some("dora"), Some("emil")] {
        let mut client = ::access::Principal::anonymous("c", [127, 0, 0, 1].into());
        client.user = user.map(str::to_owned);
        for topic in [
            "open/a",
            "own/dora/a",
            "own/dora/key",
            "id/c",
            "house/a",
            "house/safe",
            "a b",
        ] {
            let name = mqtt_topic::TopicName::parse(topic.into()).unwrap();
            let decide = |rules: &Rules| {
                let permissions = rules.permissions(&client);
                (permissions.may_publish(&name), permissions.may_receive(&name))
            };
            assert_eq!(decide(&stored), decide(&original), "{user:?} {topic}");
        }
    }
    for wider in ["user *\ntopic a\n", "\ntopic a/%u\n"] {
        assert_eq!(lines(&import(wider).2, Severity::Error), [2], "{wider}");
    }
}

#[test]
fn a_capath_costs_no_listener_and_warns_only_if_it_is_needed() {
    let verifying = "cafile ca.pem\nrequire_certificate true\n";
    for (more, has_file, severity) in [
        ("", true, Severity::Note),
        (verifying, false, Severity::Note),
        (verifying, true, Severity::Warning),
    ] {
        let text = format!(
            "listener 8883\nallow_anonymous true\ncertfile cert.pem\nkeyfile key.pem\ncapath .\n{more}"
        );
        let (folder, ..) = import_text(&text);
        if has_file {
            std::fs::copy(folder.path().join("ca.pem"), folder.path().join("5ad8a5d6.0")).unwrap();
        }
        let (output, findings) = import_in(&folder);
        assert_eq!(findings.worst(), Some(severity), "{findings}");
        assert_eq!(read(&folder, output).listeners[0].bind.port(), 8883);
    }
}

#[test]
fn a_websocket_listener_warns_of_refused_pages_before_all_notes() {
    let (_, findings) = imported("log_dest stdout\nlistener 8083 0.0.0.0\nprotocol websockets\n");
    let text = findings.to_string();
    let first = text.lines().next().unwrap();
    assert!(
        first.contains("warning") && first.contains("allowed_origins"),
        "{text}"
    );
}
