//! `helm test` reports each step and its result, for clusters with anonymous clients, with users,
//! and with access rules.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;

use anyhow::{Result, ensure};
use harness::{Broker, BrokerOptions, passwd, program};

use crate::gitops::job_object;
use crate::support::{render, run_with, tool};

const TOKEN: &str = "write-0123456789abcdef0123456789a";

/// Checks the arguments that the chart gives to the pod of `helm test`.
#[test]
#[cfg_attr(missing = "helm", ignore = "needs helm")]
fn the_test_of_the_chart_is_one_container_whose_log_stays() -> Result<()> {
    let helm = tool("helm");
    let rendered = render(
        &helm,
        &["--set", "test.user.existingSecret=tester,test.topic=a/b"],
    )?;
    let pod = job_object(&rendered, "Pod", "test")?;
    ensure!(
        pod.matches("image: ").count() == 1,
        "helm shows the log of one container:\n{pod}"
    );
    for line in [
        "- smoke-test\n",
        "- --admin=flotilla-admin:9100\n",
        "- --mqtt=flotilla-mqtt:1883\n",
        "- --topic=a/b\n",
        "- --user-dir=/etc/flotilla/test-user\n",
        "secretName: tester\n",
        "helm.sh/hook-delete-policy: before-hook-creation\n",
    ] {
        ensure!(pod.contains(line), "`{line}` is missing in:\n{pod}");
    }
    Ok(())
}

/// Runs the smoke test like that pod. Returns its success and its output.
fn smoke_test(broker: &Broker, more: &[&str], token_file: Option<&Path>) -> Result<(bool, String)> {
    let arguments = [
        "smoke-test".to_owned(),
        format!("--admin={}", broker.admin_addr()),
        format!("--mqtt={}", broker.mqtt_addr()),
    ];
    let more = more.iter().map(|argument| (*argument).to_owned());
    let token_file = token_file.map(|file| file.display().to_string());
    let environment: Vec<_> = token_file
        .iter()
        .map(|file| ("FLOTILLA_TOKEN_FILE", file.as_str()))
        .collect();
    let said = run_with(&program()?, arguments.into_iter().chain(more), &environment)?;
    Ok((said.success, said.out + &said.err))
}

fn is_told((success, told): &(bool, String), expected: bool, parts: &[&str]) -> Result<()> {
    ensure!(*success == expected, "{told}");
    for part in parts {
        ensure!(told.contains(part), "`{part}` is missing in:\n{told}");
    }
    Ok(())
}

#[test]
fn the_smoke_test_sends_and_receives_as_an_anonymous_client() -> Result<()> {
    let broker = Broker::start(BrokerOptions::default())?;
    let answered = smoke_test(&broker, &[], None)?;
    let parts = [
        "ready: http://",
        "returned 200",
        "members: skipped",
        "3 messages sent and received",
    ];
    is_told(&answered, true, &parts)
}

#[test]
fn the_smoke_test_checks_users_with_a_secret_and_accepts_a_refusal_without() -> Result<()> {
    let files = tempfile::tempdir()?;
    let (users, tokens) = (files.path().join("users"), files.path().join("tokens"));
    passwd(&users, "tester", "secret", &[])?;
    std::fs::write(&tokens, TOKEN)?;
    let rules = files.path().join("rules");
    std::fs::write(&rules, "allow all permitted\n")?;
    let broker = Broker::with_config(format!(
        "[auth]\npassword_file = \"{}\"\n[access]\nrules = \"{}\"\n[admin]\nwrite_token_file = \"{}\"\n",
        users.display(),
        rules.display(),
        tokens.display()
    ))?;
    let anonymous = smoke_test(&broker, &[], Some(&tokens))?;
    let parts = [
        "members: all are up",
        "CONNECT refused: NotAuthorized (0x87)",
        "test.user.existingSecret",
    ];
    is_told(&anonymous, true, &parts)?;

    let secret = files.path().join("secret");
    std::fs::create_dir(&secret)?;
    std::fs::write(secret.join("username"), "tester")?;
    std::fs::write(secret.join("password"), "secret\n")?;
    let user = format!("--user-dir={}", secret.display());
    let denied = smoke_test(&broker, &[&user], None)?;
    is_told(
        &denied,
        false,
        &["FAILED", "`tester`", "SUBSCRIBE refused", "test.topic"],
    )?;
    let permitted = smoke_test(&broker, &[&user, "--topic=permitted"], None)?;
    is_told(
        &permitted,
        true,
        &["as user `tester`, topic `permitted`: 3 messages sent"],
    )?;

    std::fs::write(secret.join("password"), "wrong")?;
    let wrong = smoke_test(&broker, &[&user, "--topic=permitted"], None)?;
    is_told(&wrong, false, &["FAILED", "check the password"])
}

#[test]
fn the_smoke_test_fails_when_the_cluster_does_not_answer() -> Result<()> {
    let nobody = harness::free_address()?.to_string();
    let arguments = [
        "smoke-test".to_owned(),
        format!("--admin={nobody}"),
        format!("--mqtt={nobody}"),
    ];
    let said = run_with(&program()?, arguments, &[])?;
    let parts = [
        "ready: FAILED: requesting http://",
        "messages: FAILED: ",
        "refused",
    ];
    is_told(&(said.success, said.out), false, &parts)
}

#[test]
fn the_smoke_test_fails_when_a_ready_node_reports_shards_without_a_majority() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let admin = format!("--admin={}", listener.local_addr()?);
    std::thread::spawn(move || -> Result<()> {
        for body in ["ready", "flotilla_cluster_shards_without_majority 3\n"] {
            let (mut stream, _) = listener.accept()?;
            for line in BufReader::new(&stream).lines() {
                if line?.is_empty() {
                    break;
                }
            }
            let head = "HTTP/1.1 200 OK\r\nCache-Control: no-store\r\nConnection: close";
            write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
        }
        Ok(())
    });
    let said = run_with(&program()?, ["smoke-test".to_owned(), admin], &[])?;
    let parts = ["returned 200", "shards: FAILED: 3 without a majority"];
    is_told(&(said.success, said.out), false, &parts)
}
