//! A session belongs to its user, until that user is removed.

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, LIMIT, Message, ctl, wait_for};
use mqtt_codec::ReasonCode::{self, ClientIdentifierNotValid};

use crate::common::*;
use crate::tokens::{SECRET, token};

const DORA: (&str, &str) = ("dora", "secret-d");

fn session(client_id: &str) -> ConnectOptions {
    ConnectOptions::v5(client_id).persistent()
}

/// Leaves a session behind with one message, whose topic is the client id.
async fn leave(world: &World, owner: (&str, &str), client_id: &str) -> Result<()> {
    let mut client = world.client(owner, session(client_id)).await?;
    client.subscribe(client_id, 1).await?;
    client.disconnect().await?;
    world.wait_offline(client_id).await?;
    let mut sender = world.client(CARL, ConnectOptions::v5("sender")).await?;
    ensure!(sender.publish(Message::new(client_id, "x").qos(1)).await? == ReasonCode::Success);
    sender.disconnect().await
}

async fn expect_kept_out(world: &World, options: ConnectOptions) -> Result<()> {
    let refused = world
        .refusal(options.credentials(CARL.0, CARL.1.as_bytes()))
        .await?;
    ensure!(refused == ClientIdentifierNotValid, "{refused:?}");
    Ok(())
}

/// Expects a client to have neither the queue nor the subscription that `leave` has left.
async fn expect_new_session(mut client: Client, client_id: &str) -> Result<()> {
    ensure!(!client.connack().session_present);
    client.subscribe("own", 1).await?;
    for topic in [client_id, "own"] {
        client.publish(Message::new(topic, "x").qos(1)).await?;
    }
    expect_topics(&mut client, &["own"]).await
}

#[tokio::test]
async fn by_default_another_user_is_kept_out_and_an_alarm_names_the_id() -> Result<()> {
    let world = with_users()?;
    leave(&world, ANNA, "pump-7").await?;
    let mut connected = world.client(ANNA, ConnectOptions::v5("phone")).await?;
    for options in [session("pump-7"), ConnectOptions::v5("pump-7"), session("phone")] {
        expect_kept_out(&world, options).await?;
    }
    connected.ping().await?;
    expect_topics(&mut world.client(ANNA, session("pump-7")).await?, &["pump-7"]).await?;
    let names_them = async || {
        let overview = world.broker.admin_get("/api/v1/overview").unwrap_or_default();
        overview.contains("clients_kept_out") && overview.contains("include: pump-7, phone.")
    };
    wait_for(names_them, LIMIT).await.context("the alarm")
}

#[tokio::test]
async fn a_removed_user_frees_its_ids_but_the_user_of_a_token_is_never_removed() -> Result<()> {
    let world = world_alone(
        &[("users", MADE_BY_MOSQUITTO), ("key", SECRET)],
        "[auth]\npassword_file = 'FILES/users'\njwt_keys = ['FILES/key']\njwt_algorithms = ['HS256']\n",
    )?;
    let admin = world.broker.admin_addr();
    ctl(admin, "users add dora", DORA.1)?;
    leave(&world, ANNA, "of-file").await?;
    leave(&world, DORA, "stored").await?;
    leave(&world, ("", &token(r#""sub":"emil""#, 3600)), "of-token").await?;
    expect_kept_out(&world, session("stored")).await?;

    ctl(admin, "users remove dora", "")?;
    expect_new_session(world.client(CARL, session("stored")).await?, "stored").await?;
    let words = ["\"stored\"", "previous_user=\"dora\"", "user_removed"];
    world.broker.wait_audited("session replaced", &words).await?;
    expect_kept_out(&world, session("of-file")).await?;

    let (_, without_anna) = MADE_BY_MOSQUITTO.split_once('\n').context("two lines")?;
    world.write("users", without_anna)?;
    world.reloaded().await?;
    expect_new_session(world.client(CARL, session("of-file")).await?, "of-file").await?;
    expect_kept_out(&world, session("of-token")).await
}

#[tokio::test]
async fn a_user_that_only_one_node_has_is_not_removed_even_while_that_node_is_down() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::of(3, "[auth]\npassword_file = 'users'\n"))?;
    let (_, without_anna) = MADE_BY_MOSQUITTO.split_once('\n').context("two lines")?;
    for (node, users) in [MADE_BY_MOSQUITTO, without_anna, without_anna]
        .into_iter()
        .enumerate()
    {
        std::fs::write(cluster.config_path(node).with_file_name("users"), users)?;
    }
    cluster.launch_all(3 * LIMIT)?;
    let of = |(user, password): (&str, &str)| session("pump").credentials(user, password.as_bytes());
    let owner = Client::connect(cluster.mqtt_addr(0), of(ANNA)).await?;
    owner.disconnect().await?;
    let other_node = cluster.mqtt_addr(1);
    let answer = async || {
        let mut client = Client::open(other_node).await?;
        client.send_connect(of(CARL)).await?;
        anyhow::Ok(client.expect_connack().await?.reason_code)
    };
    let is_kept_out = async || answer().await.is_ok_and(|code| code == ClientIdentifierNotValid);
    wait_for(is_kept_out, LIMIT).await?;
    cluster.stop(0)?;
    wait_for(is_kept_out, 3 * LIMIT).await?;
    cluster.restart(0)?;
    let owner = Client::connect(cluster.mqtt_addr(0), of(ANNA)).await?;
    ensure!(owner.connack().session_present);
    Ok(())
}

#[tokio::test]
async fn the_user_of_a_restored_session_counts_as_removed_only_where_all_users_have_passwords() -> Result<()>
{
    let old = with_users()?;
    leave(&old, ANNA, "pump").await?;
    let backup = old.files.path().join("backup.jsonl").display().to_string();
    ctl(old.broker.admin_addr(), &format!("backup {backup}"), "")?;
    let (_, without_anna) = MADE_BY_MOSQUITTO.split_once('\n').context("two lines")?;
    for tokens in ["", "jwt_keys = ['FILES/key']\njwt_algorithms = ['HS256']\n"] {
        let config = format!("[auth]\npassword_file = 'FILES/users'\n{tokens}");
        let new = world_alone(&[("users", without_anna), ("key", SECRET)], &config)?;
        ctl(new.broker.admin_addr(), &format!("restore {backup}"), "")?;
        new.wait_offline("pump").await?;
        if tokens.is_empty() {
            expect_new_session(new.client(CARL, session("pump")).await?, "pump").await?;
        } else {
            expect_kept_out(&new, session("pump")).await?;
        }
    }
    Ok(())
}
