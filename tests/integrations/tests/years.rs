//! Nodes that live for long: pauses, holidays and slow traffic, with clocks that the tests move on.

mod forgotten;
mod frozen;
mod machines;
mod whole_year;

use anyhow::{Result, ensure};
use harness::{ConnectOptions, Message, wait_for};

use machines::{DAY_S, Machines, PATIENCE};

#[tokio::test(flavor = "multi_thread")]
async fn deleted_data_leaves_a_quiet_disk_and_expired_sessions_are_named() -> Result<()> {
    let mut machines = Machines::start(1, "[storage]\nshards = 1\n[limits]\nsession_expiry_max = '7d'\n")?;
    let mut absent = machines
        .connect(0, ConnectOptions::v311("absent").resume())
        .await?;
    absent.subscribe("queued", 1).await?;
    absent.disconnect().await?;
    let options = ConnectOptions::v5("writer").keep_alive(0);
    let mut writer = machines.connect(0, options.clone()).await?;
    let lasting = (0..100).map(|number| {
        Message::new(&format!("lasting/{number}"), [b'x'; 200])
            .qos(1)
            .retain()
    });
    writer.publish_pipelined(lasting).await?;
    writer.publish(Message::new("queued", "secret").qos(1)).await?;
    for (topic, length) in [("short", 1), ("long", 2000)] {
        writer
            .publish(Message::new(topic, "secret".repeat(length)).qos(1).retain())
            .await?;
    }
    // The checkpoint of the stop moves them to the segments.
    machines.switch_off(0)?;
    let mut writer = machines.connect(0, options.clone()).await?;
    for topic in ["short", "long"] {
        writer.publish(Message::new(topic, "").qos(1).retain()).await?;
    }
    ensure!(machines.have_on_disk("secret"));

    machines.run_for(8 * DAY_S)?;
    let is_named = async || {
        let list = machines.cluster.admin_get(0, "/api/v1/refusals?kind=expiry");
        list.is_ok_and(|list| list.contains("absent") && list.contains("limits.session_expiry_max"))
    };
    wait_for(is_named, PATIENCE).await?;
    let mut days = 0;
    while wait_for(async || !machines.have_on_disk("secret"), PATIENCE / 10)
        .await
        .is_err()
    {
        days += 2;
        ensure!(days < 7, "deleted data is still on the disk after a week");
        machines.run_for(2 * DAY_S)?;
    }

    machines.cluster.kill9(0);
    machines.cluster.restart(0)?;
    let mut reader = machines.connect(0, options).await?;
    reader.subscribe("#", 0).await?;
    ensure!(reader.receive_all().await?.len() == 100);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_limit_that_is_raised_for_a_holiday_ends_no_session() -> Result<()> {
    let mut machines = Machines::start(1, "[limits]\nsession_expiry_max = \"3d\"\n")?;
    let press = ConnectOptions::v311("press").resume();
    machines.connect(0, press.clone()).await?.disconnect().await?;
    let path = machines.cluster.config_path(0);
    std::fs::write(
        &path,
        std::fs::read_to_string(&path)?.replace("\"3d\"", "\"30d\""),
    )?;
    machines.switch_off(14 * DAY_S)?;
    ensure!(machines.connect(0, press).await?.connack().session_present);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_stream_keeps_its_age_limit_and_replays_by_real_dates() -> Result<()> {
    let config = "[[streams]]\nname = \"readings\"\nfilters = [\"meter\"]\nkeep_for = \"30d\"\n";
    let mut machines = Machines::start(1, config)?;
    let mut meter = machines
        .connect(0, ConnectOptions::v5("meter").keep_alive(0))
        .await?;
    for day in 0..50 {
        machines.run_for(DAY_S)?;
        meter
            .publish_pipelined((0..16).map(|_| Message::new("meter", day.to_string()).qos(1)))
            .await?;
    }
    let is_trimmed = async || {
        let list = machines
            .cluster
            .admin_get(0, "/api/v1/streams")
            .unwrap_or_default();
        let list: serde_json::Value = serde_json::from_str(&list).unwrap_or_default();
        let stored = list["streams"][0]["messages"].as_u64();
        stored.is_some_and(|stored| (30 * 16..=33 * 16).contains(&stored))
    };
    wait_for(is_trimmed, PATIENCE).await?;
    machines.set_clocks(35 * DAY_S)?;
    meter
        .publish(Message::new("meter", "after the pause").qos(1))
        .await?;
    for (from_ms, first) in [(0, "20"), (machines.wall_ms()? - 600_000, "after the pause")] {
        let mut reader = machines.connect(0, ConnectOptions::v5(first)).await?;
        reader
            .subscribe(&format!("$stream@{}/readings/#", from_ms * 1000), 1)
            .await?;
        let got = reader.receive().await?.publication.payload();
        ensure!(got == first, "{got:?}");
    }

    machines.set_clocks(-35 * DAY_S)?;
    let alarms = async || {
        machines
            .cluster
            .admin_get(0, "/api/v1/overview")
            .is_ok_and(|text| text.contains("dates_set_back"))
    };
    wait_for(alarms, PATIENCE).await
}
