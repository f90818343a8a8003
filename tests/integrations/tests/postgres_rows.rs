//! Rows in PostgreSQL: conflicts, typed columns, lists, and triggers that refuse some.

use anyhow::{Result, ensure};
use harness::{Broker, Message, Postgres};

use crate::common::*;
use crate::postgres::keys;

/// Makes the table `t` anew, and starts a node that fills it.
fn filling(postgres: &Postgres, table: &str, more_keys: &str) -> Result<Broker> {
    postgres.psql("app", &format!("DROP TABLE IF EXISTS t; CREATE TABLE t {table}"))?;
    node_with(&format!(
        "{}table = 't'\nkeep_for = '1h'\n{more_keys}",
        keys(postgres.address, "")
    ))
}

/// Delivers payloads as one backlog, and returns the answers of the dead letters.
async fn deliver(node: &Broker, payloads: &[impl AsRef<[u8]>]) -> Result<Vec<String>> {
    ctl(node.admin_addr(), "integrations pause out")?;
    publish(
        node.mqtt_addr(),
        "meter",
        payloads.iter().map(|payload| Message::new("data/1", payload)),
    )
    .await?;
    ctl(node.admin_addr(), "integrations resume out")?;
    wait_drained(node.admin_addr()).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn a_conflicting_row_is_a_repetition_or_a_dead_letter_unless_it_skips_or_updates() -> Result<()> {
    let postgres = Postgres::new().await?;
    let columns = "columns = { id = '${id}', at = '${time}', k = '${payload[0]}', v = '${payload[1]}', j = '${payload}' }";
    for (key, on_conflict, rows, dead, skipped) in [
        (
            "ALTER TABLE t ADD PRIMARY KEY (k)",
            "dead-letter",
            "1.0 3.0",
            1,
            0,
        ),
        (
            "ALTER TABLE t ADD UNIQUE (k) INITIALLY DEFERRED",
            "dead-letter",
            "1.0 3.0",
            1,
            0,
        ),
        (
            "CREATE UNIQUE INDEX ON t (abs(k)) WHERE v > 0",
            "dead-letter",
            "1.0 3.0",
            1,
            0,
        ),
        (
            "ALTER TABLE t ADD n serial UNIQUE; INSERT INTO t (n) SELECT generate_series(1, 999)",
            "dead-letter",
            "",
            4,
            0,
        ),
        (
            "ALTER TABLE t ADD g int GENERATED ALWAYS AS (-k) STORED UNIQUE",
            "dead-letter",
            "1.0 3.0",
            1,
            0,
        ),
        ("ALTER TABLE t ADD PRIMARY KEY (k)", "skip", "1.0 3.0", 0, 2),
        (
            "ALTER TABLE t ADD PRIMARY KEY (id), ADD UNIQUE (k)",
            "update",
            "2.0 3.0",
            0,
            0,
        ),
    ] {
        let table = format!("(id uuid, at timestamptz, k int, v numeric(3, 1), j json); {key}");
        let node = filling(
            &postgres,
            &table,
            &format!("{columns}\non_conflict = '{on_conflict}'"),
        )?;
        let answers = deliver(&node, &["[1, 1.04]", "[1, 1.04]", "[1, 2]", "[2, 3]"]).await?;
        ensure!(
            answers.len() == dead && answers.iter().all(|answer| answer.contains("23505")),
            "{key}: {answers:?}"
        );
        let found = postgres.psql("app", "SELECT string_agg(v::text, ' ' ORDER BY k) FROM t")?;
        ensure!(found == rows, "{key}, {on_conflict}: {found}");
        ensure!(
            node.admin_get("/metrics")?
                .contains(&format!("rows_skipped_total{{integration=\"out\"}} {skipped}\n"))
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn an_equal_row_under_another_key_makes_no_repetition() -> Result<()> {
    let postgres = Postgres::new().await?;
    let table = "(meter text, day int DEFAULT 2, state text, UNIQUE (meter, day)); INSERT INTO t VALUES ('meter', 1, 'on')";
    let node = filling(
        &postgres,
        table,
        "columns = { meter = '${client}', state = '${payload}' }",
    )?;
    ensure!(deliver(&node, &["off", "on"]).await?.len() == 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn a_user_who_may_only_insert_repeats_rows_with_an_id_without_dead_letters() -> Result<()> {
    let postgres = Postgres::new().await?;
    let partitioned = "(n serial, id uuid, k int DEFAULT 1, UNIQUE (id, k), UNIQUE (n, k)) PARTITION BY LIST (k); \
                       CREATE TABLE part PARTITION OF t DEFAULT";
    for table in ["(n serial PRIMARY KEY, id uuid UNIQUE)", partitioned] {
        let table = format!("{table}; REVOKE SELECT ON t FROM app");
        let node = filling(&postgres, &table, "columns = { id = '${id}' }")?;
        deliver(&node, &["a", "b"]).await?;
        ctl(node.admin_addr(), "integrations rewind out --to 1h")?;
        ensure!(deliver(&node, &["c"]).await?.is_empty(), "{table}");
        ensure!(postgres.psql("app", "GRANT SELECT ON t TO app; SELECT count(*) FROM t")? == "3");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn usual_json_fits_typed_columns_and_nothing_is_misread() -> Result<()> {
    let postgres = Postgres::new().await?;
    let columns = r#"[integrations.out.columns]
        at = '${payload.at}'
        utc = '2026-01-01T12:00:00+02:00'
        n = '${payload.PM2.5}'
        grid = '${payload.grid}'
        words = '${payload.words}'
        word = '${payload.words[0]}'
        doc = '{"word": "${payload.words[0]}"}'"#;
    let node = filling(
        &postgres,
        "(at timestamptz, utc timestamp, n int, grid int[], words text[], word jsonb, doc jsonb)",
        columns,
    )?;
    let usual = r#"{"at": 1767220101, "PM2.5": 20.0, "grid": [[1.0], [null]], "words": ["a\",\\", "NULL"]}"#;
    let answers = deliver(&node, &[r#"{"at": 120101}"#, r#"{"PM2.5": 20.5}"#, usual]).await?;
    ensure!(answers.len() == 2, "{answers:?}");
    let row = postgres.psql(
        "app",
        "SELECT at AT TIME ZONE 'UTC', utc::time, n, grid, words[1], words[2], word, doc ->> 'word' FROM t",
    )?;
    ensure!(
        row == r#"2025-12-31 22:28:21|10:00:00|20|{{1},{NULL}}|a",\|NULL|"a\",\\"|a",\"#,
        "{row}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn the_rows_of_a_list_arrive_together_and_only_for_selected_messages() -> Result<()> {
    let postgres = Postgres::new().await?;
    let keys = "when = ['${payload.test} != true']\neach = '${payload.all}'\ncolumns = { id = '${id}', k = '${item[0]}', v = '${item[1]}' }";
    let node = filling(&postgres, "(id uuid, k int PRIMARY KEY, v int)", keys)?;
    let payloads = [
        r#"{"all": [[1, 1], [2, 2]]}"#,
        r#"{"all": [[2, 2], [3, 3]]}"#,
        r#"{"all": [[4, 4], [4, 5]]}"#,
        r#"{"all": [[6, 6]], "test": true}"#,
        r#"{"all": []}"#,
        "{}",
    ];
    let answers = deliver(&node, &payloads).await?;
    ensure!(
        answers.len() == 2 && answers[0].contains("23505") && answers[1].contains("lacks the list"),
        "{answers:?}"
    );
    ensure!(postgres.psql("app", "SELECT k FROM t ORDER BY k")? == "1\n2\n3");
    ensure!(node.admin_get("/metrics")?.contains("result=\"filtered\"} 2\n"));
    let tried = ctl(node.admin_addr(), r#"integrations try out -t t -m {"all":[[7]]}"#)?;
    ensure!(tried.contains("k = '7', v = NULL"), "{tried}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn rows_that_a_trigger_or_a_generated_column_refuses_take_no_transactions_of_their_own() -> Result<()> {
    let postgres = Postgres::new().await?;
    let table = "(place serial, n int, tx bigint DEFAULT txid_current(), \
            needed int NOT NULL GENERATED ALWAYS AS (nullif(n, 5)) STORED); \
        CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS \
            'BEGIN IF NEW.n % 20 = 7 THEN RAISE SQLSTATE ''U0001''; END IF; RETURN NEW; END'; \
        CREATE TRIGGER f BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()";
    let node = filling(&postgres, table, "columns = { n = '${payload}' }")?;
    ensure!(deliver(&node, &numbers(400)).await?.len() == 21);
    let good = (0..400).filter(|n| *n != 5 && n % 20 != 7).map(|n| n.to_string());
    ensure!(
        postgres
            .psql("app", "SELECT n FROM t ORDER BY place")?
            .lines()
            .eq(good)
    );
    let transactions: usize = postgres
        .psql("app", "SELECT count(DISTINCT tx) FROM t")?
        .parse()?;
    ensure!(transactions < 10, "{transactions}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn an_update_keeps_a_newer_row_whatever_the_type_of_its_time() -> Result<()> {
    let postgres = Postgres::new().await?;
    for (kind, template, future, other) in [
        ("timestamptz(0)", "${time}", "2200-01-01", "NULL"),
        ("date", "${time_ms}", "2200-01-01", "'2001-01-01'"),
        ("bigint", "${time_ms}", "9000000000000", "9"),
        ("text", "at ${time}", "at 2200-01-01T00:00:00.000Z", "'never'"),
        ("json", "[${time_ms}]", "[9000000000000]", "NULL"),
    ] {
        let table = format!(
            "(k int PRIMARY KEY, at {kind}, v int); INSERT INTO t VALUES (1, '{future}', 0), (2, {other}, 0)"
        );
        let columns = format!("k = '${{payload[0]}}', v = '${{payload[1]}}', at = '{template}'");
        let node = filling(
            &postgres,
            &table,
            &format!("on_conflict = 'update'\ncolumns = {{ {columns} }}"),
        )?;
        let answers = deliver(&node, &["[1, 1]", "[2, 3]", "[2, 0.5]", "[2, 2]"]).await?;
        ensure!(answers.len() == 1, "{kind}: {answers:?}");
        let found = postgres.psql("app", "SELECT v FROM t ORDER BY k")?;
        ensure!(found == "0\n2", "{kind}: {found}");
        ensure!(
            node.admin_get("/metrics")?
                .contains("rows_skipped_total{integration=\"out\"} 1\n")
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn a_requeued_row_with_an_equal_time_is_older_by_its_id() -> Result<()> {
    let postgres = Postgres::new().await?;
    let table = "(k int PRIMARY KEY, id uuid, at date, v int CONSTRAINT positive CHECK (v > 0))";
    let keys =
        "on_conflict = 'update'\ncolumns = { k = '1', id = '${id}', at = '${time}', v = '${payload}' }";
    let node = filling(&postgres, table, keys)?;
    ensure!(deliver(&node, &["0", "4", "5"]).await?.len() == 1);
    postgres.psql("app", "ALTER TABLE t DROP CONSTRAINT positive")?;
    ctl(node.admin_addr(), "integrations dead-letters requeue out --all")?;
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    ensure!(postgres.psql("app", "SELECT v FROM t")? == "5");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn partial_updates_change_only_the_columns_of_their_fields() -> Result<()> {
    let postgres = Postgres::new().await?;
    let table = "(k int PRIMARY KEY, at timestamptz, a int NOT NULL, b text DEFAULT 'new')";
    let keys = "on_conflict = 'update'\npartial_updates = true\n\
        columns = { k = '${payload.k}', at = '${time}', a = '${payload.a}', b = '${payload.b}' }";
    let node = filling(&postgres, table, keys)?;
    let payloads = [
        r#"{"k": 1, "a": 1}"#,
        r#"{"k": 1, "b": "\u0000"}"#,
        r#"{"k": 1, "b": "kept"}"#,
        r#"{"k": 1, "a": 2}"#,
        r#"{"k": 1, "a": null}"#,
        r#"{"k": 2, "a": 3}"#,
        r#"{"k": 2, "b": null}"#,
        r#"{"k": 2}"#,
        r#"{"k": 3, "b": "lacks a"}"#,
        r#"{"k": 4, "a": 4}"#,
    ];
    let answers = deliver(&node, &payloads).await?;
    ensure!(answers.len() == 3, "{answers:?}");
    let found = postgres.psql("app", "SELECT k, a, b FROM t ORDER BY k")?;
    ensure!(found == "1|2|kept\n2|3|\n4|4|new", "{found}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "postgresql", ignore = "needs postgresql")]
async fn a_missing_partition_blocks_unless_other_rows_pass() -> Result<()> {
    let postgres = Postgres::new().await?;
    let node = filling(
        &postgres,
        "(n int) PARTITION BY RANGE (n)",
        "columns = { n = '${payload}' }",
    )?;
    publish(node.mqtt_addr(), "meter", [Message::new("data/1", "1")]).await?;
    wait_view(node.admin_addr(), |view| view["state"] == "blocked").await?;
    postgres.psql(
        "app",
        "CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (10)",
    )?;
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    let answers = deliver(&node, &["2", "10", "3"]).await?;
    ensure!(answers.len() == 1 && answers[0].contains("23514"), "{answers:?}");
    ensure!(postgres.psql("app", "SELECT n FROM t ORDER BY n")? == "1\n2\n3");
    Ok(())
}
