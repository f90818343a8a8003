//! Precedence of file, environment and flags, and the messages for mistakes.

use std::net::SocketAddr;
use std::path::Path;

use clap::{Args, Command, FromArgMatches};

use super::*;

/// The sources of a configuration.
#[derive(Default)]
struct Sources<'a> {
    file: &'a str,
    environment: &'a [(&'a str, &'a str)],
    flags: &'a [&'a str],
}

impl Sources<'_> {
    fn load(&self) -> Result<Loaded, Mistakes> {
        let command = ConfigFlags::augment_args(Command::new("start").no_binary_name(true));
        let flags =
            ConfigFlags::from_arg_matches(&command.try_get_matches_from(self.flags).unwrap()).unwrap();
        let mut draft = Draft::default();
        file::parse(Path::new("flotilla.toml"), self.file, &mut draft);
        let owned = self
            .environment
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        environment::apply(owned, &mut draft);
        flags::apply(&flags, &mut draft);
        finish::finish(draft)
    }

    fn config(&self) -> Config {
        self.load().unwrap().config
    }

    fn mistakes(&self) -> Vec<String> {
        let mistakes = self.load().expect_err("a mistake was made").0;
        mistakes.iter().map(Mistake::to_string).collect()
    }
}

fn mistakes_in_file(file: &str) -> Vec<String> {
    Sources {
        file,
        ..Sources::default()
    }
    .mistakes()
}

fn addresses(config: &Config) -> Vec<(String, String)> {
    config
        .listeners
        .iter()
        .map(|listener| (listener.name.clone(), listener.bind.to_string()))
        .collect()
}

fn pair(name: &str, address: &str) -> (String, String) {
    (name.to_owned(), address.to_owned())
}

/// Changes each key that has bounds, and compares the effect of a reload with the documented one.
#[test]
fn reload_applies_exactly_the_reloadable_keys() {
    let before = Config::default();
    let mut checked = 0;
    for section in Config::reference() {
        for key in &section.keys {
            let Some((min, max)) = &key.bounds else { continue };
            let default = key.default.as_deref().unwrap_or("").trim_matches('"');
            let other = if default == min { max } else { min };
            let value = match other.parse::<i64>() {
                Ok(number) => number.to_string(),
                Err(_) => format!("{other:?}"),
            };
            let Ok(new) = toml::from_str::<Config>(&format!("[{}]\n{} = {value}\n", section.name, key.name))
            else {
                continue;
            };
            assert_ne!(new, before, "{}.{}", section.name, key.name);
            let mut after = before.clone();
            after.adopt(&new);
            let at_once = key.is_reloadable();
            assert_eq!(after == new, at_once, "{}.{}", section.name, key.name);
            assert_eq!(after == before, !at_once, "{}.{}", section.name, key.name);
            checked += 1;
        }
    }
    assert!(checked > 40, "{checked}");
}

#[test]
fn defaults_apply_without_any_source() {
    let config = Sources::default().config();
    assert_eq!(config, Config::default());
    assert_eq!(
        addresses(&config),
        [pair("mqtt", "127.0.0.1:1883"), pair("ws", "127.0.0.1:8083")]
    );
    assert_eq!(config.admin.bind, SocketAddr::from(([127, 0, 0, 1], 9100)));
    assert_eq!(config.node.data_dir, Path::new("./flotilla-data"));
}

#[test]
fn flags_precede_environment_file_and_defaults() {
    let file = "[admin]\nbind = '127.0.0.1:1'\n[limits]\nconnections_max = 1\nreceive_maximum = 5\n";
    let environment = [
        ("FLOTILLA__ADMIN__BIND", "127.0.0.1:2"),
        ("FLOTILLA__LIMITS__CONNECTIONS_MAX", "2"),
        ("HOME", "/"),
    ];
    let config = Sources {
        file,
        environment: &environment,
        flags: &["--admin", "127.0.0.1:3"],
    }
    .config();
    assert_eq!(config.admin.bind.port(), 3);
    assert_eq!(config.limits.connections_max, 2);
    assert_eq!(config.limits.receive_maximum, 5);
    assert_eq!(config.limits.client_id_bytes_max, 256);
}

#[test]
fn listener_flags_replace_the_default_listeners() {
    let flags = [
        "--mqtt",
        "127.0.0.1:0",
        "--mqtt",
        "127.0.0.1:1",
        "--ws",
        "[::1]:0",
    ];
    let config = Sources {
        flags: &flags,
        ..Sources::default()
    }
    .config();
    assert_eq!(
        addresses(&config),
        [
            pair("mqtt", "127.0.0.1:0"),
            pair("mqtt-2", "127.0.0.1:1"),
            pair("ws", "[::1]:0")
        ]
    );
}

#[test]
fn listeners_are_overridden_by_name() {
    let file = "[[listeners]]\nname = 'inside'\nbind = '127.0.0.1:1'\n[[listeners]]\nprotocol = 'ws'\nbind = '127.0.0.1:2'\n";
    let environment = [
        ("FLOTILLA__LISTENERS__INSIDE__BIND", "127.0.0.1:11"),
        ("FLOTILLA__LISTENERS__1__PATH", "/here"),
        ("FLOTILLA__LISTENERS__MORE__BIND", "127.0.0.1:3"),
    ];
    let config = Sources {
        file,
        environment: &environment,
        flags: &["--ws", "127.0.0.1:12"],
    }
    .config();
    assert_eq!(
        addresses(&config),
        [
            pair("inside", "127.0.0.1:11"),
            pair("ws", "127.0.0.1:12"),
            pair("more", "127.0.0.1:3")
        ]
    );
    assert_eq!(config.listeners[1].path.as_deref(), Some("/here"));
}

#[test]
fn certificate_flags_apply_to_listeners_without_certificate() {
    let files = tempfile::tempdir().unwrap();
    ::certs::test_files::write_certificates(files.path());
    let path = |name: &str| files.path().join(name).to_str().unwrap().to_owned();
    let (cert, key) = (path("cert.pem"), path("key.pem"));
    let own = path("own.pem");
    std::fs::copy(&cert, &own).unwrap();
    let file = format!(
        "[[listeners]]\nprotocol = 'tls'\nname = 'own'\nbind = '127.0.0.1:1'\ncert = '{own}'\nkey = '{key}'\n"
    );
    let flags = [
        "--mqtts",
        "127.0.0.1:2",
        "--mqtt",
        "127.0.0.1:3",
        "--cert",
        &cert,
        "--key",
        &key,
    ];
    let config = Sources {
        file: &file,
        environment: &[],
        flags: &flags,
    }
    .config();
    let certificates: Vec<_> = config
        .listeners
        .iter()
        .map(|listener| listener.cert.clone())
        .collect();
    assert_eq!(certificates, [Some(own.into()), None, Some(cert.into())]);
}

#[test]
fn insecure_flag_permits_exposed_listeners() {
    let flags = ["--mqtt", "0.0.0.0:0"];
    let mistakes = Sources {
        flags: &flags,
        ..Sources::default()
    }
    .mistakes();
    assert_eq!(mistakes.len(), 1, "{mistakes:?}");
    assert!(
        mistakes[0].starts_with("--mqtt: listeners[0].bind: connections to 0.0.0.0:0 are not encrypted"),
        "{mistakes:?}"
    );
    assert!(mistakes[0].contains("`insecure = true`"), "{mistakes:?}");
    let config = Sources {
        flags: &["--mqtt", "0.0.0.0:0", "--insecure"],
        ..Sources::default()
    }
    .config();
    assert!(config.listeners[0].permits_anonymous(&config.auth));
    assert!(!config.listeners[0].risks(&config.auth).is_empty());
}

#[test]
fn all_mistakes_are_reported_with_their_origin() {
    let file = "\
[limits]
recieve_maximum = 5
connect_timeout = 10
packet_size_max = '1Mb'
keep_alive_max = '1500ms'
[mqqt]
maximum_qos = 1
[mqtt]
maximum_qos = 3
shared_strategy = 'fair'
[[listeners]]
protocol = 'tls'
bind = 'localhost'
";
    let environment = [
        ("FLOTILLA__LOG__LEVEL", "inof"),
        ("FLOTILLA__LIMIT__CONNECTIONS_MAX", "5"),
    ];
    let mistakes = Sources {
        file,
        environment: &environment,
        flags: &["--seeds", "a"],
    }
    .mistakes();
    let expected = [
        "cluster.listen: seeds are set, but other nodes cannot connect to this node: add `listen = \
         \"127.0.0.1:7883\"` to [cluster]",
        "flotilla.toml:2: limits.recieve_maximum: unknown key; did you mean `receive_maximum`?",
        "flotilla.toml:3: limits.connect_timeout: 10 is not valid; expected: duration between 10ms \
         and 10m, such as \"30s\"",
        "flotilla.toml:4: limits.packet_size_max: '1Mb' is not valid; expected: size between 128B",
        "flotilla.toml:5: limits.keep_alive_max: must be a whole number of seconds",
        "flotilla.toml:6: mqqt: unknown section; did you mean `mqtt`?",
        "flotilla.toml:9: mqtt.maximum_qos: 3 is out of range (0 to 2)",
        "flotilla.toml:10: mqtt.shared_strategy: 'fair' is not valid; expected: \"round-robin\", \"random\"",
        "flotilla.toml:11: listeners[0].cert: `tls` needs a certificate",
        "flotilla.toml:11: listeners[0].key: `tls` needs a certificate",
        "flotilla.toml:13: listeners[0].bind: 'localhost' is not valid; expected: address:port, \
         such as \"127.0.0.1:1883\"",
        "FLOTILLA__LIMIT__CONNECTIONS_MAX: limit: unknown section; did you mean `limits`?",
        "FLOTILLA__LOG__LEVEL: log.level: `inof` is not a log level",
        "--seeds: cluster.seeds[0]: `a` is not a valid address: write host:port, such as `node-1:7883`",
    ];
    assert_eq!(mistakes.len(), expected.len(), "{mistakes:#?}");
    for (mistake, expected) in mistakes.iter().zip(expected) {
        assert!(
            mistake.starts_with(expected),
            "{mistake}\nshould start with\n{expected}"
        );
    }
}

#[test]
fn more_blocks_of_streams_than_a_cluster_takes_are_a_mistake() {
    let block = |number| format!("[[streams]]\nname = '$queue/{number}'\n");
    let mistakes = mistakes_in_file(&String::from_iter((0..=cluster::STREAMS_MAX).map(block)));
    assert!(
        mistakes.len() == 1 && mistakes[0].contains("streams and groups are more than"),
        "{mistakes:?}"
    );
}

#[test]
fn mistakes_in_streams_name_their_line_key_and_value() {
    let group = "name = '$share/workers/jobs'";
    for (block, expected) in [
        ("filters = ['a']", "1: streams[0].name: is missing"),
        (
            "name = 'a'",
            "1: streams[0].filters: the stream \"a\" has 0 filters",
        ),
        (
            "name = '$stream/a'",
            "2: streams[0].name: \"$stream/a\" starts with `$`",
        ),
        (
            "name = '$share/a'",
            "2: streams[0].name: \"$share/a\" is not a valid",
        ),
        (
            "name = 'a'\nfilters = ['b', 'c/#/d']",
            "3: streams[0].filters: the filter \"c/#/d\" is invalid",
        ),
        (
            "name = 'a'\nfilters = 'b'",
            "3: streams[0].filters: 'b' is not valid; expected: list",
        ),
        (
            "name = 'a'\nfilters = ['b']\ndeliveries_max = 5",
            "4: streams[0].deliveries_max: the stream \"a\" has no dead letters",
        ),
        (
            &format!("{group}\nfilters = ['b']"),
            "3: streams[0].filters: the group \"$share/workers/jobs\" has its filter in its name",
        ),
        (
            &format!("{group}\npartitions = 17"),
            "3: streams[0].partitions: partitions is 17: use 1 to 16",
        ),
        (
            &format!("{group}\nkey = 'user'"),
            "3: streams[0].key: 'user' is not valid; expected: \"client\"",
        ),
        (
            &format!("{group}\nkeep_for = 7"),
            "3: streams[0].keep_for: 7 is not valid; expected: duration",
        ),
        (
            &format!("{group}\nfilter = ['b']"),
            "3: streams[0].filter: unknown key; did you mean `filters`?",
        ),
        (
            "name = 'a+b'\nfilters = ['b']",
            "2: streams[0].name: \"a+b\" is not",
        ),
        (
            &format!("{group}\ndeliveries_max = 0"),
            "3: streams[0].deliveries_max: 0 is too few",
        ),
        (
            "name = 'a'\nfilters = ['b']\nraise_qos_0 = true",
            "4: streams[0].raise_qos_0: \"a\" is not a group",
        ),
    ] {
        let mistakes = mistakes_in_file(&format!("[[streams]]\n{block}"));
        assert_eq!(mistakes.len(), 1, "{block}: {mistakes:?}");
        let expected = format!("flotilla.toml:{expected}");
        assert!(mistakes[0].starts_with(&expected), "{block}: {mistakes:?}");
    }
    let sources = Sources {
        environment: &[("FLOTILLA__STREAMS__NAME", "a")],
        ..Sources::default()
    };
    assert!(sources.mistakes()[0].contains("cannot be set by a variable"));
}

#[test]
fn streams_of_the_reference_are_valid_and_shown_as_a_file() {
    let reference = reference();
    let (_, section) = reference.split_once("## Declare streams and groups").unwrap();
    let example = section.split("```").nth(1).unwrap().strip_prefix("toml").unwrap();
    let loaded = from_text(Path::new("flotilla.toml"), example).unwrap();
    assert_eq!(loaded.config.streams.len(), 2);
    let shown = from_text(Path::new("shown.toml"), &loaded.to_string()).unwrap();
    assert_eq!(shown.config, loaded.config);
}

#[test]
fn each_kind_of_mistake_has_its_message() {
    for (file, expected) in [
        (
            "receive_maximum = 5",
            "flotilla.toml:1: receive_maximum: is a key of [limits]: move it below that line",
        ),
        (
            "[node]\nbind = 'a'",
            "flotilla.toml:2: node.bind: unknown key; it belongs to [[listeners]] or [admin]",
        ),
        (
            "[node]\nname = 5",
            "flotilla.toml:2: node.name: 5 is not valid; expected: text",
        ),
        (
            "[node.name]\na = 5",
            "flotilla.toml:1: node.name: a section is not valid; expected: text",
        ),
        (
            "limits = 5",
            "flotilla.toml:1: limits: must be a section: write `[limits]`",
        ),
        (
            "[listeners]\nbind = 'a'",
            "flotilla.toml:1: listeners: must be a list: write `[[listeners]]`",
        ),
        (
            "listeners = [1]",
            "flotilla.toml:1: listeners: must be a list of sections: write `[[listeners]]`",
        ),
        (
            "[[listeners]]\nprotocol = 'ws'",
            "flotilla.toml:1: listeners[0].bind: is missing",
        ),
        (
            "[zebra]",
            "flotilla.toml:1: zebra: unknown section; the sections are node, drain, listeners, \
             auth, auth.http, access, limits",
        ),
        (
            "[limits]\nreceive_maximum = -1",
            "flotilla.toml:2: limits.receive_maximum: -1 is not valid; expected: number",
        ),
        ("[limits]\na = 1\na = 2", "flotilla.toml:3: duplicate key"),
    ] {
        let mistakes = mistakes_in_file(file);
        assert_eq!(mistakes.len(), 1, "{file}: {mistakes:?}");
        assert!(
            mistakes[0].starts_with(expected),
            "{file}\n{}\nshould start with\n{expected}",
            mistakes[0]
        );
    }
}

#[test]
fn all_syntax_errors_of_a_file_are_reported() {
    let mistakes = mistakes_in_file("[limits]\nreceive_maximum = \nclient_id_bytes_max 5\n");
    assert!(mistakes[0].starts_with("flotilla.toml:2: "), "{mistakes:?}");
    assert!(
        mistakes
            .iter()
            .any(|mistake| mistake.starts_with("flotilla.toml:3: ")),
        "{mistakes:?}"
    );
}

#[test]
fn unknown_variables_are_mistakes() {
    for (name, expected) in [
        ("FLOTILLA__ADMIN", "unknown variable"),
        ("FLOTILLA__LISTENERS__BIND", "unknown variable"),
        (
            "FLOTILLA__LISTENERS__MQTT__BNID",
            "listeners[0].bnid: unknown key; did you mean `bind`?",
        ),
    ] {
        let mistakes = Sources {
            environment: &[(name, "127.0.0.1:1")],
            ..Sources::default()
        }
        .mistakes();
        assert!(mistakes[0].starts_with(&format!("{name}: ")), "{mistakes:?}");
        assert!(mistakes[0].contains(expected), "{mistakes:?}");
    }
}

#[test]
fn missing_files_are_mistakes() {
    let flags = [
        "--mqtts",
        "127.0.0.1:0",
        "--cert",
        "no-such.pem",
        "--key",
        "no-such-key.pem",
    ];
    let mistakes = Sources {
        flags: &flags,
        ..Sources::default()
    }
    .mistakes();
    assert!(
        mistakes[0].starts_with("--cert: listeners[0].cert: no-such.pem: "),
        "{mistakes:?}"
    );
    assert!(
        mistakes[1].starts_with("--key: listeners[0].key: no-such-key.pem: "),
        "{mistakes:?}"
    );
    let flags = ConfigFlags {
        config: Some("no-such.toml".into()),
        ..ConfigFlags::default()
    };
    let mistakes = load_with(&flags, []).unwrap_err().to_string();
    assert!(mistakes.contains("--config: no-such.toml: "), "{mistakes}");
}

#[test]
fn cluster_flags_combine_with_the_tls_section() {
    let files = tempfile::tempdir().unwrap();
    ::certs::test_files::write_certificates(files.path());
    let [ca, certificate, key] = ["ca.pem", "cert.pem", "key.pem"].map(|name| files.path().join(name));
    let file = format!(
        "[cluster]\nzone = 'a'\npeer_overrides = {{ 'c:7883' = '127.0.0.1:1' }}\n\
         [cluster.tls]\nca = '{}'\ncertificate = '{}'\nkey = 'elsewhere'\n",
        ca.display(),
        certificate.display()
    );
    let key_text = key.to_str().unwrap();
    let loaded = Sources {
        file: &file,
        environment: &[("FLOTILLA__CLUSTER__TLS__KEY", key_text)],
        flags: &[
            "--node",
            "a",
            "--peer",
            "0.0.0.0:7883",
            "--advertise",
            "a:7883",
            "--seeds",
            "a:7883,b:7883,c:7883",
        ],
    }
    .load()
    .unwrap();
    let cluster = &loaded.config.cluster;
    assert_eq!(loaded.config.node.shown_name(), "a");
    assert_eq!(cluster.advertised().as_deref(), Some("a:7883"));
    assert_eq!((cluster.seeds.len(), cluster.expected_nodes()), (3, 3));
    assert_eq!(cluster.dialled("c:7883"), "127.0.0.1:1");
    assert_eq!(cluster.tls.key, Some(key.clone()));
    let shown = loaded.to_string();
    assert!(shown.contains("[cluster.tls]\n"), "{shown}");
    let again = Sources {
        file: &shown,
        ..Sources::default()
    };
    assert_eq!(again.config(), loaded.config);
}

#[test]
fn mistakes_in_cluster_tls_name_their_lines() {
    let mistakes = mistakes_in_file(
        "[cluster]\nlisten = '10.0.0.1:7883'\n[cluster.tls]\nca = 'no-such.pem'\ncrt = 'a'\n",
    );
    for expected in [
        "cluster.tls.certificate: is missing",
        "cluster.tls.key: is missing",
        "flotilla.toml:2: cluster.listen: connections between nodes on 10.0.0.1:7883",
        "flotilla.toml:4: cluster.tls.ca: no-such.pem: ",
        "flotilla.toml:5: cluster.tls.crt: unknown key",
    ] {
        assert!(
            mistakes.iter().any(|mistake| mistake.starts_with(expected)),
            "{expected}: {mistakes:#?}"
        );
    }
    let mistakes = Sources {
        flags: &["--insecure", "--peer", "10.0.0.1:7883"],
        ..Sources::default()
    };
    assert!(mistakes.config().cluster.insecure);
}

#[test]
fn invalid_files_are_mistakes_with_the_origin_of_their_key() {
    let files = tempfile::tempdir().unwrap();
    ::certs::test_files::write_certificates(files.path());
    let path = |name: &str| files.path().join(name).display().to_string();
    std::fs::write(path("der.key"), [0x30, 0x82, 0, 9, 2, 1, 0, 0x30, 0]).unwrap();
    std::fs::write(path("tokens"), "# to be filled in by the secret store\n").unwrap();
    let file = format!(
        "[[listeners]]\nprotocol = 'tls'\nbind = '127.0.0.1:1'\ncert = '{}'\nkey = '{}'\nclient_ca = '{}'\n\
         [admin]\nwrite_token_file = '{}'\n[cluster]\nlisten = '127.0.0.1:2'\n[cluster.tls]\nca = '{}'\n\
         certificate = '{}'\nkey = '{}'\n",
        path("cert.pem"),
        path("der.key"),
        path("key.pem"),
        path("tokens"),
        path("ca.pem"),
        path("ca.pem"),
        path("key.pem"),
    );
    let mistakes = mistakes_in_file(&file);
    for (line, key, reason) in [
        (5, "listeners[0].key", "this is DER, not PEM: run `openssl pkey"),
        (
            6,
            "listeners[0].client_ca",
            "the file has no certificate, but `PRIVATE KEY`",
        ),
        (8, "admin.write_token_file", "contains no token"),
        (14, "cluster.tls.key", "the key does not belong to "),
    ] {
        let start = format!("flotilla.toml:{line}: {key}: ");
        let found = mistakes.iter().find(|mistake| mistake.starts_with(&start));
        let found = found.unwrap_or_else(|| panic!("{start}: {mistakes:#?}"));
        assert!(found.contains(reason), "{found}");
    }
    assert_eq!(mistakes.len(), 4, "{mistakes:#?}");
}

#[test]
fn variables_with_wrong_underscores_have_a_suggestion() {
    for (name, meant) in [
        ("FLOTILLA_AUTH__PASSWORD_FILE", "FLOTILLA__AUTH__PASSWORD_FILE"),
        ("FLOTILLA_AUTH_PASSWORD_FILE", "FLOTILLA__AUTH__PASSWORD_FILE"),
        ("flotilla__auth__password_file", "FLOTILLA__AUTH__PASSWORD_FILE"),
        ("FLOTILLA_CLUSTER_TLS_KEY", "FLOTILLA__CLUSTER__TLS__KEY"),
        (
            "FLOTILLA_LISTENERS__MQTT__BIND",
            "FLOTILLA__LISTENERS__NAME__BIND",
        ),
    ] {
        let environment = [(name, "none")];
        let sources = Sources {
            environment: &environment,
            ..Sources::default()
        };
        let loaded = sources.load().unwrap();
        assert_eq!(
            loaded.warnings(),
            [format!("{name} has no effect: did you mean {meant}?")]
        );
    }
    for name in [
        "FLOTILLA__AUTH_PASSWORD_FILE",
        "FLOTILLA__AUTH__PASSWORD__FILE",
        "FLOTILLA___AUTH__PASSWORD_FILE",
    ] {
        let environment = [(name, "none")];
        let mistakes = Sources {
            environment: &environment,
            ..Sources::default()
        };
        let mistakes = mistakes.mistakes();
        assert!(
            mistakes[0].contains("did you mean FLOTILLA__AUTH__PASSWORD_FILE?"),
            "{name}: {mistakes:?}"
        );
    }
    // Not settings: variables for flags, and those that Kubernetes sets for services.
    let environment = [
        "FLOTILLA_CONFIG",
        "FLOTILLA_TOKEN",
        "FLOTILLA_PORT_1883_TCP_ADDR",
        "FLOTILLA_MQTT_SERVICE_HOST",
    ];
    let environment = environment.map(|name| (name, "none"));
    let sources = Sources {
        environment: &environment,
        ..Sources::default()
    };
    assert_eq!(sources.load().unwrap().warnings(), [""; 0]);
}

#[test]
fn output_names_origins_and_is_a_valid_configuration() {
    let file = "[limits]\n\nreceive_maximum = 7\n[cluster]\nadvertise = 'node-1:1884'\n";
    let environment = [("FLOTILLA__LIMITS__CONNECT_TIMEOUT", "90s")];
    let loaded = Sources {
        file,
        environment: &environment,
        flags: &["--mqtt", "127.0.0.1:5"],
    }
    .load()
    .unwrap();
    let shown = loaded.to_string();
    let line = |start: &str| {
        let line = shown.lines().find(|line| line.starts_with(start)).expect(start);
        line.split_whitespace().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(line("receive_maximum"), "receive_maximum = 7 # flotilla.toml:3");
    assert_eq!(
        line("connect_timeout"),
        "connect_timeout = \"1m30s\" # FLOTILLA__LIMITS__CONNECT_TIMEOUT"
    );
    assert_eq!(line("bind = \"127.0.0.1:5\""), "bind = \"127.0.0.1:5\" # --mqtt");
    assert_eq!(line("client_id_bytes_max"), "client_id_bytes_max = 256 # default");
    assert_eq!(line("# listen"), "# listen is not set # default");
    assert_eq!(
        Sources {
            file: &shown,
            ..Sources::default()
        }
        .config(),
        loaded.config
    );
}

#[test]
fn documented_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/configuration.md");
    if std::env::var_os("FLOTILLA_UPDATE").is_some() {
        std::fs::write(&path, reference()).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        written == reference(),
        "docs/reference/configuration.md is out of date: cargo xtask update"
    );
}

#[test]
fn an_empty_list_of_listeners_gives_the_default_ones_and_a_warning() {
    let sources = Sources {
        file: "listeners = []",
        ..Sources::default()
    };
    let loaded = sources.load().unwrap();
    assert_eq!(loaded.config.listeners.len(), 2);
    assert!(loaded.warnings()[0].contains("`listeners = []` has no effect"));
}

#[test]
fn familiar_keys_lead_to_the_right_one() {
    for (file, expected) in [
        ("[[listeners]]\nport = 1883", "did you mean `bind`?"),
        ("[cluster.tls]\ncert = 'a'", "did you mean `certificate`?"),
        ("[cluster]\ncafile = 'a'", "did you mean `ca` in [cluster.tls]?"),
        (
            "[mqtt]\nmax_mqueue_len = 1",
            "did you mean `messages_max` in [queues]?",
        ),
        ("acl_file = 'a'", "did you mean `mosquitto_acl` in [access]?"),
        ("[[listeners]]\nsort = 1", "sort: unknown key"),
        ("[[listener]]", "did you mean `listeners`?"),
        ("listener 1883", "`flotilla import mosquitto`"),
    ] {
        let mistakes = mistakes_in_file(file);
        assert!(
            mistakes.iter().any(|mistake| mistake.ends_with(expected)),
            "{mistakes:?}"
        );
    }
}

#[test]
fn settings_that_are_hardly_meant_get_a_warning_with_their_line() {
    let warnings = |file: &str| from_text(Path::new("f"), file).unwrap().warnings().join("\n");
    let presence = "[[streams]]\nname = '$share/a/$SYS/brokers/#'\n";
    for (file, expected) in [
        (
            "[limits]\nsession_expiry_max = '0s'",
            "f:2: limits.session_expiry_max: 0s does not lift",
        ),
        (
            "[[streams]]\nname = 'a'\nfilters = ['a/*']",
            "f:3: streams[0].filters: `*`",
        ),
        (presence, "gets no presence events"),
    ] {
        assert!(warnings(file).contains(expected), "{}", warnings(file));
    }
    assert_eq!(warnings(&format!("{presence}[mqtt]\npresence_events = true")), "");
}

#[test]
fn the_short_variable_for_the_machine_yields_to_the_full_one() {
    let both = [("FLOTILLA_MACHINE", "x"), ("FLOTILLA__CLUSTER__MACHINE", "y")];
    for (environment, machine) in [(&both[..1], "x"), (&both[..], "y")] {
        let sources = Sources {
            environment,
            ..Sources::default()
        };
        assert_eq!(sources.config().cluster.machine, machine);
    }
}
