//! The target `postgres`, against Debian's PostgreSQL and PgBouncer.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{Daemon, Message, Postgres, free_address, unprivileged, wait_for, write_peer_certificate};
use tokio::task::block_in_place;

use crate::common::*;
use crate::story::{self, PASSWORD, Target};

/// A PgBouncer in transaction mode that gives each transaction another connection.
async fn pgbouncer(postgres: &Postgres) -> Result<(Daemon, SocketAddr)> {
    let (address, folder) = (free_address()?, postgres.folder());
    let config = format!(
        "[databases]\napp = host={} port={}\n[pgbouncer]\nlisten_addr = {}\nlisten_port = {}\nunix_socket_dir =\n\
         pool_mode = transaction\nserver_lifetime = 0\nauth_type = scram-sha-256\nauth_file = users\n",
        postgres.address.ip(),
        postgres.address.port(),
        address.ip(),
        address.port()
    );
    std::fs::write(folder.join("pgbouncer.ini"), config)?;
    std::fs::write(folder.join("users"), format!("\"app\" \"{PASSWORD}\"\n"))?;
    let mut command = unprivileged(&test_tools::tool("pgbouncer"), folder)?;
    let daemon = Daemon::start(command.arg("pgbouncer.ini"), &folder.join("pgbouncer.log"))?;
    wait_listening(address).await.with_context(|| daemon.log())?;
    Ok((daemon, address))
}

pub(crate) fn keys(address: SocketAddr, query: &str) -> String {
    format!(
        "kind = 'postgres'\nfrom = ['data/#']\nurl = 'postgres://app:right%20horse@{address}/app{query}'\n"
    )
}

impl Target for Postgres {
    fn keys(&self, password_file: &Path) -> String {
        let columns = "{ id = '${id}', topic = '${topic}', number = '${payload}' }";
        let url = format!("postgres://app@{}/app", self.address);
        format!(
            "kind = 'postgres'\nurl = '{url}'\npassword_file = {password_file:?}\ntable = 'readings'\ncolumns = {columns}"
        )
    }

    async fn stop(&mut self) -> Result<()> {
        self.shut_down().await
    }

    async fn start(&mut self) -> Result<()> {
        self.launch().await
    }

    fn poison(&self) -> (Message, &'static str) {
        (
            Message::new("data/poison", "poison"),
            "invalid input syntax for type integer",
        )
    }

    async fn arrived(&mut self) -> Result<Vec<(String, String)>> {
        let rows = self.psql("app", "SELECT topic, number FROM readings ORDER BY place")?;
        let rows = rows.lines().filter_map(|row| row.split_once('|'));
        Ok(rows
            .map(|(topic, number)| (topic.to_owned(), number.to_owned()))
            .collect())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn postgresql_passes_the_story() -> Result<()> {
    let mut postgres = Postgres::new().await?;
    postgres.psql(
        "app",
        "CREATE TABLE readings (id uuid PRIMARY KEY, place bigserial, topic text, number int)",
    )?;
    story::run(&mut postgres).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "postgresql", missing = "pgbouncer"),
    ignore = "needs postgresql and pgbouncer"
)]
async fn the_default_table_is_made_once_and_filled_without_duplicates_through_pgbouncer() -> Result<()> {
    let postgres = Postgres::new().await?;
    let (_pgbouncer, pooled) = pgbouncer(&postgres).await?;
    let rival = keys(postgres.address, "").replace("data/#", "other/#");
    let node = node_with(&format!(
        "{}keep_for = '1h'\n[integrations.rival]\n{rival}",
        keys(pooled, "")
    ))?;
    let nasty = "'); DROP TABLE mqtt_messages; -- \\ \" {NULL}";
    let binary = Message::new("data/ü", [0, 255, 39]).user_property("k", nasty);
    publish(
        node.mqtt_addr(),
        nasty,
        numbered("data/1", 50).chain([binary, Message::new("other/1", "")]),
    )
    .await?;
    wait_drained(node.admin_addr()).await?;
    ctl(node.admin_addr(), "integrations rewind out --to 1h")?;
    wait_view(node.admin_addr(), |view| view["stream"]["finished_total"] == 102).await?;
    wait_for(
        async || {
            postgres
                .psql("app", "SELECT count(*) FROM mqtt_messages")
                .is_ok_and(|count| count == "52")
        },
        LIMIT,
    )
    .await?;
    let columns = "client, payload, properties #>> '{user_properties,0,1}', qos, retain, \
                   username IS NULL, now() - time < '1h'";
    let row = postgres.psql(
        "app",
        &format!("SELECT {columns} FROM mqtt_messages WHERE topic = 'data/ü'"),
    )?;
    ensure!(row == format!("{nasty}|\\x00ff27|{nasty}|1|f|t|t"), "{row}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn a_wrong_table_blocks_and_only_a_wrong_row_is_rejected() -> Result<()> {
    let postgres = Postgres::new().await?;
    let columns =
        "table = 'public.My Table'\ncolumns = { name = '${payload.name}', data = '${payload_json}' }";
    let node = node_with(&(keys(postgres.address, "") + columns))?;
    let payloads = [
        r#"{"name":"a"}"#,
        r#"{"name":"too long"}"#,
        r#"{"name":"\u0000"}"#,
        r#"{"x":"\u0000"}"#,
        "text",
        "{}",
    ];
    publish(
        node.mqtt_addr(),
        "meter",
        payloads.map(|payload| Message::new("data/1", payload)),
    )
    .await?;
    let is_blocked_by = async |error: &str| {
        let has_error = |view: &serde_json::Value| {
            view["last_error"]
                .as_str()
                .is_some_and(|text| text.contains(error))
        };
        wait_view(node.admin_addr(), |view| {
            view["state"] == "blocked" && has_error(view)
        })
        .await
    };
    is_blocked_by("does not exist").await?;
    postgres.psql(
        "app",
        "CREATE TABLE \"My Table\" (name varchar(5), data jsonb, extra int NOT NULL)",
    )?;
    is_blocked_by("\"extra\"").await?;
    postgres.psql("app", "ALTER TABLE \"My Table\" DROP extra")?;
    let answers = wait_drained(node.admin_addr()).await?;
    let expected = ["value too long", "has a NUL", "22P05", "not JSON"];
    ensure!(
        answers.len() == 4
            && answers
                .iter()
                .zip(expected)
                .all(|(answer, part)| answer.contains(part)),
        "{answers:?}"
    );
    ensure!(postgres.psql("app", "SELECT * FROM \"My Table\"")? == "a|{\"name\": \"a\"}\n|{}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn certificates_are_verified_and_a_read_only_session_is_replaced() -> Result<()> {
    let (postgres, stranger) = (Postgres::new().await?, tempfile::tempdir()?);
    write_peer_certificate(stranger.path(), &["localhost".to_owned()])?;
    let verified = |folder: &Path| {
        keys(
            postgres.address,
            &format!("?sslmode=verify-full&sslrootcert={}/ca.pem", folder.display()),
        )
    };
    let suspicious = node_with(&verified(stranger.path()))?;
    ensure!(
        wait_state(suspicious.admin_addr(), "blocked")
            .await?
            .contains("certificate")
    );

    postgres.psql("app", "CREATE TABLE t (number int)")?;
    postgres.psql(
        "postgres",
        "ALTER DATABASE app SET default_transaction_read_only = on",
    )?;
    let node =
        node_with(&(verified(postgres.folder()) + "table = 't'\ncolumns = { number = '${payload}' }"))?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 1)).await?;
    ensure!(wait_state(node.admin_addr(), "retrying").await?.contains("25006"));
    postgres.psql(
        "postgres",
        "ALTER DATABASE app RESET default_transaction_read_only",
    )?;
    ensure!(
        wait_drained(node.admin_addr()).await?.is_empty() && postgres.psql("app", "SELECT * FROM t")? == "0"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn no_row_holds_up_the_others_and_none_is_cut() -> Result<()> {
    let postgres = Postgres::new().await?;
    postgres.psql(
        "app",
        "CREATE DOMAIN short AS varchar(5); CREATE TABLE t (name short, words tsvector); \
         ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
         CREATE POLICY p ON t USING (name <> 'deny')",
    )?;
    let columns = "table = 't'\ncolumns = { name = '${topic[1]}', words = '${payload}' }";
    let node = node_with(&(keys(postgres.address, "") + columns))?;
    for (topic, payload, answer) in [
        ("data/too long", "a", "22001"),
        ("data/bad", "'", "42601"),
        ("data/deny", "a", "42501"),
    ] {
        publish(
            node.mqtt_addr(),
            "meter",
            [Message::new(topic, payload), Message::new("data/good", "a")],
        )
        .await?;
        let answers = wait_drained(node.admin_addr()).await?;
        ensure!(
            answers.last().is_some_and(|last| last.contains(answer)),
            "{answers:?}"
        );
    }
    ensure!(postgres.psql("app", "SELECT name, count(*) FROM t GROUP BY name")? == "good|3");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn a_second_host_is_used_and_a_widened_column_takes_its_values_at_once() -> Result<()> {
    let postgres = Postgres::new().await?;
    postgres.psql("app", "CREATE TABLE t (number int)")?;
    let keys = keys(postgres.address, "").replace('@', &format!("@{},", free_address()?));
    let node = node_with(&(keys + "table = 't'\ncolumns = { number = '${payload}' }"))?;
    wait_state(node.admin_addr(), "running").await?;
    postgres.psql("app", "ALTER TABLE t ALTER number TYPE bigint")?;
    publish(node.mqtt_addr(), "meter", [Message::new("data/1", "5000000000")]).await?;
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    ensure!(postgres.psql("app", "SELECT * FROM t")? == "5000000000");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "postgresql", missing = "pgbouncer"),
    ignore = "needs postgresql and pgbouncer"
)]
async fn a_statement_that_times_out_is_cancelled_also_through_pgbouncer() -> Result<()> {
    let postgres = Postgres::new().await?;
    let (_pgbouncer, pooled) = pgbouncer(&postgres).await?;
    let sessions = "SELECT count(*) = 1 FROM pg_stat_activity WHERE application_name = 'flotilla'";
    time_out_twice(&postgres, postgres.address, sessions).await?;
    postgres.psql("app", "DROP TABLE t; DROP SEQUENCE s")?;
    time_out_twice(
        &postgres,
        pooled,
        "SELECT count(*) = 0 FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
    )
    .await
}

/// Delivers a message, and waits until a query finds nothing left of its first attempts.
async fn time_out_twice(postgres: &Postgres, address: SocketAddr, is_clean: &str) -> Result<()> {
    // The first two attempts hang.
    postgres.psql(
        "app",
        "CREATE SEQUENCE s; \
         CREATE TABLE t (number int, slow text DEFAULT pg_sleep(600 * (nextval('s') < 3)::int)::text)",
    )?;
    let columns = "table = 't'\ncolumns = { number = '${payload}' }\ntimeout = '2s'";
    let node = node_with(&(keys(address, "") + columns))?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 1)).await?;
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    wait_for(
        async || postgres.psql("app", is_clean).is_ok_and(|answer| answer == "t"),
        LIMIT,
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "postgresql", missing = "openssl"),
    ignore = "needs postgresql and openssl"
)]
async fn a_certificate_of_version_1_is_accepted_and_its_authority_is_checked() -> Result<()> {
    let mut postgres = Postgres::new().await?;
    postgres.stop().await?;
    let folder = postgres.folder().to_owned();
    for line in [
        "req -x509 -newkey rsa:2048 -nodes -keyout root.key -out root.pem -subj /CN=root",
        "req -x509 -newkey rsa:2048 -nodes -keyout twin.key -out twin.pem -subj /CN=root",
        "req -new -key node.key -out node.csr -subj /CN=localhost",
        "x509 -req -in node.csr -CA root.pem -CAkey root.key -CAcreateserial -out node.pem",
    ] {
        let made = block_in_place(|| {
            Command::new("openssl")
                .args(line.split(' '))
                .current_dir(&folder)
                .output()
        })?;
        ensure!(made.status.success(), "{line}");
    }
    postgres.start().await?;
    let checked_by = |file| format!("?sslmode=verify-ca&sslrootcert={}/{file}", folder.display());
    for (query, state) in [
        ("?sslmode=require".to_owned(), "running"),
        (checked_by("root.pem"), "running"),
        (checked_by("twin.pem"), "blocked"),
    ] {
        let node = node_with(&keys(postgres.address, &query))?;
        wait_state(node.admin_addr(), state).await.context(query)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn a_server_that_accepts_and_hangs_does_not_hide_the_next() -> Result<()> {
    let postgres = Postgres::new().await?;
    let hanging = std::net::TcpListener::bind("127.0.0.1:0")?;
    let hosts = format!("{},{}", hanging.local_addr()?, postgres.address);
    let keys = keys(
        postgres.address,
        "?target_session_attrs=primary&connect_timeout=1",
    );
    let node = node_with(&keys.replace(&postgres.address.to_string(), &hosts))?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 3)).await?;
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    ensure!(postgres.psql("app", "SELECT count(*) FROM mqtt_messages")? == "3");
    Ok(())
}
