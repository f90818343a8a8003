//! The everyday questions of an engineer on call, asked in the dashboard of three nodes.

use anyhow::Result;
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, ctl};

use super::{browser, fits};
use crate::support::{Browser, Page};

/// The dashboard of the last node, on a wide screen and on a phone.
struct Screens {
    wide: Page,
    phone: Page,
    address: String,
}

impl Screens {
    async fn open(browser: &Browser, cluster: &Cluster) -> Result<Self> {
        Ok(Self {
            wide: browser.page(1440, 900, false).await?,
            phone: browser.page(390, 844, true).await?,
            address: format!("http://{}/#/", cluster.admin_addr(2)),
        })
    }

    /// Opens a page on both screens, expects these texts, and takes pictures.
    async fn show(&mut self, name: &str, hash: &str, texts: &[&str]) -> Result<()> {
        for (page, screen) in [(&mut self.phone, "phone"), (&mut self.wide, "wide")] {
            page.bring_to_front().await?;
            page.open(&format!("{}{hash}", self.address)).await?;
            for text in texts {
                page.expect(text).await?;
            }
            fits(page, hash).await?;
            page.screenshot(&format!("{name}-{screen}")).await?;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn five_questions_have_their_answers_on_another_node_and_an_outage_is_marked() -> Result<()> {
    let browser = browser().await?;
    let mut cluster = tokio::task::spawn_blocking(|| Cluster::start(ClusterOptions::default())).await??;
    ctl(cluster.admin_addr(0), "streams declare readings site/#", "")?;
    for number in 1..=30 {
        let options = ConnectOptions::v5(format!("meter-{number}"));
        let mut meter = Client::connect(cluster.mqtt_addr(0), options).await?;
        for (name, value) in [("power", 200 + number), ("energy/today", number)] {
            let reading = Message::new(&format!("site/{number}/{name}"), format!("{value} W"));
            meter.publish(reading.qos(1).retain()).await?;
        }
    }
    let mut camera = Client::connect(cluster.mqtt_addr(1), ConnectOptions::v5("camera")).await?;
    camera
        .publish(Message::new("pictures/gate", vec![0xff; 100_000]).qos(1))
        .await?;

    let _similar = Client::connect(cluster.mqtt_addr(0), ConnectOptions::v5("meter-190")).await?;

    let mut screens = Screens::open(&browser, &cluster).await?;
    let found = ["meter-190", "see the last connections of meter-19."];
    screens
        .show("similar-ids", "clients?filter=meter-19", &found)
        .await?;
    let story = ["No session", "the connection broke", cluster.name(0)];
    screens.show("story", "clients/meter-7", &story).await?;
    screens
        .show("top", "top?by=bytes", &["camera", "pictures/gate", "100 %"])
        .await?;
    search_a_stream(&mut screens).await?;
    watch_and_delete_a_branch(&mut screens, &mut camera).await?;
    compare_nodes(&mut screens, &cluster).await?;
    for page in [&screens.wide, &screens.phone] {
        // A client without a session is the only failed request.
        let mut complaints = page.complaints.iter();
        assert!(
            complaints.all(|text| text.contains("clients/meter-7\"")),
            "{:?}",
            page.complaints
        );
    }

    cluster.kill9(0);
    cluster.kill9(1);
    let marked = ["may be out of date", "last known: connected"];
    screens.show("outage", "clients", &marked).await?;
    screens
        .show(
            "outage-overview",
            "overview",
            &["may be out of date", "Needs attention"],
        )
        .await
}

async fn search_a_stream(screens: &mut Screens) -> Result<()> {
    let hash = "streams?name=readings&publisher=meter-7";
    screens.show("stream", hash, &["Declared stream"]).await?;
    let page = &mut screens.wide;
    page.click("Show messages").await?;
    page.expect("2 shown").await?;
    page.fill("topic", "site/+/power").await?;
    page.expect("1 shown").await?;
    page.expect("207 W").await?;
    page.screenshot("search-wide").await?;
    page.fill("until", "2020-01-01T00:00").await?;
    page.expect("No stored message matches").await
}

async fn watch_and_delete_a_branch(screens: &mut Screens, sender: &mut Client) -> Result<()> {
    let level = ["site/7/energy/", "207 W", "meter-7", "2 shown"];
    screens.show("tree", "retained?filter=site/7", &level).await?;
    let page = &mut screens.wide;
    page.click("Watch live").await?;
    let is_watched = async || {
        sender
            .publish(Message::new("site/7/door", "ajar").qos(1))
            .await
            .is_ok()
            && page
                .eval("document.body.innerText.includes('ajar')")
                .await
                .is_ok_and(|seen| seen == true)
    };
    harness::wait_for(is_watched, std::time::Duration::from_secs(30)).await?;
    page.expect("camera").await?;
    page.screenshot("watch-wide").await?;
    page.click("site/").await?;
    page.expect("30 shown").await?;
    page.click("Sort by Topic").await?;
    page.click("Sort by Topic").await?;
    page.wait("document.querySelector('td').textContent === 'site/30/'")
        .await?;
    page.click("Delete site/1/").await?;
    page.expect("site/1/energy/today").await?;
    page.screenshot("deletion-wide").await?;
    page.submit("Delete the branch").await?;
    page.expect("Deleted 2 retained messages").await?;
    page.expect("29 shown").await
}

async fn compare_nodes(screens: &mut Screens, cluster: &Cluster) -> Result<()> {
    let path = cluster.config_path(0);
    let change = "\n[queues]\nmessages_max = 5\n[mqtt]\nmaximum_qos = 1\n";
    std::fs::write(&path, std::fs::read_to_string(&path)? + change)?;
    let title = "Nodes differ in queues.messages_max";
    screens.show("alarm", "overview", &[title]).await?;
    screens.wide.click(title).await?;
    screens.wide.expect("Waiting for a restart").await?;
    let texts = [
        "queues.messages_max",
        "not set, or the default",
        "mqtt.maximum_qos",
    ];
    screens.show("comparison", "settings", &texts).await
}
