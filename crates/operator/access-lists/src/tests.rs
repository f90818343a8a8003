//! Tests of the files that users, rules and bans are imported from and exported to.

use api::{Format, List};
use cluster_proto::Ban;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::export::Export;
use super::{bans, rule_warnings, rules, users};

const HASH: &str = "$sha256$$b6c743545a7817ae8c8f624371d5f5f0373234bb0ff36b8ffbf19bce0e06ab75";
const NOW_MS: u64 = 1_800_000_000_000;

fn users_of(text: &str) -> Value {
    let users = users::read(text, &[], false).unwrap().into_iter();
    users
        .map(|user| json!([user.name, user.password.or(user.password_hash), user.groups]))
        .collect()
}

fn rules_of(text: &str) -> anyhow::Result<Vec<String>> {
    rules::read(text, &[])
}

fn bans_of(text: &str) -> anyhow::Result<Vec<Ban>> {
    let mut found = Vec::new();
    bans::read(text, &[], NOW_MS, |ban, _| found.push(ban)).map(|()| found)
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
        ("user,hunter2\nanna,x\n", "line 1: unknown column: begin"),
        ("name,group,groups\nanna,a,\n", "line 2: keep only one"),
        (
            "name,pasword,groups\nanna,hunter2,\n",
            "line 1: unknown column \"pasword\"",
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
        assert_refused(users::read(text, &[], false), expected);
    }
    assert_refused(
        users::read("name,password\nanna,hunter2\n", &[], true),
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
fn claims_survive_an_export_with_their_dates() {
    let claims = json!({"pumps": {"a,\"b\";c": NOW_MS}, "empty": {}});
    let items = [
        json!({"name": "anna", "groups": [], "claims": claims}),
        json!({"name": "dora", "groups": [], "claims": {}}),
    ];
    for file in exported(List::Users, &items) {
        let users = users::read(&file, &[], false).unwrap();
        assert_eq!(
            json!([users[0].claims, users[1].claims]),
            json!([claims, {}]),
            "{file}"
        );
    }
}

#[test]
fn unusable_claims_are_refused_with_their_cause() {
    let too_many: Vec<String> = (0..20_001).map(|number| number.to_string()).collect();
    for (claims, expected) in [
        (json!({"pumps": ["a/b"]}), "not one topic level"),
        (json!({"pumps": ["#"]}), "not one topic level"),
        (json!({"pumps": [""]}), "is missing"),
        (json!({"pumps": ["x".repeat(129)]}), "longer than 128 bytes"),
        (json!({"a=b": []}), "no rule can name"),
        (json!({"pumps": "pump-1"}), "is not like"),
        (json!({"pumps": too_many}), "20,000 values"),
    ] {
        let file = json!({"name": "anna", "claims": claims}).to_string();
        assert_refused(users::read(&file, &[], false), expected);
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
        assert_eq!(rules_of(&file).unwrap(), lines);
    }
    assert_refused(rules_of("Title\n\nrule\nallow all #\npermit all #\n"), "line 5");
    assert_refused(rules_of(&"permit all a\n".repeat(7)), "; and 2 more");
    assert_refused(rules_of(&"allow all a\n".repeat(90_000)), "larger than 1 MiB");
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
        assert!(rules_of(text).unwrap().is_empty(), "{text}");
    }
}

#[test]
fn an_enabled_list_without_rules_survives_an_export() {
    for items in [json!([]), json!(["# x"]), json!([rules::EMPTY_LIST])] {
        let page = json!({"enabled": true, "items": items});
        let file = Export::new(List::Rules, Format::Csv).piece(&page).unwrap();
        let lines = rules_of(&String::from_utf8(file).unwrap()).unwrap();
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
        (
            "name,password\na,x\nTotal,\n",
            "line 3: this looks like a row of sums",
        ),
        ("a\nuser\nb\n", "line 1: missing column names"),
        ("a,hunter2,user\n", "line 1: unknown column"),
    ] {
        assert_refused(users::read(text, &[], false), expected);
    }
    assert_eq!(users_of("name,password,\n"), json!([]));
}

#[test]
fn long_numbers_are_never_imported_rounded() {
    let number = "89490200001234567890";
    let text = r#"[{"name": N, "password": N, "groups": [ N ], "group": null}]"#.replace('N', number);
    assert_eq!(users_of(&text), json!([[number, number, [number]]]));
    let refused = users::read("name,password\na,1.23457E+19\n", &[], false).map(drop);
    let error = format!("{:#}", refused.unwrap_err());
    assert!(
        error.contains("line 2: `password` was rounded") && !error.contains("23457"),
        "{error}"
    );
}

#[test]
fn error_values_of_spreadsheets_are_refused_in_every_column() {
    let values = "#N/A #REF! #VALUE! #DIV/0! #NAME? #NUM! #NULL! #SPILL! #ERROR! #GETTING_DATA #NV #BEZUG! #ÜBERLAUF! \
                  #¡REF! #¿NOMBRE? #N/D #NOM? #N/B #Н/Д #ЗНАЧ! #ДЕЛ/0! #YOK #名前? Err:502 Fehler:522 ######";
    for value in values.split(' ').chain(["Erreur :502"]) {
        for row in ["V,pw,a", "anna,V,a", "anna,pw,V"] {
            let text = format!("name,password,groups\n{}\n", row.replace('V', value));
            assert_refused(users::read(&text, &[], false), "is an error value");
        }
        let json = json!([{"name": "anna", "password": value}]).to_string();
        assert_refused(users::read(&json, &[], false), "line 1: the password stands for");
        assert_refused(
            bans_of(&format!("kind,value\nuser,{value}\n")),
            "is an error value",
        );
        if value != "######" {
            assert_refused(
                rules_of(&format!("rule\n{value}\nallow all #\n")),
                "is an error value",
            );
        }
    }
    assert_eq!(rules_of("rule\n######\n# NOTE!\nallow all #\n").unwrap().len(), 3);
    for value in ["NULL", "NaN", "\\N", "None"] {
        let text = format!("name,password\nanna,{value}\n");
        assert_refused(users::read(&text, &[], false), "a missing value");
    }
    for password in ["#Secret!", "#K7Q2ZP!", "#1", "abc:502", "#A/b", "nullable"] {
        assert_eq!(
            users_of(&format!("name,password\na,{password}\n"))[0][1],
            password
        );
    }
}

#[test]
fn extra_columns_are_skipped_only_by_name_or_number() {
    let text = "Name,User Name,password,Serial No.,,Notes\nAnna A.,anna,pw,#N/A,x,\"two\nlines\"\n";
    let all = ["name", "Serial No.", "5", "notes"].map(str::to_owned);
    let users = users::read(text, &all, false).unwrap();
    assert_eq!(
        (&*users[0].name, users[0].password.as_deref()),
        ("anna", Some("pw"))
    );
    for (index, line) in [2, 1, 2, 2].into_iter().enumerate() {
        let mut fewer = all.to_vec();
        fewer.remove(index);
        assert_refused(users::read(text, &fewer, false), &format!("line {line}: "));
    }
    let notes = &all[3..];
    assert_eq!(
        rules::read("rule,notes\nallow all a,x\n", notes).unwrap(),
        ["allow all a"]
    );
    bans::read(
        r#"[{"kind": "user", "value": "a", "Notes": 1}]"#,
        notes,
        0,
        |_, _| {},
    )
    .unwrap();
}

#[test]
fn rules_warn_of_client_ids_while_those_are_free_and_only_once() {
    let text = "allow all d/${client}\nallow all house/*\n";
    let hazards = |are_client_ids_free| rule_warnings::RuleHazards {
        are_client_ids_free,
        has_clients_without_tenant: false,
    };
    let starts = |known, are_free| {
        let warnings = rule_warnings::of_text(text, known, hazards(are_free));
        warnings
            .iter()
            .map(|warning| warning[..10].to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(starts("", true), ["line 1: cl", "line 2: `h"]);
    assert_eq!(starts("", false), ["line 2: `h"]);
    assert_eq!(starts("allow all house/*", true), ["line 1: cl"]);
    assert_eq!(
        rule_warnings::of_text(&"allow all *\n".repeat(99), "", hazards(true)).len(),
        11
    );
}

/// Pieces of the names that clients can choose.
const PIECES: [&str; 24] = [
    "a", "kind", " ", "\u{a0}", "\t", "\n", "\r", "\r\n", "\"", "'", ",", ";", "=", "-", "@", "\\", "\\n",
    "#N/A", "1E+5", "\u{1b}", "\u{9b}", "\u{202e}", "\u{feff}", "\0",
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn any_client_id_is_exported_as_harmless_text_and_imported_unchanged(
        pieces in prop::collection::vec(prop::sample::select(&PIECES[..]), 1..5),
    ) {
        let value = pieces.concat();
        let item = json!({"kind": "client", "value": value});
        let files = exported(List::Bans, &[item.clone(), item]);
        let mut records = csv::Reader::from_reader(files[0].as_bytes()).into_records();
        prop_assert!(!records.next().unwrap().unwrap()[1].trim_start().starts_with(['=', '+', '-', '@']));
        for file in &files {
            prop_assert_eq!(&text_file::escape(file, &['\n']), file);
            let bans = bans_of(&text_file::decode(file.as_bytes()).unwrap()).unwrap();
            prop_assert_eq!(bans.iter().map(|ban| &ban.value).collect::<Vec<_>>(), [&value; 2], "{}", file);
        }
    }
}
