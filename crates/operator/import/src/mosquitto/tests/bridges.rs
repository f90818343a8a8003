//! Conversions of `connection` sections.

use config::{BridgeVersion, Integration, IntegrationKind};

use super::*;

/// Converts the options of one bridge. They begin in line 3.
fn bridge(options: &str) -> (Integration, Findings) {
    let (mut config, findings) = imported(&format!("connection far\naddress far.example\n{options}"));
    let bridge = config.integrations.remove("far");
    (bridge.unwrap_or_else(|| panic!("{findings}")), findings)
}

fn prefixes(bridge: &Integration) -> Vec<(&str, &str)> {
    let pairs = bridge.prefixes.iter();
    pairs
        .map(|(local, remote)| (local.as_str(), remote.as_str()))
        .collect()
}

#[test]
fn typical_bridge_is_converted_completely() {
    let (folder, output, findings) = import_text(
        "connection centre\n\
         address centre.example:8883\n\
         topic sensors/# out 1 \"\" sites/7/\n\
         topic commands/+ in 1 \"\" sites/7/ # from the centre\n\
         remote_clientid site-7\n\
         remote_username site 7\n\
         remote_password correct #horse\n\
         bridge_protocol_version mqttv50\n\
         bridge_cafile ca.pem\n\
         bridge_certfile cert.pem\n\
         bridge_keyfile key.pem\n\
         bridge_alpn mqtt\n\
         bridge_insecure false\n\
         bridge_outgoing_retain false\n\
         bridge_max_packet_size 131072\n\
         keepalive_interval 30\n\
         cleansession false\n\
         start_type automatic\n",
    );
    assert!(findings.worst() <= Some(Severity::Note), "{findings}");
    let [password] = &output.files[..] else {
        panic!("{:?}", output.files)
    };
    assert_eq!(password.text, "correct #horse\n");
    std::fs::write(folder.path().join(&password.name), &password.text).unwrap();
    let file = |name: &str| Some(folder.path().join(name));
    let expected = Integration {
        kind: Some(IntegrationKind::Mqtt),
        url: "mqtts://centre.example:8883".to_owned(),
        from: vec!["sensors/#".to_owned()],
        subscribe: vec!["sites/7/commands/+".to_owned()],
        prefixes: [(String::new(), "sites/7/".to_owned())].into(),
        client_id: Some("site-7".to_owned()),
        username: Some("site 7".to_owned()),
        password_file: file("password-centre"),
        tls_ca: file("ca.pem"),
        tls_cert: file("cert.pem"),
        tls_key: file("key.pem"),
        alpn: Some("mqtt".to_owned()),
        retain: Some(false),
        packet_size_max: "128KiB".parse().unwrap(),
        keep_alive: "30s".parse().unwrap(),
        state_topic: Some("$SYS/broker/connection/site-7/state".to_owned()),
        local_state_topic: Some("$SYS/broker/connection/site-7/state".to_owned()),
        ..Integration::default()
    };
    assert_eq!(read(&folder, output).integrations["centre"], expected);
}

#[test]
fn defaults_are_those_of_mosquitto() {
    let (bridge, findings) = bridge("topic #\n");
    assert_eq!(bridge.url, "mqtt://far.example:1883");
    assert_eq!((bridge.version, bridge.qos), (BridgeVersion::V3_1_1, 0));
    assert_eq!(bridge.from, ["#"]);
    assert!(bridge.subscribe.is_empty() && bridge.prefixes.is_empty());
    assert_eq!(findings.worst(), Some(Severity::Note), "{findings}");
}

#[test]
fn what_mosquitto_drops_during_an_outage_is_dropped_or_reported() {
    // Whether outgoing and incoming messages are dropped, and the lines with a warning.
    for (options, expected) in [
        ("topic a both 1\n", (false, false, vec![])),
        ("topic a out 0\ntopic b in 1\n", (true, false, vec![])),
        ("topic a out 1\ntopic b in 0\n", (false, true, vec![])),
        ("topic a both 1\ncleansession true\n", (true, true, vec![])),
        (
            "topic a both 1\ncleansession true\nlocal_cleansession false\n",
            (false, true, vec![]),
        ),
        ("topic a out 1\ntopic b out 0\n", (false, false, vec![4])),
    ] {
        let (bridge, findings) = bridge(options);
        let found = (
            bridge.age_max.is_some(),
            bridge.clean_session,
            lines(&findings, Severity::Warning),
        );
        assert_eq!(found, expected, "{options}");
    }
}

#[test]
fn prefixes_of_several_lines_become_one_table() {
    for (topics, expected) in [
        (
            "# both 1 here/all/ there/all/",
            &[("here/all/", "there/all/")][..],
        ),
        ("# out 1 a/ x/\n# in 1 b/ y/", &[("a/", "x/"), ("b/", "y/")]),
        ("a/# out 1 \"\" x/\nb/# in 1", &[("", "x/")]),
        (
            "a/+ out 1 \"\" x/\nb/+ out 1 \"\" y/",
            &[("", "x/"), ("b/", "y/b/")],
        ),
        ("a/+ out 1 \"\" x/\nstatus out 1", &[("a/", "x/a/")]),
        ("# out 1\n# out 1 $SYS/ x/", &[("$SYS/", "x/")]),
        ("a/+ out 1 \"\" x-", &[("a/", "x-a/")]),
        ("\"\" both 1 a/state b/c/state", &[("a/", "b/c/")]),
        (
            "clients/total in 0 far/ $SYS/broker/",
            &[("far/", "$SYS/broker/")],
        ),
    ] {
        let (bridge, findings) = bridge(&format!("topic {}\n", topics.replace('\n', "\ntopic ")));
        assert_eq!(prefixes(&bridge), expected, "{topics}");
        assert_eq!(findings.worst(), Some(Severity::Note), "{topics}: {findings}");
    }
}

#[test]
fn lines_that_cannot_be_exact_are_left_out() {
    for (first, second) in [
        ("# out 1 \"\" x/", "# in 1 \"\" y/"),
        ("# both 1 a/ x/", "# both 1 b/ x/"),
        ("+/state out 1", "# out 1 a/ x/"),
        ("# out 1 a/ x/", "+/state out 1"),
        ("a out 1", "\"\" out 1 b/old b/new"),
        ("a out 1", "$SYS/# in 1"),
        ("a out 1", "$share/g/b in 1"),
        ("a out 1", "b sideways"),
        ("a out 1", "b out 3"),
        ("a out 1", "b/#/c out 1"),
        ("a out 1", "b out 1 +/ x/"),
        ("a out 1", "\"\" out 1 b \"\""),
    ] {
        let (both, findings) = bridge(&format!("topic {first}\ntopic {second}\n"));
        assert_eq!(both, bridge(&format!("topic {first}\n")).0, "{second}");
        assert_eq!(lines(&findings, Severity::Warning), [4], "{second}: {findings}");
    }
}

#[test]
fn a_parent_topic_with_another_prefix_is_reported() {
    let (bridge, findings) = bridge("topic a/# out 1 \"\" x/\ntopic b/# out 1 \"\" y/\n");
    assert_eq!(bridge.from, ["a/#", "b/#"]);
    assert_eq!(lines(&findings, Severity::Warning), [4]);
    assert!(
        findings
            .to_string()
            .contains("`b` itself becomes `x/b` instead of `y/b`"),
        "{findings}"
    );
}

#[test]
fn filters_beyond_the_limits_are_reported() {
    for (direction, max) in [("out", 100), ("in", 100)] {
        let topics = Vec::from_iter((0..=max).map(|number| format!("topic t/{number} {direction}\n")));
        let (bridge, findings) = bridge(&topics.concat());
        assert_eq!(bridge.from.len() + bridge.subscribe.len(), max);
        assert_eq!(lines(&findings, Severity::Warning), [max + 3], "{findings}");
    }
}

#[test]
fn unsupported_bridge_options_cause_warnings() {
    for option in [
        "topic b out 2",
        "address second.example",
        "bridge_protocol_version mqttv31",
        "bridge_insecure true",
        "bridge_require_ocsp true",
        "bridge_tls_version tlsv1.3",
        "bridge_capath authorities",
        "bridge_bind_address 192.0.2.1",
        "bridge_max_packet_size 20",
        "bridge_new_option 1",
        "keepalive_interval often",
        "local_username bridge",
        "start_type lazy",
    ] {
        let (bridge, findings) = bridge(&format!("topic a out 1\nbridge_cafile ca.pem\n{option}\n"));
        assert_eq!(bridge.url, "mqtts://far.example:1883");
        assert_eq!(lines(&findings, Severity::Warning), [5], "{option}: {findings}");
    }
}

#[test]
fn unusable_bridges_are_left_out() {
    for options in [
        "topic #\n",
        "address a.example\n",
        "address a.example:port\ntopic #\n",
        "address a.example\ntopic #\nbridge_identity site\nbridge_psk 0123abcd\n",
        "address a.example\ntopic #\nbridge_cafile ca.pem\nbridge_certfile cert.pem\n",
    ] {
        let (config, findings) = imported(&format!("connection far\n{options}"));
        assert!(config.integrations.is_empty(), "{options}");
        assert_eq!(
            lines(&findings, Severity::Warning).first(),
            Some(&1),
            "{findings}"
        );
        assert!(!findings.to_string().contains("0123abcd"), "{findings}");
    }
}

#[test]
fn bridges_get_valid_names_and_addresses() {
    let long = "n".repeat(70);
    let sections = [
        ("a.b", "::1:1884"),
        ("a-b", "192.0.2.1 192.0.2.2"),
        (&long, "[::1]:1"),
        (&long, "h:2"),
    ];
    let text = sections.map(|(name, address)| format!("connection {name}\naddresses {address}\ntopic #\n"));
    let (config, findings) = imported(&text.concat());
    let url = |name: &str| config.integrations[name].url.as_str();
    assert_eq!(url("a-b"), "mqtt://[::1]:1884");
    assert_eq!(url("a-b-2"), "mqtt://192.0.2.1:1883");
    assert_eq!(url(&long[..64]), "mqtt://[::1]:1");
    assert_eq!(url(&format!("{}-2", &long[..62])), "mqtt://h:2");
    assert_eq!(lines(&findings, Severity::Warning), [5], "{findings}");
}

#[test]
fn state_topic_follows_the_notification_options() {
    let of_id = Some("$SYS/broker/connection/c/state");
    for (options, local, remote) in [
        ("", None, None),
        ("notification_topic up\n", Some("up"), Some("up")),
        (
            "notification_topic up\nnotifications_local_only true\n",
            Some("up"),
            None,
        ),
        ("notification_topic $SYS/up\n", None, Some("$SYS/up")),
        ("clientid c\n", of_id, of_id),
        ("clientid c\nnotifications false\n", None, None),
        ("clientid c\nnotifications_local_only true\n", of_id, None),
    ] {
        let (bridge, _) = bridge(&format!("topic #\n{options}"));
        assert_eq!(bridge.state_topic.as_deref(), remote, "{options}");
        assert_eq!(bridge.local_state_topic.as_deref(), local, "{options}");
    }
    let (_, findings) = bridge("topic #\nnotifications true\n");
    assert_eq!(lines(&findings, Severity::Warning), [1], "{findings}");
}

#[test]
fn a_listener_does_not_end_a_bridge() {
    let (bridge, _) = bridge("listener 1884 127.0.0.1\nallow_anonymous true\ntopic a\n");
    assert_eq!(bridge.from, ["a"]);
}
