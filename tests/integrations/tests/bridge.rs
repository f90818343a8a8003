//! The target `mqtt`, against Debian's Mosquitto and against a cluster of Flotilla.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{
    Broker, BrokerOptions, Client, ConnectOptions, Cut, Daemon, Link, Message, free_address,
    subscription_options, wait_for,
};
use tempfile::TempDir;
use tokio::task::block_in_place;

use crate::common::*;
use crate::story::{self, PASSWORD, Target};

const STATE: &str = "$SYS/broker/connection/out/state";

/// A Mosquitto that keeps its sessions across a stop. It denies `data/poison`, and then
/// closes the connection.
pub(crate) struct Mosquitto {
    pub(crate) address: SocketAddr,
    daemon: Option<Daemon>,
    files: TempDir,
}

impl Mosquitto {
    pub(crate) async fn new() -> Result<Self> {
        Self::with("").await
    }

    /// One with further lines in its configuration.
    pub(crate) async fn with(more: &str) -> Result<Self> {
        let (files, address) = (tempfile::tempdir()?, free_address()?);
        let folder = files.path();
        let made = Command::new("mosquitto_passwd")
            .args(["-b", "-c", "users", "edge", PASSWORD])
            .current_dir(folder)
            .status()?;
        ensure!(made.success(), "mosquitto_passwd failed");
        std::fs::write(
            folder.join("acl"),
            "topic readwrite #\nuser edge\ntopic readwrite #\ntopic deny data/poison\n",
        )?;
        let config = format!(
            "user root\nlistener {} {}\nallow_anonymous true\npassword_file users\nacl_file acl\npersistence true\n\
             max_queued_messages 0\nmessage_size_limit 700000\n{more}",
            address.port(),
            address.ip()
        );
        std::fs::write(folder.join("mosquitto.conf"), config)?;
        let mut mosquitto = Self {
            address,
            daemon: None,
            files,
        };
        mosquitto.start().await?;
        Ok(mosquitto)
    }

    /// Restarts it without sessions and retained messages.
    pub(crate) async fn lose_data(&mut self) -> Result<()> {
        self.stop().await?;
        std::fs::remove_file(self.files.path().join("mosquitto.db"))?;
        self.start().await
    }

    async fn stop(&mut self) -> Result<()> {
        self.daemon.take().context("not running")?.stop().await
    }

    async fn start(&mut self) -> Result<()> {
        let mut command = Command::new(test_tools::tool("mosquitto"));
        command
            .args(["-c", "mosquitto.conf"])
            .current_dir(self.files.path());
        self.daemon = Some(Daemon::start(&mut command, &self.files.path().join("log"))?);
        wait_listening(self.address).await
    }

    /// The client whose session keeps all messages until the end of the story.
    async fn sink(&self) -> Result<Client> {
        Client::connect(self.address, ConnectOptions::v311("sink").resume()).await
    }
}

/// Mosquitto, and the link through which the bridge reaches it.
impl Target for (Mosquitto, Link) {
    fn keys(&self, password_file: &Path) -> String {
        let address = self.1.address();
        format!(
            "kind = 'mqtt'\nurl = 'mqtt://{address}'\nusername = 'edge'\npassword_file = {password_file:?}"
        )
    }

    async fn stop(&mut self) -> Result<()> {
        self.0.stop().await?;
        self.1.cut(Cut::Refuse);
        Ok(())
    }

    /// With an ACL, a restarted Mosquitto queues nothing for a client until that has connected.
    async fn start(&mut self) -> Result<()> {
        self.0.start().await?;
        self.0.sink().await?;
        self.1.heal();
        Ok(())
    }

    fn poison(&self) -> (Message, &'static str) {
        (Message::new("data/poison", "poison"), "not authorized (0x87)")
    }

    async fn arrived(&mut self) -> Result<Vec<(String, String)>> {
        messages_until_end(&mut self.0.sink().await?, self.0.address, "data/end").await
    }
}

/// Publishes a last message, and returns the topics and payloads that come before it.
pub(crate) async fn messages_until_end(
    client: &mut Client,
    address: SocketAddr,
    end: &str,
) -> Result<Vec<(String, String)>> {
    publish(address, "end", [Message::new(end, "end")]).await?;
    let mut all = Vec::new();
    loop {
        match next_message(client).await? {
            (_, payload, _) if payload == "end" => return Ok(all),
            (topic, payload, _) => all.push((topic, payload)),
        }
    }
}

/// A subscriber that sees RETAIN flags as they were published.
pub(crate) async fn watcher(address: SocketAddr, filter: &str) -> Result<Client> {
    let mut client = connect(address, &format!("watcher of {}", filter.replace(['#', '+'], ""))).await?;
    let mut options = subscription_options(1);
    options.retain_as_published = true;
    client.subscribe_many(&[(filter, options)], None).await?;
    Ok(client)
}

pub(crate) async fn expect(client: &mut Client, topic: &str, payload: &str, retain: bool) -> Result<()> {
    let found = next_message(client)
        .await
        .with_context(|| format!("waiting for {topic} {payload}"))?;
    ensure!(
        found == (topic.to_owned(), payload.to_owned(), retain),
        "{found:?} instead of {topic} {payload}"
    );
    Ok(())
}

/// A retained message that is published during a SUBSCRIBE may arrive twice, so others are skipped.
pub(crate) async fn skip_to(client: &mut Client, topic: &str, payload: &str) -> Result<()> {
    loop {
        let (found_topic, found, _) = next_message(client)
            .await
            .with_context(|| format!("waiting for {topic} {payload}"))?;
        if (&*found_topic, &*found) == (topic, payload) {
            return Ok(());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_bridge_passes_the_story() -> Result<()> {
    let mosquitto = Mosquitto::new().await?;
    let (mut sink, link) = (mosquitto.sink().await?, Link::to(mosquitto.address)?);
    sink.subscribe("data/#", 1).await?;
    sink.disconnect().await?;
    story::run(&mut (mosquitto, link)).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn two_way_topics_do_not_loop_and_retained_messages_cross_once() -> Result<()> {
    for version in ["5.0", "3.1.1"] {
        let mosquitto = Mosquitto::new().await?;
        let (remote, link) = (mosquitto.address, Link::to(mosquitto.address)?);
        publish(remote, "cloud", [Message::new("site/config", "old").retain()]).await?;
        let node = node_with(&format!(
            "kind = 'mqtt'\nurl = '{}'\nversion = '{version}'\nfrom = ['#']\n\
             subscribe = ['site/#']\nprefixes = {{ '' = 'site/' }}",
            link.address()
        ))?;
        skip_to(&mut watcher(node.mqtt_addr(), "config").await?, "config", "old").await?;
        let (mut here, mut there) = (watcher(node.mqtt_addr(), "#").await?, watcher(remote, "#").await?);
        expect(&mut here, "config", "old", true).await?;
        expect(&mut there, "site/config", "old", true).await?;
        for payload in ["on", ""] {
            publish(node.mqtt_addr(), "lamp", [Message::new("lamp", payload).retain()]).await?;
            expect(&mut here, "lamp", payload, true).await?;
            expect(&mut there, "site/lamp", payload, true).await?;
        }
        wait_drained(node.admin_addr()).await?;
        link.cut(Cut::Refuse);
        wait_state(node.admin_addr(), "retrying").await?;
        publish(remote, "cloud", [Message::new("site/config", "new").retain()]).await?;
        link.heal();
        expect(&mut here, "config", "new", true).await?;
        expect(&mut there, "site/config", "new", true).await?;
        ensure!(
            messages_until_end(&mut here, remote, "site/end")
                .await?
                .is_empty(),
            "{version}"
        );
        expect(&mut there, "site/end", "end", false).await?;
        ensure!(
            messages_until_end(&mut there, node.mqtt_addr(), "end")
                .await?
                .is_empty(),
            "{version}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_lost_remote_session_is_reported_and_subscribed_again() -> Result<()> {
    let mut mosquitto = Mosquitto::new().await?;
    let node = node_with(&format!(
        "kind = 'mqtt'\nurl = '{}'\nsubscribe = ['down/#']",
        mosquitto.address
    ))?;
    let mut here = watcher(node.mqtt_addr(), "down/#").await?;
    for round in ["1", "2"] {
        publish(
            mosquitto.address,
            "cloud",
            [Message::new("down/a", round).retain()],
        )
        .await?;
        skip_to(&mut here, "down/a", round).await?;
        mosquitto.lose_data().await?;
    }
    let metrics = block_in_place(|| node.admin_get("/metrics"))?;
    ensure!(
        metrics.contains("sessions_lost_total{integration=\"out\"}")
            && !metrics.contains("sessions_lost_total{integration=\"out\"} 0")
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edge_node_that_is_cut_off_and_killed_loses_nothing_in_either_direction() -> Result<()> {
    let center = cluster(3, "")?;
    let (link, cloud) = (Link::to(center.mqtt_addr(0))?, center.mqtt_addr(1));
    let keys = "from = ['up/#']\nsubscribe = ['sites/7/down/#']\nprefixes = { '' = 'sites/7/' }\nstate_topic = 'state/7'";
    let mut edge = node_with(&format!("kind = 'mqtt'\nurl = '{}'\n{keys}", link.address()))?;
    let (mut up, mut state) = (
        watcher(cloud, "sites/7/up/#").await?,
        watcher(cloud, "state/7").await?,
    );
    let mut machine = Client::connect(edge.mqtt_addr(), ConnectOptions::v5("machine").persistent()).await?;
    machine.subscribe("down/#", 1).await?;
    publish(cloud, "cloud", [Message::new("sites/7/down/hello", "1").retain()]).await?;
    next_message(&mut machine).await?;
    machine.disconnect().await?;
    skip_to(&mut state, "state/7", "1").await?;
    let mut local_state = watcher(edge.mqtt_addr(), STATE).await?;
    skip_to(&mut local_state, STATE, "1").await?;

    link.cut(Cut::Refuse);
    skip_to(&mut state, "state/7", "0").await?;
    skip_to(&mut local_state, STATE, "0").await?;
    publish(edge.mqtt_addr(), "meter", numbered("up/a", 200)).await?;
    publish(cloud, "cloud", numbered("sites/7/down/a", 200)).await?;
    block_in_place(|| edge.restart())?;
    link.heal();
    wait_drained(edge.admin_addr()).await?;

    let mut machine = Client::connect(edge.mqtt_addr(), ConnectOptions::v5("machine").persistent()).await?;
    skip_to(&mut up, "sites/7/up/a", "0").await?;
    skip_to(&mut machine, "down/a", "0").await?;
    for number in (1..200).map(|number| number.to_string()) {
        expect(&mut up, "sites/7/up/a", &number, false).await?;
        expect(&mut machine, "down/a", &number, false).await?;
    }
    skip_to(&mut state, "state/7", "1").await
}

#[tokio::test(flavor = "multi_thread")]
async fn earlier_retained_messages_are_copied_over_tls_and_websocket() -> Result<()> {
    let options = BrokerOptions {
        tls: true,
        ..BrokerOptions::alone()
    };
    let remote = block_in_place(|| Broker::start(options))?;
    let ca = format!(
        "tls_ca = {:?}",
        remote.certificate().context("no certificate")?.chain_path
    );
    let (mut there, edge) = (watcher(remote.mqtt_addr(), "#").await?, cluster(1, "# end")?);
    publish(edge.mqtt_addr(0), "lamp", [Message::new("lamp", "on").retain()]).await?;
    let file = edge.files().join(edge.name(0)).join("flotilla.toml");
    for (scheme, address, tls) in [
        ("mqtts", remote.mqtts_addr(), &*ca),
        ("ws", remote.ws_addr(), ""),
        ("wss", remote.wss_addr(), &*ca),
    ] {
        let keys = format!(
            "kind = 'mqtt'\nurl = '{scheme}://localhost:{}'\nfrom = ['#']\ntopic = '{scheme}/${{topic}}'",
            address.port()
        );
        let text = std::fs::read_to_string(&file)?
            .replace("# end", &format!("[integrations.{scheme}]\n{keys}\n{tls}\n# end"));
        std::fs::write(&file, text)?;
        expect(&mut there, &format!("{scheme}/lamp"), "on", true).await?;
    }
    ctl(edge.admin_addr(0), "integrations try wss -t tried -m yes")?;
    expect(&mut there, "wss/tried", "yes", false).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn more_refused_messages_than_a_lane_holds_do_not_stop_the_others() -> Result<()> {
    let mosquitto = Mosquitto::new().await?;
    let mut there = watcher(mosquitto.address, "data/#").await?;
    let node = node_with(&format!(
        "kind = 'mqtt'\nurl = '{}'\nfrom = ['data/#']\nusername = 'edge'\npassword = '{PASSWORD}'",
        mosquitto.address
    ))?;
    let denied = (0..8).map(|_| Message::new("data/poison", vec![0; 600_000]));
    let large = Message::new("data/large", vec![0; 800_000]);
    publish(node.mqtt_addr(), "camera", denied.chain([large])).await?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 2)).await?;
    let answers = wait_drained(node.admin_addr()).await?;
    ensure!(answers.len() == 9 && answers[8].contains("0x95"), "{answers:?}");
    for payload in ["0", "1"] {
        expect(&mut there, "data/1", payload, false).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_queue_of_an_absent_device_holds_up_no_incoming_message() -> Result<()> {
    let remote = node("")?;
    let edge = node_with(&format!(
        "kind = 'mqtt'\nurl = '{}'\nsubscribe = ['down/#']\n[queues]\nmessages_max = 5\nwhen_full = 'drop-new'",
        remote.mqtt_addr()
    ))?;
    let mut absent = Client::connect(edge.mqtt_addr(), ConnectOptions::v5("absent").persistent()).await?;
    absent.subscribe("down/absent", 1).await?;
    absent.disconnect().await?;
    let mut here = watcher(edge.mqtt_addr(), "down/here").await?;
    for round in ["1", "2", "3"] {
        let last = Message::new("down/here", round).retain();
        publish(
            remote.mqtt_addr(),
            "cloud",
            numbered("down/absent", 10).chain([last]),
        )
        .await?;
        skip_to(&mut here, "down/here", round).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn incoming_messages_survive_the_death_of_the_running_node() -> Result<()> {
    let mosquitto = Mosquitto::new().await?;
    let remote = mosquitto.address;
    let mut nodes = cluster(
        3,
        &format!("[integrations.out]\nkind = 'mqtt'\nurl = '{remote}'\nsubscribe = ['down/#']"),
    )?;
    let runner = runner_of(&nodes).await?;
    let options = || ConnectOptions::v5("machine").persistent();
    let survivor = nodes.mqtt_addr((runner + 1) % 3);
    let mut machine = Client::connect(survivor, options()).await?;
    machine.subscribe("down/#", 1).await?;
    publish(remote, "cloud", [Message::new("down/hello", "0").retain()]).await?;
    next_message(&mut machine).await?;
    machine.disconnect().await?;

    let mut witness = watcher(survivor, "down/a").await?;
    let sending = tokio::spawn(publish(remote, "cloud", numbered("down/a", 3000)));
    skip_to(&mut witness, "down/a", "100").await?;
    block_in_place(|| nodes.kill9(runner));
    sending.await??;
    wait_view(nodes.admin_addr((runner + 1) % 3), |view| {
        view["node"] != nodes.name(runner) && view["state"] == "running"
    })
    .await?;
    let mut machine = Client::connect(survivor, options()).await?;
    for number in 0..3000 {
        skip_to(&mut machine, "down/a", &number.to_string()).await?;
    }
    Ok(())
}

/// Mosquitto passes on a response topic with a wildcard, which MQTT forbids.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn an_invalid_message_of_a_remote_device_holds_up_no_other() -> Result<()> {
    let mosquitto = Mosquitto::new().await?;
    let remote = mosquitto.address;
    publish(remote, "cloud", [Message::new("down/a", "0").retain()]).await?;
    let edge = node_with(&format!(
        "kind = 'mqtt'\nurl = '{remote}'\nsubscribe = ['down/#']"
    ))?;
    let mut here = watcher(edge.mqtt_addr(), "down/#").await?;
    skip_to(&mut here, "down/a", "0").await?;
    let invalid = Message::new("down/b", "1").response_topic("answers/#");
    publish(remote, "cloud", [invalid, Message::new("down/a", "2")]).await?;
    skip_to(&mut here, "down/a", "2").await?;
    wait_error(
        edge.admin_addr(),
        "wildcard in a response topic; its topic is down/b",
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn statistics_cross_the_bridge_and_its_state_has_the_chosen_local_topic() -> Result<()> {
    let remote = node("")?;
    let mut there = watcher(remote.mqtt_addr(), "site/#").await?;
    let edge = node_with(&format!(
        "kind = 'mqtt'\nurl = '{}'\nfrom = ['$SYS/broker/uptime']\nprefixes = {{ '$SYS/' = 'site/' }}\n\
         local_state_topic = 'health'\n[mqtt]\nsys_interval = '1s'",
        remote.mqtt_addr()
    ))?;
    ensure!(next_message(&mut there).await?.0 == "site/broker/uptime");
    let mut health = watcher(edge.mqtt_addr(), "health").await?;
    skip_to(&mut health, "health", "1").await?;
    drop(remote);
    skip_to(&mut health, "health", "0").await
}

/// A runner that was replaced may write its last state after the new one has connected.
#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_value_of_the_state_topic_is_corrected() -> Result<()> {
    let remote = node("")?;
    let edge = node_with(&format!(
        "kind = 'mqtt'\nurl = '{}'\nfrom = ['up']",
        remote.mqtt_addr()
    ))?;
    let is_connected = async || {
        let state = async { next_message(&mut watcher(edge.mqtt_addr(), STATE).await?).await };
        state.await.is_ok_and(|(_, payload, _)| payload == "1")
    };
    wait_for(&is_connected, LIMIT).await?;
    publish(
        edge.mqtt_addr(),
        "old runner",
        [Message::new(STATE, "0").retain()],
    )
    .await?;
    wait_for(&is_connected, LIMIT).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_live_bridge_forwards_no_command_of_an_outage_but_its_state() -> Result<()> {
    for (version, age_max) in [("5.0", "0s"), ("3.1.1", "0s"), ("5.0", "1s")] {
        let mosquitto = Mosquitto::new().await?;
        let (remote, link) = (mosquitto.address, Link::to(mosquitto.address)?);
        publish(remote, "cloud", [Message::new("in/ready", "1").retain()]).await?;
        let node = node_with(&format!(
            "kind = 'mqtt'\nurl = '{}'\nversion = '{version}'\nfrom = ['out/#']\nsubscribe = ['in/#']\n\
             age_max = '{age_max}'\nclean_session = true",
            link.address()
        ))?;
        let (mut here, mut there) = (
            watcher(node.mqtt_addr(), "in/#").await?,
            watcher(remote, "out/#").await?,
        );
        skip_to(&mut here, "in/ready", "1").await?;
        link.cut(Cut::Refuse);
        wait_state(node.admin_addr(), "retrying").await?;
        publish(node.mqtt_addr(), "app", numbered("out/relay", 20)).await?;
        publish(remote, "cloud", numbered("in/door", 20)).await?;
        wait_drained(node.admin_addr()).await?;
        publish(
            node.mqtt_addr(),
            "app",
            [Message::new("out/mode", "eco").retain()],
        )
        .await?;
        publish(remote, "cloud", [Message::new("in/ready", "2").retain()]).await?;
        link.heal();
        expect(&mut there, "out/mode", "eco", true).await?;
        while next_message(&mut here).await.and_then(no_door)? != "2" {}
        publish(node.mqtt_addr(), "app", [Message::new("out/relay", "now")]).await?;
        skip_to(&mut there, "out/relay", "now").await?;
        ensure!(node.metric("flotilla_integration_sessions_lost_total{integration=\"out\"}")? == 0.0);
    }
    Ok(())
}

/// The number of messages that arrive before the one with this payload.
async fn count_until(client: &mut Client, last: &str) -> Result<usize> {
    let mut count = 0;
    while next_message(client).await?.1 != last {
        count += 1;
    }
    Ok(count)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_live_bridge_drops_the_retained_values_that_an_outage_has_replaced() -> Result<()> {
    let mosquitto = Mosquitto::new().await?;
    let link = Link::to(mosquitto.address)?;
    link.cut(Cut::Refuse);
    let url = link.address();
    let node = node_with(&format!(
        "kind = 'mqtt'\nurl = '{url}'\nfrom = ['out/#']\nage_max = '0s'"
    ))?;
    let mut there = watcher(mosquitto.address, "out/#").await?;
    wait_state(node.admin_addr(), "retrying").await?;
    publish(
        node.mqtt_addr(),
        "app",
        numbered("out/mode", 300).map(Message::retain),
    )
    .await?;
    link.heal();
    let earlier = count_until(&mut there, "299").await?;
    ensure!(earlier < 10, "{earlier} replaced values have arrived");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_message_that_gets_too_old_within_its_batch_is_not_sent() -> Result<()> {
    let mosquitto = Mosquitto::new().await?;
    let link = Link::to(mosquitto.address)?;
    let node = node_with(&format!(
        "kind = 'mqtt'\nurl = '{}'\nfrom = ['out/#']\nage_max = '3s'\nin_flight_max = 1\nbatch_wait = '500ms'",
        link.address()
    ))?;
    let mut there = watcher(mosquitto.address, "out/#").await?;
    wait_state(node.admin_addr(), "running").await?;
    link.cut(Cut::Silent);
    publish(node.mqtt_addr(), "app", numbered("out/relay", 20)).await?;
    wait_view(node.admin_addr(), |view| {
        view["stream"]["oldest_age_seconds"].as_u64() > Some(3)
    })
    .await?;
    link.heal();
    publish(node.mqtt_addr(), "app", [Message::new("out/relay", "now")]).await?;
    let late = count_until(&mut there, "now").await?;
    ensure!(late <= 1, "{late} late commands, but only one was in flight");
    Ok(())
}

fn no_door((topic, payload, _): (String, String, bool)) -> Result<String> {
    ensure!(topic != "in/door", "a command of the outage has arrived");
    Ok(payload)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn response_topics_follow_the_prefixes_of_a_bridge_with_many_filters() -> Result<()> {
    let mosquitto = Mosquitto::new().await?;
    let remote = mosquitto.address;
    publish(remote, "cloud", [Message::new("site/in/ready", "1").retain()]).await?;
    let from = Vec::from_iter((0..47).map(|number| format!("out/{number}")));
    let node = node_with(&format!(
        "kind = 'mqtt'\nurl = '{remote}'\nfrom = {from:?}\nsubscribe = ['site/in/#']\n\
         prefixes = {{ '' = 'site/' }}\nmap_response_topics = true"
    ))?;
    let (mut here, mut there) = (
        watcher(node.mqtt_addr(), "in/#").await?,
        watcher(remote, "site/out/#").await?,
    );
    skip_to(&mut here, "in/ready", "1").await?;
    publish(
        node.mqtt_addr(),
        "app",
        [Message::new("out/46", "?").response_topic("in/answer")],
    )
    .await?;
    let request = there.receive().await?.publication.properties();
    ensure!(
        request.response_topic.as_deref() == Some("site/in/answer"),
        "{request:?}"
    );
    publish(
        remote,
        "cloud",
        [Message::new("site/in/ask", "?").response_topic("site/out/7")],
    )
    .await?;
    loop {
        if let Some(topic) = here.receive().await?.publication.properties().response_topic {
            ensure!(topic == "out/7", "{topic}");
            return Ok(());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_keys_of_two_senders_cross_a_bridge_as_two_messages() -> Result<()> {
    let cloud = node("")?;
    let remote = cloud.mqtt_addr();
    let mut there = watcher(remote, "out/#").await?;
    let site = node_with(&format!("kind = 'mqtt'\nurl = '{remote}'\nfrom = ['out/#']"))?;
    for sender in ["ida", "ida", "max"] {
        let message = Message::new("out/1", sender).user_property("idempotency-key", "1");
        publish(site.mqtt_addr(), sender, [message]).await?;
    }
    expect(&mut there, "out/1", "ida", false).await?;
    expect(&mut there, "out/1", "max", false).await
}
