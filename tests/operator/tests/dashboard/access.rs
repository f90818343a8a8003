//! Users, groups, rules and bans, changed in the dashboard and checked with MQTT clients.

use std::time::Duration;

use anyhow::Result;
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use serde_json::{Value, json};

use super::{WRITE, browser, fits, open};
use crate::support::Api;

const READ: &str = "read-0123456789abcdef0123456789ab";

async fn accepts(broker: &Broker, user: &str, password: &str) -> bool {
    let options = ConnectOptions::v5("phone").credentials(user, password.as_bytes());
    Client::connect(broker.mqtt_addr(), options).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn users_are_added_after_a_warning_then_grouped_changed_and_deleted() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::start(BrokerOptions::default())?);
    let mut page = open(&browser, broker.admin_addr(), "users").await?;
    let name = "a/b?<i>%";
    page.click("Add user").await?;
    page.fill("name", name).await?;
    page.fill("password", "first secret").await?;
    assert_eq!(
        page.eval("document.querySelector('dialog form').checkValidity()")
            .await?,
        false
    );
    page.tick("consent").await?;
    page.submit("Add user").await?;

    page.click("User groups").await?;
    page.click("Add group").await?;
    page.fill("group", "family").await?;
    page.fill("members", "mistyped").await?;
    page.click("Save").await?;
    page.expect("mistyped: ").await?;
    page.complaints
        .retain(|complaint| !complaint.contains("mistyped"));
    page.fill("members", name).await?;
    page.submit("Save").await?;
    assert!(accepts(&broker, name, "first secret").await);

    page.click("1 user").await?;
    page.click(&format!("Edit {name}")).await?;
    page.fill("password", "second secret").await?;
    page.submit("Save").await?;
    assert!(accepts(&broker, name, "second secret").await);
    let api = Api::at(broker.admin_addr());
    assert_eq!(api.get("/api/v1/users")?["items"][0]["groups"], json!(["family"]));

    page.click("Edit claims").await?;
    page.fill("name", "pumps").await?;
    page.fill("added", "pump-7").await?;
    page.submit("Save").await?;
    page.expect("pumps: pump-7").await?;

    page.click(&format!("Delete {name}")).await?;
    page.submit("Delete").await?;
    assert!(!accepts(&broker, name, "second secret").await);
    assert!(page.complaints.is_empty(), "{:?}", page.complaints);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn the_tab_that_adds_the_first_user_goes_on_and_another_needs_the_link() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::start(BrokerOptions::alone())?);
    let address = format!("http://{}/#/users", broker.admin_addr());
    let mut first = browser.page(1440, 900, false).await?;
    first.open(&address).await?;
    first.click("Add user").await?;
    // A browser resolves this name if it is in a path.
    first.fill("name", "..").await?;
    first.fill("password", "first secret").await?;
    first.tick("consent").await?;
    first.submit("Add user").await?;
    first.click("Edit ..").await?;
    first.fill("password", "second secret").await?;
    first.submit("Save").await?;
    assert!(accepts(&broker, "..", "second secret").await);

    let mut second = browser.page(1440, 900, false).await?;
    second.open(&address).await?;
    second.expect("API_TOKEN").await?;
    let link = harness::ctl(broker.admin_addr(), "dashboard", "")?;
    second.open(link.trim()).await?;
    second.expect("full access").await?;
    assert_eq!(second.eval("location.href.includes('token')").await?, false);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn users_are_imported_paged_searched_and_exported() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::start(BrokerOptions::default())?);
    let mut page = open(&browser, broker.admin_addr(), "users").await?;
    page.click("Import").await?;
    page.tick("consent").await?;
    page.choose_file("broken.json", b"[{\"name\":").await?;
    page.click("Import").await?;
    page.expect("broken.json: ").await?;

    let rows: String = (10..70)
        .map(|number| format!("zähler-{number},meters\r\n"))
        .collect();
    page.choose_file("fleet.csv", format!("\u{feff}name,groups\r\n{rows}").as_bytes())
        .await?;
    page.submit("Import").await?;
    page.expect("50 of 60 shown").await?;
    page.click("Show more").await?;
    page.expect("zähler-69").await?;
    page.click("Edit zähler-69").await?;
    let theirs = json!({"add_groups": ["north"]});
    Api::at(broker.admin_addr())
        .ask("PUT", "/api/v1/users/z%C3%A4hler-69", Some(&theirs))?
        .good()?;
    page.fill("groups", "spares").await?;
    page.click("Save").await?;
    page.expect("+ Group north").await?;
    page.submit("Save").await?;
    // The second page is still shown, and the concurrent change is kept.
    page.expect("spares").await?;
    page.expect("north").await?;
    page.fill("filter", "-65").await?;
    page.wait("document.querySelectorAll('tbody tr').length === 1")
        .await?;

    let folder = tempfile::tempdir()?;
    page.download_to(folder.path()).await?;
    page.click("Export").await?;
    page.submit("Download").await?;
    let file = folder.path().join("flotilla-users.csv");
    let is_saved =
        async || std::fs::read_to_string(&file).is_ok_and(|text| text.matches("zähler-").count() == 60);
    harness::wait_for(is_saved, Duration::from_secs(20)).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn the_rules_of_a_file_count_as_enforced() -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, "allow all house/#\n")?;
    let broker = Broker::with_config(format!("[access]\nrules = {:?}\n", file.path()))?;
    let browser = browser().await?;
    let mut page = open(&browser, broker.admin_addr(), "rules").await?;
    page.expect("enforced from a file").await?;

    std::fs::write(&file, "alow all #\n")?;
    broker.reload()?;
    let has_failed = || {
        broker
            .metric("flotilla_config_last_reload_successful")
            .is_ok_and(|value| value == 0.0)
    };
    harness::wait_for(async || has_failed(), Duration::from_secs(30)).await?;
    let mut page = open(&browser, broker.admin_addr(), "rules").await?;
    page.expect("the previous version of the file of rules applies")
        .await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn rules_apply_in_their_order_and_concurrent_changes_are_kept() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::start(BrokerOptions::default())?);
    let mut page = open(&browser, broker.admin_addr(), "rules").await?;
    page.click("Add rule").await?;
    page.tick("consent").await?;
    page.fill("topic", "my house/#").await?;
    page.submit("Add rule").await?;
    page.expect("enforced").await?;

    page.click("Edit as text").await?;
    page.fill("rules", "allow all house/#\nforbid all house/safe")
        .await?;
    page.click("Save").await?;
    page.expect("line 2").await?;
    page.fill("rules", "allow all house/#\ndeny all house/safe")
        .await?;
    page.submit("Save").await?;
    page.click("Move line 2 up").await?;
    page.submit("Swap").await?;
    page.wait("document.querySelector('tbody tr').innerText.includes('deny')")
        .await?;
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("phone")).await?;
    assert_eq!(
        client.publish(Message::new("house/safe", "").qos(1)).await?,
        ReasonCode::NotAuthorized
    );

    page.click("Delete line 2").await?;
    page.expect("No rule that allows anything is left").await?;
    page.tick("consent").await?;
    let theirs = json!({"items": ["allow all garden/#"]});
    Api::at(broker.admin_addr())
        .ask("PUT", "/api/v1/rules", Some(&theirs))?
        .good()?;
    page.click("Delete").await?;
    page.expect("Nothing was saved").await?;
    page.click("Cancel").await?;
    page.expect("garden/#").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn client_is_banned_from_its_page_and_found_without_a_session() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::start(BrokerOptions::default())?);
    let connect = async || Client::connect(broker.mqtt_addr(), ConnectOptions::v5("truck/7")).await;
    let mut client = connect().await?;
    let mut page = open(&browser, broker.admin_addr(), "clients").await?;
    page.click("truck/7").await?;
    page.click("Ban").await?;
    page.fill("reason", "stolen").await?;
    page.submit("Ban").await?;
    client.drain_until_closed().await?;
    assert!(connect().await.is_err());

    page.click("Refusals").await?;
    page.expect("Kinds and remedies").await?;
    page.expect("0x8A").await?;
    page.click("Clients").await?;
    page.expect("No clients").await?;
    page.fill("filter", "truck").await?;
    page.expect("0x8A").await?;
    page.click("truck/7").await?;
    page.expect("This client is banned for another").await?;
    page.click("Show the ban").await?;
    page.click("Lift the ban of truck/7").await?;
    page.submit("Lift ban").await?;
    connect().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_read_token_on_a_phone_sees_long_names_as_text_and_cannot_change_them() -> Result<()> {
    let browser = browser().await?;
    let config = format!("[admin]\nwrite_tokens = [\"{WRITE}\"]\nread_tokens = [\"{READ}\"]\n");
    let broker = Broker::with_config(config)?;
    let api = Api::at(broker.admin_addr()).token(WRITE);
    let name = format!("<b>{}", "w".repeat(60));
    api.post("/api/v1/users", &json!({"name": name, "groups": [name]}))?;
    api.post(
        "/api/v1/bans",
        &json!({"kind": "user", "value": name, "reason": name}),
    )?;
    api.ask(
        "PUT",
        "/api/v1/rules",
        Some(&json!({"items": [format!("allow all {name}")]})),
    )?
    .good()?;
    assert!(!accepts(&broker, &name, "wrong").await);

    let mut page = browser.page(390, 844, false).await?;
    page.open(&format!("http://{}/", broker.admin_addr())).await?;
    page.fill("token", READ).await?;
    page.click("Open the dashboard").await?;
    for title in ["Refusals", "Bans", "Rules", "User groups", "Users"] {
        page.click("More").await?;
        page.click(title).await?;
        page.wait(&format!("document.title.startsWith('{title}')"))
            .await?;
        page.expect(&name).await?;
        fits(&mut page, title).await?;
        let buttons = page
            .eval("document.querySelectorAll('.main-act, .danger, .icon').length")
            .await?;
        assert_eq!(buttons, 0, "{title}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn risky_rule_changes_need_confirmation_and_inexact_tests_say_so() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::start(BrokerOptions::default())?);
    let api = Api::at(broker.admin_addr());
    let rules = json!({"items": ["deny all house/safe", "", "allow all house/#"]});
    api.ask("PUT", "/api/v1/rules", Some(&rules))?.good()?;
    let mut page = open(&browser, broker.admin_addr(), "rules?filter=allow").await?;
    page.click("Move line 3 up").await?;
    page.expect("1  allow all house/#\n3  deny all house/safe")
        .await?;
    page.submit("Cancel").await?;
    assert_eq!(api.get("/api/v1/rules")?["items"], rules["items"]);

    page.click("Edit line 3").await?;
    page.fill("line", "deny all house/#").await?;
    page.expect("No rule that allows anything is left").await?;
    page.submit("Cancel").await?;

    page.fill("publisher", "anna").await?;
    page.fill("topic", "house/door").await?;
    page.click("Test").await?;
    page.expect("probably allowed").await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_pasted_id_is_banned_and_a_new_reason_keeps_the_times() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::start(BrokerOptions::default())?);
    let api = Api::at(broker.admin_addr());
    let mut page = open(&browser, broker.admin_addr(), "bans").await?;
    let _phone = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("phone")).await?;
    page.click("Add ban").await?;
    page.fill("value", "phone ").await?;
    page.fill("duration", "73").await?;
    page.submit("Ban").await?;
    let before = api.get("/api/v1/bans")?;
    assert_eq!(before["items"][0]["value"], "phone");

    page.click("Edit the ban of phone").await?;
    page.fill("reason", "stolen").await?;
    page.submit("Save").await?;
    page.expect("stolen").await?;
    let after = api.get("/api/v1/bans")?;
    for time in ["since_ms", "until_ms"] {
        let seconds = |bans: &Value| bans["items"][0][time].as_u64().map(|ms| ms / 1000);
        assert_eq!(seconds(&after), seconds(&before), "{time}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn a_change_of_rules_is_previewed_warned_of_and_undone() -> Result<()> {
    let (browser, broker) = (browser().await?, Broker::start(BrokerOptions::default())?);
    let api = Api::at(broker.admin_addr());
    let rules = json!({"items": ["allow all house/#"]});
    api.ask("PUT", "/api/v1/rules", Some(&rules))?.good()?;
    let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("lamp")).await?;
    client.subscribe("house/lamp", 1).await?;
    let mut page = open(&browser, broker.admin_addr(), "rules").await?;

    page.click("Import").await?;
    page.choose_file("rules.csv", b"rule,owner\nallow all garden/#,anna\n")
        .await?;
    page.fill("skip_columns", "owner").await?;
    page.click("Show who is affected").await?;
    page.expect("gains publish").await?;
    page.submit("Cancel").await?;

    page.click("Edit line 1").await?;
    page.fill("line", "allow all house/*").await?;
    page.click("Show who is affected").await?;
    page.expect("1 subscription would be forbidden").await?;
    page.expect("house/lamp").await?;
    page.click("Save").await?;
    page.expect("Saved with warnings").await?;
    page.submit("Understood").await?;
    page.expect("has no wildcard").await?;

    page.click("History").await?;
    page.expect("+ allow all house/#").await?;
    page.submit("Go back").await?;
    assert_eq!(api.get("/api/v1/rules")?["items"], rules["items"]);
    assert!(page.complaints.is_empty(), "{:?}", page.complaints);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "chromium", ignore = "needs chromium")]
async fn deleting_a_user_of_the_password_file_and_shortening_a_ban_are_never_silent() -> Result<()> {
    let (browser, folder) = (browser().await?, tempfile::tempdir()?);
    let file = folder.path().join("users");
    std::fs::write(&file, format!("anna:$sha256$${}\n", "0".repeat(64)))?;
    let broker = Broker::with_config(format!("[auth]\npassword_file = {file:?}\n"))?;
    let api = Api::at(broker.admin_addr());
    api.post("/api/v1/users", &json!({"name": "anna", "password": "new"}))?;
    api.post("/api/v1/bans", &json!({"kind": "client", "value": "phone"}))?;
    let mut page = open(&browser, broker.admin_addr(), "users").await?;
    page.click("Delete anna").await?;
    page.click("Delete").await?;
    page.expect("counts again").await?;
    assert_eq!(api.get("/api/v1/users")?["total"], 1);
    page.tick("consent").await?;
    page.click("Delete").await?;
    page.submit("Understood").await?;
    assert_eq!(api.get("/api/v1/users")?["total"], 0);

    page.click("Bans").await?;
    page.click("Add ban").await?;
    page.fill("value", "phone").await?;
    page.click("Ban").await?;
    page.expect("+ Ends: never").await?;
    page.submit("Cancel").await?;
    assert_eq!(api.get("/api/v1/bans")?["items"][0]["until_ms"], Value::Null);
    page.click("Edit the ban of phone").await?;
    page.fill("unit", "60").await?;
    page.click("Save").await?;
    page.expect("now ends earlier").await
}
