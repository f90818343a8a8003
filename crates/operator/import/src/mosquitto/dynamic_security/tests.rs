//! Converts a data file of the plugin, and checks the resulting permissions.

use std::net::Ipv4Addr;

use access::Principal;
use access::password::PasswordFile;
use access::rules::{Permissions, Rules};
use mqtt_topic::{TopicFilter, TopicName};

use super::super::super::output::Destination;
use super::*;

const FILE: &str = r##"{
    "clients": [
        {"username": "anna", "salt": "Ezuo4G1TqYtTQDL/", "iterations": 101, "roles": [{"rolename": "operator"}],
         "password": "Rko31yHY12ryMoyZTBNIUsCPb5SDa4WmUP3Xe2+V6P+QOSW3Gj6IDmpl6zQsAjutb476zEYdBeTw9tU7WZ1new=="},
        {"username": "carl", "disabled": true},
        {"username": "meter 1", "clientid": "m1", "salt": "Ezuo4G1TqYtTQDL/", "iterations": 101,
         "password": "Rko31yHY12ryMoyZTBNIUsCPb5SDa4WmUP3Xe2+V6P+QOSW3Gj6IDmpl6zQsAjutb476zEYdBeTw9tU7WZ1new=="},
        {"username": "dora"}, {"username": "emil"}
    ],
    "groups": [
        {"groupname": "staff", "roles": [{"rolename": "reader"}, {"rolename": "guard", "priority": 5}],
         "clients": [{"username": "dora"}, {"username": "emil"}, {"username": "meter 1"}]},
        {"groupname": "strangers", "roles": [{"rolename": "reader"}]}
    ],
    "roles": [
        {"rolename": "operator", "acls": [
            {"acltype": "publishClientSend", "topic": "$CONTROL/dynamic-security/#", "allow": true},
            {"acltype": "publishClientSend", "topic": "house/#", "allow": true},
            {"acltype": "publishClientSend", "topic": "house/safe", "priority": 3, "allow": false},
            {"acltype": "subscribePattern", "topic": "#", "allow": true},
            {"acltype": "publishClientReceive", "topic": "house/secret/#", "allow": false}]},
        {"rolename": "reader", "acls": [{"acltype": "subscribePattern", "topic": "house/#", "allow": true}]},
        {"rolename": "guard", "acls": [{"acltype": "subscribePattern", "topic": "house/safe/#", "allow": false}]}
    ],
    "anonymousGroup": "strangers",
    "defaultACLAccess": {"publishClientSend": false, "publishClientReceive": true, "subscribe": false, "unsubscribe": true}
}"##;

fn imported(text: &str) -> (Output, Findings) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("dynamic-security.json");
    std::fs::write(&path, text).unwrap();
    let (mut output, mut findings) = (Output::new("a test"), Findings::default());
    import(&path, None, &mut output, &mut findings).unwrap();
    output.place_access(Destination::Folder, &mut findings);
    (output, findings)
}

fn permissions(output: &Output, user: Option<&str>, client_id: &str) -> Permissions {
    let rules = Rules::parse(&output.files[1].text);
    let rules = rules.unwrap_or_else(|errors| panic!("{errors:?}\n{}", output.files[1].text));
    let anonymous = Principal::anonymous(client_id, Ipv4Addr::LOCALHOST.into());
    rules.permissions(&Principal {
        user: user.map(str::to_owned),
        ..anonymous
    })
}

fn may_publish(permissions: &Permissions, topic: &str) -> bool {
    permissions.may_publish(&TopicName::parse(topic.into()).unwrap())
}

fn may_subscribe(permissions: &Permissions, filter: &str) -> bool {
    permissions.may_subscribe(&TopicFilter::parse(filter.into()).unwrap())
}

#[test]
fn clients_become_users_with_their_passwords() {
    let (output, findings) = imported(FILE);
    let users = &output.files[0];
    assert_eq!(users.name, "users");
    let file = PasswordFile::parse(&users.text, [0; 32]).unwrap();
    assert!(file.knows("anna") && file.knows("meter 1") && !file.knows("carl"));
    let findings = findings.to_string();
    assert!(
        findings.contains("json:5: warning: `carl`: is disabled"),
        "{findings}"
    );
    assert!(findings.contains("`dora`, `emil`: has no password"), "{findings}");
}

#[test]
fn roles_decide_in_the_order_of_their_priorities() {
    let (output, _) = imported(FILE);
    let anna = permissions(&output, Some("anna"), "x");
    assert!(may_publish(&anna, "house/door") && !may_publish(&anna, "house/safe"));
    assert!(may_subscribe(&anna, "garden/#") && !may_subscribe(&anna, "house/secret/a"));
    let dora = permissions(&output, Some("dora"), "x");
    assert!(may_subscribe(&dora, "house/door") && !may_subscribe(&dora, "house/safe/a"));
    assert!(!may_publish(&dora, "house/door"));
    assert!(may_subscribe(&permissions(&output, None, "x"), "house/safe/a"));
    let meter = |client_id| permissions(&output, Some("meter 1"), client_id);
    assert!(may_subscribe(&meter("m1"), "house/a") && !may_subscribe(&meter("m2"), "house/a"));
}

#[test]
fn topics_not_received_by_default_need_a_role() {
    let strict = FILE.replace(
        "\"publishClientReceive\": true",
        "\"publishClientReceive\": false",
    );
    let dora = permissions(&imported(&strict).0, Some("dora"), "x");
    assert!(!may_subscribe(&dora, "house/door"));
    let received = r#"{"acltype": "publishClientReceive", "topic": "house/door/#", "allow": true}, "#;
    let reader = r#""reader", "acls": ["#;
    let some = strict.replace(reader, &format!("{reader}{received}"));
    let dora = permissions(&imported(&some).0, Some("dora"), "x");
    assert!(may_subscribe(&dora, "house/door/1") && !may_subscribe(&dora, "house/window"));
}

#[test]
fn user_with_another_client_id_gets_no_default_rights() {
    let open = FILE.replace("\"publishClientSend\": false", "\"publishClientSend\": true");
    let (output, findings) = imported(&open);
    let meter = |client_id| permissions(&output, Some("meter 1"), client_id);
    assert!(may_publish(&meter("m1"), "a") && !may_publish(&meter("m2"), "a"));
    assert!(
        findings
            .to_string()
            .contains("warning: `meter 1`: with another `clientid`"),
        "{findings}"
    );
}

#[test]
fn shared_subscriptions_stay_only_if_all_may_subscribe_by_default() {
    for (default, available) in [(true, None), (false, Some("false"))] {
        let text = FILE.replace("\"subscribe\": false", &format!("\"subscribe\": {default}"));
        let mut output = imported(&text).0;
        assert_eq!(
            output.section("mqtt").get("shared_subscription_available"),
            available
        );
    }
}

#[test]
fn descriptions_are_read_as_mosquitto_ctrl_spells_them() {
    let described = FILE.replace(r#""disabled": true"#, r#""disabled": true, "textName": "Carl""#);
    assert_eq!(
        imported(&described).0.files[0].text,
        imported(FILE).0.files[0].text
    );
}

#[test]
fn denials_without_an_equivalent_are_errors() {
    let guard = r#""subscribePattern", "topic": "house/safe/#""#;
    for kind in ["subscribeLiteral", "subscribeLater"] {
        let findings = imported(&FILE.replace(guard, &guard.replace("subscribePattern", kind))).1;
        assert!(findings.to_string().contains("error: `guard`"), "{findings}");
    }
}

#[test]
fn each_user_that_rules_cannot_name_is_reported_at_its_line() {
    let user = |number| format!(r#"{{"username": "a\"{number}", "clientid": "c"}}"#);
    let users: Vec<String> = (1..=1000).map(user).collect();
    let findings = imported(&format!(r#"{{"clients": [{}]}}"#, users.join(",\n"))).1;
    let errors = findings.iter().filter(|one| one.severity == Severity::Error);
    let mut lines: Vec<usize> = errors.map(|error| error.places[0].line).collect();
    lines.sort_unstable();
    assert_eq!(lines, Vec::from_iter(1..=1000));
}

#[test]
fn an_unknown_field_is_an_error_in_any_object() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("dynamic-security.json");
    for (at, _) in FILE.match_indices('{') {
        let text = format!("{}\"future\": true, {}", &FILE[..=at], &FILE[at + 1..]);
        std::fs::write(&path, &text).unwrap();
        let error = import(&path, None, &mut Output::new("a test"), &mut Findings::default()).unwrap_err();
        assert!(format!("{error:#}").contains("`future`"), "{error:#}");
    }
}

#[test]
fn a_role_without_wildcards_is_an_error() {
    for (value, worst) in [(true, Severity::Warning), (false, Severity::Error)] {
        let role = format!(r#""reader", "textname": "Reader", "allowwildcardsubs": {value}, "acls""#);
        let findings = imported(&FILE.replace(r#""reader", "acls""#, &role)).1;
        assert_eq!(findings.worst(), Some(worst), "{findings}");
    }
}

#[test]
fn names_are_filled_in_only_where_mosquitto_does() {
    for (start, topic, is_filled) in [
        (r#"{"changeIndex": 1,"#, "own/%u", true),
        (r#"{"changeIndex": 1,"#, "own/${user}", false),
        (r#"{"changeIndex": 1,"#, "own/a%ca", false),
        ("{", "own/%u", false),
    ] {
        let text = FILE.replacen('{', start, 1);
        let output = imported(&text.replace("house/#", topic)).0;
        let anna = permissions(&output, Some("anna"), "nn");
        assert_eq!(may_publish(&anna, "own/anna"), is_filled, "{start} {topic}");
        let denied = imported(&text.replace("house/secret/#", topic)).1;
        assert_eq!(denied.worst() == Some(Severity::Error), !is_filled, "{denied}");
    }
}

#[test]
fn a_denied_pattern_includes_dollar_topics() {
    let open = FILE.replace("\"subscribe\": false", "\"subscribe\": true");
    let may_read = |text: &str| may_subscribe(&permissions(&imported(text).0, Some("dora"), "x"), "$SYS/a");
    assert!(may_read(&open) && !may_read(&open.replace("house/safe/#", "#")));
}
