//! Conditional requests, and the numbers that `flotilla ctl` gives for harmful changes.

use std::io::{Seek, Write};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, Client, ConnectOptions, Message};
use serde_json::{Value, json};

use crate::commands::expect;
use crate::support::Api;

/// Method, path below `/api/v1`, and body. `Null` stands for none.
type Request = (&'static str, &'static str, Value);

/// The requests for one object.
struct Object {
    /// The path that shows it, and the JSON pointer to its tag.
    read: (&'static str, &'static str),
    create: Request,
    change: Request,
    delete: Request,
}

fn access_objects() -> [Object; 3] {
    let ban = |reason| json!({"kind": "client", "value": "phone", "reason": reason});
    [
        Object {
            read: ("rules", "/etag"),
            create: ("PUT", "rules", json!({"items": ["allow all #"]})),
            change: ("PUT", "rules", json!({"items": ["deny all a", "allow all #"]})),
            delete: ("DELETE", "rules", Value::Null),
        },
        Object {
            read: ("users/anna", "/etag"),
            create: ("POST", "users", json!({"name": "anna", "password": "first"})),
            change: ("PUT", "users/anna", json!({"password": "second"})),
            delete: ("DELETE", "users/anna", Value::Null),
        },
        Object {
            read: ("bans", "/items/0/etag"),
            create: ("POST", "bans", ban("lost")),
            change: ("POST", "bans", ban("stolen")),
            delete: ("DELETE", "bans?kind=client&value=phone", Value::Null),
        },
    ]
}

fn message_objects() -> [Object; 3] {
    [
        Object {
            read: ("streams?name=log", "/streams/0/etag"),
            create: ("POST", "streams", json!({"name": "log", "filters": ["a"]})),
            change: ("POST", "streams", json!({"name": "log", "filters": ["b"]})),
            delete: ("DELETE", "streams?name=log", Value::Null),
        },
        Object {
            read: ("streams?name=$share/g/a", "/streams/0/etag"),
            create: ("POST", "streams", json!({"name": "$share/g/a"})),
            change: (
                "POST",
                "streams",
                json!({"name": "$share/g/a", "in_flight_max": 2}),
            ),
            delete: ("DELETE", "streams?name=$share/g/a", Value::Null),
        },
        Object {
            read: ("retained/message?topic=t", "/etag"),
            create: ("POST", "retained", json!({"topic": "t", "payload": "old"})),
            change: ("POST", "retained", json!({"topic": "t", "payload": "new"})),
            delete: ("DELETE", "retained/message?topic=t", Value::Null),
        },
    ]
}

fn status(api: &Api, condition: &str, (method, path, body): &Request) -> Result<u16> {
    let body = Some(body).filter(|body| !body.is_null());
    let api = api.clone().with(condition);
    Ok(api.ask(method, &format!("/api/v1/{path}"), body)?.status)
}

#[test]
fn a_change_of_any_kind_of_object_needs_the_state_that_it_names() -> Result<()> {
    let broker = Broker::with_config("")?;
    let api = Api::at(broker.admin_addr());
    for object in message_objects().into_iter().chain(access_objects()) {
        let (path, pointer) = object.read;
        let if_match = || -> Result<String> {
            let shown = api.get(&format!("/api/v1/{path}"))?;
            let etag = shown.pointer(pointer).and_then(Value::as_str);
            Ok(format!("If-Match: {}", etag.context(path)?))
        };
        let check = |condition: &str, request: &Request, holds: bool| -> Result<()> {
            let status = status(&api, condition, request)?;
            let expected: &[u16] = if holds { &[200, 204] } else { &[412] };
            ensure!(expected.contains(&status), "{condition}, {request:?}: {status}");
            Ok(())
        };
        check("If-Match: *", &object.create, false)?;
        check("If-None-Match: *", &object.create, true)?;
        check("If-None-Match: *", &object.create, false)?;
        let first = if_match()?;
        check(&first, &object.change, true)?;
        let second = if_match()?;
        // A shard tells a repetition by its result.
        let is_retained = path.starts_with("retained");
        check(&first, &object.change, is_retained)?;
        if is_retained {
            check(&first, &object.create, false)?;
        }
        check(&first, &object.delete, false)?;
        assert_eq!(if_match()?, second, "{path}");
        check(&second, &object.delete, true)?;
        check(&second, &object.change, false)?;
        if is_retained {
            check(&second, &object.delete, true)?;
            check("If-Match: *", &object.delete, false)?;
        }
    }
    Ok(())
}

#[test]
fn a_condition_that_cannot_be_decided_is_refused() -> Result<()> {
    let broker = Broker::with_config("")?;
    let api = Api::at(broker.admin_addr());
    let rules = ("PUT", "rules", json!({"items": ["allow all #"]}));
    for condition in [
        "If-Match: 12",
        "If-Match: W/\"12\"",
        "If-Match: \"12\", \"13\"",
        "If-None-Match: \"12\"",
    ] {
        assert_eq!(status(&api, condition, &rules)?, 400, "{condition}");
    }
    let users = ("POST", "import/users", json!([{"name": "a"}, {"name": "b"}]));
    let messages = (
        "POST",
        "retained",
        json!({"messages": [{"topic": "a"}, {"topic": "b"}]}),
    );
    for several in [users, messages] {
        assert_eq!(status(&api, "If-None-Match: *", &several)?, 400, "{several:?}");
    }
    Ok(())
}

#[test]
fn a_change_that_takes_no_condition_refuses_one() -> Result<()> {
    let broker = Broker::with_config("")?;
    let api = Api::at(broker.admin_addr());
    let publish = (
        "POST",
        "publish",
        json!({"topic": "t", "payload": "x", "retain": true}),
    );
    let level = ("PUT", "log", json!({"level": "info"}));
    for condition in ["If-Match: \"12\"", "If-None-Match: *"] {
        assert_eq!(status(&api, condition, &publish)?, 400);
        assert_eq!(status(&api, condition, &level)?, 400);
        assert_eq!(
            status(&api, condition, &("GET", "retained/message?topic=t", Value::Null))?,
            404
        );
    }
    Ok(())
}

#[test]
fn the_tree_shows_no_tag_for_its_parts_of_messages() -> Result<()> {
    let broker = Broker::with_config("")?;
    let api = Api::at(broker.admin_addr());
    api.post(
        "/api/v1/retained",
        &json!({"topic": "t", "payload": "x".repeat(5000)}),
    )?;
    assert_eq!(
        api.get("/api/v1/retained/tree")?["items"][0]["message"]["etag"],
        ""
    );
    Ok(())
}

#[test]
fn an_import_names_the_users_that_cannot_log_in() -> Result<()> {
    let broker = Broker::with_config("")?;
    let rows = json!([{"name": "anna", "password": "secret"}, {"name": "bob", "password": ""}]);
    let imported = Api::at(broker.admin_addr()).post("/api/v1/import/users", &rows)?;
    let warning = imported["warnings"][0].as_str().context("no warning")?;
    assert!(warning.ends_with("1, such as \"bob\""), "{warning}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn ctl_counts_the_clients_and_messages_that_a_change_harms() -> Result<()> {
    let broker = Broker::with_config("")?;
    let admin = broker.admin_addr();
    harness::ctl(admin, "shares declare $share/g/jobs", "")?;
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("lamp")).await?;
    for _ in 0..3 {
        client.publish(Message::new("jobs", "x").qos(1)).await?;
    }
    expect(
        admin,
        "shares delete $share/g/jobs",
        0,
        "deletes: 3 of 3, unfinished: 3",
    )?;
    harness::ctl(admin, "streams declare log jobs", "")?;
    client.publish(Message::new("jobs", "x").qos(1)).await?;
    let is_old = async || {
        let shown = Api::at(admin).get("/api/v1/streams?name=log");
        shown.is_ok_and(|shown| shown["streams"][0]["oldest_age_seconds"].as_u64() > Some(1))
    };
    harness::wait_for(is_old, Duration::from_secs(30)).await?;
    expect(
        admin,
        "streams declare log --keep-for 1s",
        0,
        "deletes by age: up to 1",
    )?;
    let rules = tempfile::NamedTempFile::new()?;
    std::fs::write(&rules, "allow all house/#\n")?;
    let import = format!("rules import {}", rules.path().display());
    expect(admin, &import, 0, "sessions that lose rights: 1 of 1")?;
    expect(
        admin,
        "bans add --address 127.0.0.1",
        0,
        "connected clients that this affects: 1",
    )?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn ctl_counts_the_clients_that_a_ban_or_the_first_password_affects() -> Result<()> {
    let broker = Broker::with_config("")?;
    let _client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("lamp")).await?;
    let _phone = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("phone")).await?;
    expect(
        broker.admin_addr(),
        "bans add --client phone",
        0,
        "this affects: 1",
    )?;
    let mut password = tempfile::tempfile()?;
    password.write_all(b"first secret\n")?;
    password.rewind()?;
    let mut command = harness::flotilla(broker.admin_addr())?;
    let output = command
        .args(["ctl", "users", "add", "anna"])
        .stdin(password)
        .output()?;
    let notes = String::from_utf8(output.stderr)?;
    assert!(notes.contains("connected clients that this affects: "), "{notes}");
    Ok(())
}

#[test]
fn the_tag_of_a_user_follows_its_password_and_reveals_nothing_of_it() -> Result<()> {
    let broker = Broker::with_config("")?;
    let api = Api::at(broker.admin_addr());
    let import = |filler: &str| -> Result<Value> {
        let hash = format!("$2b$04${}", filler.repeat(53));
        api.post(
            "/api/v1/import/users",
            &json!([{"name": "anna", "password_hash": hash}]),
        )?;
        Ok(api.get("/api/v1/users/anna")?["etag"].clone())
    };
    let first = import(".")?;
    assert_eq!(import(".")?, first);
    assert_ne!(import("O")?, first);
    assert_ne!(import(".")?, first, "a tag must not follow from the hash");
    Ok(())
}
