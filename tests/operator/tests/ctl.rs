//! `flotilla ctl`, `health` and `completions`, as scripts use them.

use std::os::unix::fs::PermissionsExt;

use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message};
use serde_json::Value;

use crate::support::{Node, complained, printed};

const WRITE: &str = "write-0123456789abcdef0123456789a";

fn code(broker: &Broker, arguments: &[&str]) -> i32 {
    broker.ctl(arguments).unwrap().status.code().unwrap()
}

fn table(broker: &Broker, arguments: &[&str]) -> String {
    let output = broker.ctl(arguments).unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    printed(&output)
}

/// Standard error of a successful command.
fn told(broker: &Broker, arguments: &[&str]) -> String {
    let output = broker.ctl(arguments).unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn json(broker: &Broker, arguments: &[&str]) -> Value {
    let all: Vec<&str> = arguments.iter().copied().chain(["--output", "json"]).collect();
    serde_json::from_str(&table(broker, &all)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_answers_in_tables_and_json() {
    let broker = Broker::start(BrokerOptions::alone()).unwrap();
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("truck-7").persistent())
        .await
        .unwrap();
    client.subscribe("fleet/#", 1).await.unwrap();
    client
        .publish(Message::new("fleet/7", "here").qos(1).retain())
        .await
        .unwrap();
    for (arguments, shown) in [
        (&["overview"][..], "1 sessions"),
        (&["cluster", "status"], "16 shards"),
        (&["node"], "ready"),
        (&["clients", "list"], "truck-7  connected"),
        (&["clients", "show", "truck-7"], "MQTT 5.0"),
        (&["subscriptions", "--filter", "fleet"], "truck-7  fleet/#"),
        (&["routes"], "fleet/#"),
        (&["explain", "fleet/1"], "truck-7"),
        (&["retained", "list"], "fleet/7"),
        (&["retained", "show", "fleet/7"], "here"),
        (&["timers"], "DUE IN"),
        (&["log"], "info"),
        (&["config"], "limits.connections_max"),
        (&["certificates"], "SUBJECT"),
    ] {
        let text = table(&broker, arguments);
        assert!(text.contains(shown), "{arguments:?}:\n{text}");
        assert!(json(&broker, arguments).is_object(), "{arguments:?}");
    }
    assert_eq!(
        json(&broker, &["clients", "list"])["items"][0]["client_id"],
        "truck-7"
    );
    assert!(table(&broker, &["api"]).contains("\"openapi\": \"3.1.0\""));
    let set = table(&broker, &["config", "--set"]);
    assert!(
        set.contains("node.data_dir") && !set.contains("connections_max"),
        "{set}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn exit_codes_tell_scripts_what_happened() {
    let config = format!("[admin]\nwrite_tokens = [\"{WRITE}\"]\n");
    let broker = Broker::with_config(config).unwrap();
    assert_eq!(code(&broker, &["overview"]), 5);
    let with = |arguments: &[&str]| {
        let mut command = broker.flotilla().unwrap();
        let output = command
            .env("FLOTILLA_TOKEN", WRITE)
            .arg("ctl")
            .args(arguments)
            .output()
            .unwrap();
        output.status.code().unwrap()
    };
    assert_eq!(with(&["overview"]), 0);
    assert_eq!(with(&["clients", "show", "nobody"]), 4);
    assert_eq!(with(&["clients", "disconnect", "nobody"]), 4);
    assert_eq!(with(&["retained", "show", "nothing"]), 4);
    assert_eq!(with(&["publish", "a/b", "hello"]), 0);
    assert_eq!(with(&["publish", "a/+", "hello"]), 3);
    assert_eq!(with(&["clients", "list", "--offline", "--connected"]), 2);
    assert_eq!(with(&["--admin", "127.0.0.1:1", "overview"]), 1);
}

#[test]
fn every_noun_lists_with_and_without_list() {
    let broker = Broker::start(BrokerOptions::default()).unwrap();
    for topic in ["a", "b"] {
        table(&broker, &["publish", topic, "x", "--retain"]);
    }
    let nouns = "clients sessions subscriptions routes refusals retained certificates config cluster nodes \
                 users groups rules bans timers";
    for noun in nouns.split(' ') {
        assert_eq!(table(&broker, &[noun]), table(&broker, &[noun, "list"]));
    }
    let filtered = table(&broker, &["retained", "--filter", "a"]);
    assert_eq!(filtered.lines().count(), 2);
    assert_eq!(
        table(
            &broker,
            &["retained", "--output", "table", "list", "--filter", "a"]
        ),
        filtered
    );
    assert_eq!(code(&broker, &["retained", "--filter", "a", "backup"]), 2);
}

#[test]
fn a_wrong_token_is_not_reported_as_missing() {
    let broker = Broker::with_config(format!("admin.write_tokens = ['{WRITE}']")).unwrap();
    for command in [&["clients"][..], &["watch", "#"], &["publish", "a", "b"]] {
        assert!(complained(&broker.ctl(command).unwrap()).contains("none was sent"));
        let wrong = broker.ctl(&[command, &["--token", "planted"]].concat()).unwrap();
        let message = complained(&wrong);
        assert!(
            message.contains("is wrong") && !message.contains("planted"),
            "{message}"
        );
        assert_eq!(wrong.status.code(), Some(5));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_messages_have_their_topic_and_size_also_after_a_restart() {
    let mut broker = Broker::start(BrokerOptions::default()).unwrap();
    let options = ConnectOptions::v5("truck").persistent();
    let mut client = Client::connect(broker.mqtt_addr(), options).await.unwrap();
    client.subscribe("fleet/#", 1).await.unwrap();
    client.disconnect().await.unwrap();
    table(&broker, &["publish", "fleet/7", "hello"]);
    assert!(table(&broker, &["clients", "show", "truck"]).contains(" 5      fleet/7"));
    broker.stop().unwrap();
    broker.restart().unwrap();
    let queued = &json(&broker, &["clients", "show", "truck"])["queue"][0];
    assert!(queued["topic"] == "fleet/7" && queued["bytes"] == 5, "{queued}");
}

#[test]
fn the_overview_links_to_dashboard_and_runbook() {
    let broker = Broker::start(BrokerOptions::default()).unwrap();
    table(&broker, &["drain"]);
    let overview = table(&broker, &["overview"]);
    for path in ["/", "/runbooks/FlotillaDrainStuck"] {
        let link = format!("http://{}{path}\n", broker.admin_addr());
        assert!(overview.contains(&link), "{overview}");
        broker.admin_get(path).unwrap();
    }
}

#[test]
fn a_restored_backup_equals_the_original() {
    let broker = Broker::start(BrokerOptions::default()).unwrap();
    for (topic, text) in [("site/a", "1"), ("site/b", "zwei"), ("other", "3")] {
        table(&broker, &["publish", topic, text, "--retain"]);
    }
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("site.jsonl").display().to_string();
    let backup = ["retained", "backup", "--filter", "site/#", &file];
    assert_eq!(told(&broker, &backup), "2 retained messages written\n");
    assert_eq!(
        told(&broker, &[&backup[..], &["--progress"]].concat()),
        "writing retained messages: 2\n2 retained messages written\n"
    );
    assert_eq!(std::fs::read_to_string(&file).unwrap().lines().count(), 2);
    let mode = std::fs::metadata(&file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "payloads are nobody else's");
    for topic in ["site/a", "site/b"] {
        table(&broker, &["retained", "delete", topic]);
    }
    assert_eq!(
        json(&broker, &["retained", "list"])["items"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    assert_eq!(
        table(&broker, &["retained", "restore", &file]),
        "2 retained messages set, 0 failed\n"
    );
    assert_eq!(table(&broker, &["retained", "show", "site/b"]), "zwei\n");
    let restore = ["retained", "restore", "--progress", &file];
    assert_eq!(told(&broker, &restore), "setting retained messages: 2 (100 %)\n");
}

#[test]
fn a_backup_that_was_edited_changes_nothing_when_a_line_is_wrong() {
    let broker = Broker::start(BrokerOptions::default()).unwrap();
    table(&broker, &["publish", "house/temp", "21.5", "--retain"]);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("edited.jsonl").display().to_string();
    let good = "{\"topic\":\"house/a\",\"payload\":\"1\"}";
    for (line, expected) in [
        (
            r#"{"topic":"house/temp","payload":20}"#,
            "line 2: payload: expected a text",
        ),
        (
            r#"{"topic":"house/temp","qos":1}"#,
            "line 2: `payload` is missing",
        ),
    ] {
        std::fs::write(&file, format!("{good}\n{line}\n")).unwrap();
        let refused = broker.ctl(&["retained", "restore", &file]).unwrap();
        let said = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(!refused.status.success() && said.contains(expected), "{said}");
        assert_eq!(table(&broker, &["retained", "show", "house/temp"]), "21.5\n");
        assert_eq!(code(&broker, &["retained", "show", "house/a"]), 4);
    }
    // Windows programs save files with a byte order mark and CRLF.
    std::fs::write(&file, format!("\u{feff}{good}\r\n\r\n")).unwrap();
    let said = table(&broker, &["retained", "restore", &file]);
    assert_eq!(said, "1 retained messages set, 0 failed\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_of_sessions_report_their_progress_on_request() {
    let broker = Broker::start(BrokerOptions::default()).unwrap();
    let device = ConnectOptions::v5("truck-7").persistent();
    let mut client = Client::connect(broker.mqtt_addr(), device).await.unwrap();
    client.subscribe("fleet/#", 1).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("sessions.jsonl").display().to_string();
    for (progress, said) in [
        (&[][..], "1 sessions with 0 messages written\n"),
        (
            &["--progress"],
            "writing 1 sessions, 0 messages\n1 sessions with 0 messages written\n",
        ),
    ] {
        let backup = [&["sessions", "backup", &file][..], progress].concat();
        // The first progress line may come before anything was written.
        let told = told(&broker, &backup).replace("writing 0 sessions, 0 messages\n", "");
        assert_eq!(told, said);
    }
    // The existing session is kept, and the command must report that.
    let stays = "flotilla: truck-7: it has a session here, which stays as it is\n";
    assert_eq!(told(&broker, &["sessions", "restore", &file]), stays);
    assert_eq!(
        told(&broker, &["sessions", "restore", "--progress", &file]),
        format!("{stays}restoring: 0 sessions, 0 messages (100 %)\n")
    );
}

#[test]
fn health_exits_with_the_state_of_the_node() {
    let mut broker = Broker::start(BrokerOptions::default()).unwrap();
    let health = |broker: &Broker, flag: &[&str]| {
        broker
            .flotilla()
            .unwrap()
            .arg("health")
            .args(flag)
            .status()
            .unwrap()
            .code()
            .unwrap()
    };
    for flag in [&[][..], &["--live"], &["--started"]] {
        assert_eq!(health(&broker, flag), 0, "{flag:?}");
    }
    broker.stop().unwrap();
    assert_eq!(health(&broker, &[]), 1);
}

#[test]
fn completions_work_in_their_shells() {
    let broker = Broker::start(BrokerOptions::default()).unwrap();
    let script = |shell| {
        let output = broker
            .flotilla()
            .unwrap()
            .args(["completions", shell])
            .output()
            .unwrap();
        assert!(output.status.success());
        printed(&output)
    };
    let complete = "\nCOMP_WORDS=(flotilla ctl clients di); COMP_CWORD=3; _flotilla flotilla di clients; echo \"${COMPREPLY[@]}\"\n";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, script("bash") + complete).unwrap();
    let output = std::process::Command::new("bash")
        .arg(file.path())
        .output()
        .unwrap();
    assert_eq!(printed(&output), "disconnect\n", "{output:?}");
    assert!(script("zsh").starts_with("#compdef flotilla"));
    assert!(
        script("fish").contains("complete -c flotilla -f -n '__flotilla_place flotilla ctl clients' -a show")
    );
}

#[test]
fn adding_a_shadowed_rule_warns() {
    let broker = Broker::start(BrokerOptions::default()).unwrap();
    table(&broker, &["rules", "add", "allow all #"]);
    assert_eq!(
        told(&broker, &["rules", "add", "deny all safe"]),
        "line 2 never applies: line 1 decides first; use --before 1\n"
    );
    assert_eq!(
        told(&broker, &["rules", "add", "deny all safe", "--before", "1"]),
        ""
    );
}

#[test]
fn removing_a_non_member_names_the_groups_of_the_user() {
    let broker = Broker::start(BrokerOptions::default()).unwrap();
    for (user, group) in [("anna", "staff"), ("bob", "staf")] {
        table(
            &broker,
            &["users", "add", user, "--no-password", "--group", group],
        );
    }
    let output = broker.ctl(&["groups", "remove", "staf", "anna", "bob"]).unwrap();
    assert_eq!(output.status.code(), Some(4));
    assert_eq!(
        String::from_utf8_lossy(&output.stderr),
        "user \"anna\" is not in the group \"staf\", but in: staff\n"
    );
    assert!(!table(&broker, &["users", "show", "bob"]).contains("staf"));
}

#[test]
fn banning_an_unlikely_name_warns() {
    let broker = Broker::start(BrokerOptions::default()).unwrap();
    let ban = |flag: &str, name: &str| told(&broker, &["bans", "add", flag, name]);
    assert!(ban("--user", "anna ").contains("blank"));
    assert!(ban("--client", "dev-*").contains("no wildcards"));
    assert!(ban("--user", "anna,bob").contains("one ban each"));
    assert!(!ban("--user", "anna+test@example.com").contains("only the exact name"));
}

#[test]
fn token_flags_override_variables() {
    let broker = Broker::with_config(format!("[admin]\nwrite_tokens = [\"{WRITE}\"]\n")).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), WRITE).unwrap();
    let (path, wrong) = (file.path().to_str().unwrap(), "wrong-0123456789abcdef0123456789a");
    for (arguments, expected) in [
        (&["node"][..], 5),
        (&["--token-file", path, "node"], 0),
        (&["users", "list", "--token-file", path], 0),
        (&["node", "--token", WRITE], 0),
        (&["--token-file", path, "node", "--token", wrong], 5),
    ] {
        let mut command = broker.flotilla().unwrap();
        command
            .env("FLOTILLA_TOKEN", wrong)
            .env("FLOTILLA_TOKEN_FILE", path);
        let output = command.arg("ctl").args(arguments).output().unwrap();
        assert_eq!(output.status.code(), Some(expected), "{arguments:?}: {output:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_needs_a_selection_and_covers_all_pages() {
    let broker = Broker::start(BrokerOptions::alone()).unwrap();
    let topics = (0..1001)
        .map(|number| format!("old/{number}"))
        .chain(["other".to_owned()]);
    let lines = topics.map(|topic| serde_json::json!({"topic": topic, "payload": "x"}).to_string() + "\n");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("retained.jsonl").display().to_string();
    std::fs::write(&file, lines.collect::<String>()).unwrap();
    table(&broker, &["retained", "restore", &file]);

    for wrong in [
        &["retained", "delete"][..],
        &["retained", "delete", "--filter", ""],
        &["retained", "delete", "other", "--filter", "#"],
        &["sessions", "delete"],
        &["sessions", "delete", "--prefix", ""],
    ] {
        assert_eq!(code(&broker, wrong), 2, "{wrong:?}");
    }
    let listed = table(&broker, &["retained", "delete", "other", "--dry-run"]);
    assert_eq!(listed, "other\n1 retained messages would be deleted\n");
    let dry_run = ["retained", "delete", "--filter", "old/#", "--dry-run"];
    assert_eq!(json(&broker, &dry_run)["matched"], 1001);
    assert_eq!(json(&broker, &dry_run[..4])["deleted"], 1001);
    assert_eq!(json(&broker, &dry_run[..4])["matched"], 0);
    assert_eq!(table(&broker, &["retained", "show", "other"]), "x\n");
}
