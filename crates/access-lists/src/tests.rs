//! Tests of the files that users, rules and bans are imported from and exported to.

use api::{Format, List};
use cluster_proto::Ban;
use serde_json::{Value, json};

use super::export::Export;
use super::{bans, rules, users};

const HASH: &str = "$sha256$$b6c743545a7817ae8c8f624371d5f5f0373234bb0ff36b8ffbf19bce0e06ab75";
const NOW_MS: u64 = 1_800_000_000_000;

fn users_of(text: &str) -> Value {
    let users = users::read(text, false).unwrap().into_iter();
    users
        .map(|user| json!([user.name, user.password.or(user.password_hash), user.groups]))
        .collect()
}

fn bans_of(text: &str) -> anyhow::Result<Vec<Ban>> {
    let mut found = Vec::new();
    bans::read(text, NOW_MS, |ban, _| found.push(ban)).map(|()| found)
}

/// The files in both formats, with each item on a page of its own.
fn exported(list: List, items: &[Value]) -> [String; 2] {
    [Format::Csv, Format::Json].map(|format| {
        let mut export = Export::new(list, format);
        let pages = items.iter().map(|item| json!({"items": [item], "next": "more"}));
        let pages = pages.chain([json!({"items": []})]);
        String::from_utf8(pages.flat_map(|page| export.piece(&page).unwrap()).collect()).unwrap()
    })
}

#[track_caller]
fn assert_refused<T>(result: anyhow::Result<T>, expected: &str) {
    let error = format!("{:#}", result.err().expect(expected));
    assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
}

#[test]
fn users_are_the_same_however_the_file_was_saved() {
    for text in [
        "name,password,groups\nanna,pw,\"a,b\"\n007,,\n",
        ",name,password,groups,\n0,anna,pw,a;b,\n1,007,,,\n",
        "Devices,,\nname,password,groups\nanna,pw,a;b\n007,,\n",
        "# hall 1, hall 2\nname,password,groups\nanna,pw,a;b\n007,,\n",
        "sep=;\nUser Name;Password;Group;\nanna;pw;a, b;\n;;;\n007;;\n",
        "name, password, groups\nanna, pw, \"a, b\"\n007, , \n",
        "Devices\n\ngroups\tusername\tpassword\na;b\t anna \tpw\ngroups\tusername\tpassword\n\t007\t",
        r#"[{"name": "anna", "password": "pw", "groups": ["a", "b"]}, {"name": "007", "groups": []}]"#,
        "{\"user\": \"anna\", \"password\": \"pw\", \"groups\": \"a,b\"}\n{\"user\": \"007\", \"groups\": \"\"}",
    ] {
        assert_eq!(
            users_of(text),
            json!([["anna", "pw", ["a", "b"]], ["007", null, []]]),
            "{text}"
        );
    }
    assert_eq!(
        users_of(&format!("# old\nanna:{HASH}\n")),
        json!([["anna", HASH, null]])
    );
}

#[test]
fn mistakes_in_users_are_named_with_their_line() {
    for (text, expected) in [
        ("anna,hunter2\n", "line 1: missing column names"),
        ("user,hunter2\nanna,x\n", "line 2: unknown column: begin"),
        ("name,group,groups\nanna,a,\n", "line 2: keep only one"),
        (
            "name,pasword,groups\nanna,hunter2,\n",
            "line 2: unknown column \"pasword\"",
        ),
        ("name,password,password\na,b,c\n", "line 1: two columns"),
        ("name,username\nAnna,anna\n", "line 2: several columns"),
        (
            "name\nanna\n\nanna\n",
            "line 4: the user \"anna\" is also in line 2",
        ),
        ("name,password\nanna,hunter2,x\n", "line 2: more values"),
        ("name,password,groups\nanna,hunt", "line 2: fewer values"),
        (
            "name,password\nanna, hunter2\n",
            "line 2: the password begins or ends",
        ),
        (
            "name,password_hash\nanna,hunter2\n",
            "line 2: unknown hash format",
        ),
        (
            &format!("name,password\nanna,{HASH}\n"),
            "line 2: the password is a hash",
        ),
        ("name;groups\n3,5209E+14;a\n", "rounded by a spreadsheet"),
        ("name,groups\nanna,a b\n", "line 2: the group name"),
        (
            "[\n{\"name\": \"a\"},\n{\"password\": \"hunter2\"}]",
            "line 3: the user name is missing",
        ),
        ("[\n{\"name\": \"a\"},\n", "line 3"),
    ] {
        assert_refused(users::read(text, false), expected);
    }
    assert_refused(
        users::read("name,password\nanna,hunter2\n", true),
        "line 2: a fast hash needs",
    );
}

#[test]
fn exported_names_stay_text_and_import_unchanged() {
    let names = [
        "=1+1",
        "'=x",
        "'",
        "@a",
        "-1",
        "1E+5",
        "'1E+5",
        "a,\"b\";c",
        "aa:bb:cc",
        "name",
        "Jürgen",
    ];
    let items = names.map(|name| json!({"name": name, "password_hash": HASH, "groups": ["+a", "b"]}));
    let files = exported(List::Users, &items);
    assert!(
        files[0].contains("\n\"'=1+1\",") && files[0].contains("\"'+a,b\""),
        "{}",
        files[0]
    );
    for file in files {
        assert_eq!(
            users_of(&file),
            json!(names.map(|name| json!([name, HASH, ["+a", "b"]])))
        );
    }
}

#[test]
fn rules_import_from_exports_and_rules_files() {
    let lines = [
        "# first, rule",
        "deny all a user=\"Doe, J\"",
        "allow all ${client}/#",
    ];
    let files = exported(List::Rules, &lines.map(Value::from));
    for file in files.into_iter().chain([lines.join("\n")]) {
        assert_eq!(rules::read(&file).unwrap(), lines);
    }
    assert_refused(
        rules::read("Title\n\nrule\nallow all #\npermit all #\n"),
        "line 5",
    );
    assert_refused(rules::read(&"permit all a\n".repeat(7)), "; and 2 more");
    assert_refused(rules::read(&"allow all a\n".repeat(90_000)), "larger than 1 MiB");
}

#[test]
fn bans_keep_their_end_through_an_export() {
    let typed = bans_of("kind;value;reason;duration\nAddress;10.1.2.3/8;=flood;1h\n").unwrap();
    let item = json!({"kind": "address", "value": "10.0.0.0/8", "reason": "=flood",
        "since_ms": NOW_MS, "until_ms": NOW_MS + 3_600_000});
    for file in exported(List::Bans, &[item]) {
        assert_eq!(bans_of(&file).unwrap(), typed);
    }
    for value in [" x ", "1E+5", "a\nb"] {
        for file in exported(List::Bans, &[json!({"kind": "client", "value": value})]) {
            assert_eq!(bans_of(&file).unwrap()[0].value, value);
        }
    }
    assert_refused(
        bans_of("kind,value,until\nuser,a,01/02/2027\n"),
        "line 2: `until`",
    );
    assert_refused(bans_of("kind,value\naddress,10.0.0\n"), "line 2: `10.0.0`");
}

#[test]
fn comments_alone_are_no_rules_to_import() {
    for text in ["", "# x\n", "\n # x\n\n# y", "rule\n# x\n", "[{}]"] {
        assert!(rules::read(text).unwrap().is_empty(), "{text}");
    }
}

#[test]
fn an_enabled_list_without_rules_survives_an_export() {
    for items in [json!([]), json!(["# x"]), json!([rules::EMPTY_LIST])] {
        let page = json!({"enabled": true, "items": items});
        let file = Export::new(List::Rules, Format::Csv).piece(&page).unwrap();
        let lines = rules::read(&String::from_utf8(file).unwrap()).unwrap();
        assert_eq!(lines.concat().matches(rules::EMPTY_LIST).count(), 1, "{page}");
    }
}

#[test]
fn tables_that_would_lose_data_are_refused() {
    for (text, expected) in [
        (
            "name,password\na,\"x\nb,hunter2\"\nc,x\n",
            "line 2: a value continues",
        ),
        ("name,password,,\na,x,hunter2,\n", "line 2: column 3 has a value"),
        (",name,\nhunter2,a,\n", "line 2: column 1 has a value"),
        ("a,x,staff\nb,hunter2,user\n", "line 1: missing column names"),
        (
            "a,hunter2,\nname,password,groups\nz,x,\n",
            "line 1: missing column names",
        ),
        ("a\nuser\nb\n", "line 1: missing column names"),
        ("a,hunter2,user\n", "line 1: unknown column"),
    ] {
        assert_refused(users::read(text, false), expected);
    }
    assert_eq!(users_of("name,password,\n"), json!([]));
}

#[test]
fn long_numbers_are_never_imported_rounded() {
    let number = "89490200001234567890";
    let text = r#"[{"name": N, "password": N, "groups": [ N ], "group": null}]"#.replace('N', number);
    assert_eq!(users_of(&text), json!([[number, number, [number]]]));
    let refused = users::read("name,password\na,1.23457E+19\n", false).map(drop);
    let error = format!("{:#}", refused.unwrap_err());
    assert!(
        error.contains("line 2: `password` was rounded") && !error.contains("23457"),
        "{error}"
    );
}
