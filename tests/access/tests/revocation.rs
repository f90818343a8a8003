//! Revoked client certificates are refused, and their connections are closed.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use harness::{BrokerOptions, Certificate, Client, ConnectOptions, LIMIT, wait_for};
use mqtt_codec::ReasonCode;
use rcgen::{
    CertificateRevocationListParams, CertifiedIssuer, KeyIdMethod, KeyPair, RevokedCertParams, SerialNumber,
    date_time_ymd,
};
use rustls::ClientConfig;

use crate::certificates::{authority, numbered, over, tls_config};
use crate::common::*;

/// A certificate revocation list with these serial numbers, valid until the end of a year.
pub(crate) fn list(
    authority: &CertifiedIssuer<'static, KeyPair>,
    revoked: &[u64],
    year: i32,
) -> Result<String> {
    let revoked = revoked.iter().map(|serial| RevokedCertParams {
        serial_number: SerialNumber::from(*serial),
        revocation_time: date_time_ymd(2024, 1, 1),
        reason_code: None,
        invalidity_date: None,
    });
    let params = CertificateRevocationListParams {
        this_update: date_time_ymd(2024, 1, 1),
        next_update: date_time_ymd(year, 12, 31),
        crl_number: SerialNumber::from(1_u64),
        issuing_distribution_point: None,
        revoked_certs: revoked.collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    Ok(params.signed_by(authority)?.pem()?)
}

struct Fleet {
    world: World,
    authority: CertifiedIssuer<'static, KeyPair>,
    server: PathBuf,
}

impl Fleet {
    /// Starts a broker that asks for client certificates, with a revocation list.
    fn start(revoked: &[u64]) -> Result<Self> {
        let files = tempfile::tempdir()?;
        let authority = authority()?;
        std::fs::write(files.path().join("ca.pem"), authority.pem())?;
        std::fs::write(files.path().join("crl.pem"), list(&authority, revoked, 2124)?)?;
        let server = Certificate::create(files.path())?;
        let config = format!(
            "[[listeners]]\nname = 'devices'\nprotocol = 'tls'\nbind = '127.0.0.1:0'\nclient_ca = 'FILES/ca.pem'\n\
             client_crl = 'FILES/crl.pem'\ncert = '{}'\nkey = '{}'\n",
            server.chain_path.display(),
            server.key_path.display()
        );
        Ok(Self {
            world: start(files, &config, BrokerOptions::default())?,
            authority,
            server: server.chain_path,
        })
    }

    fn device(&self, number: u64) -> Result<Arc<ClientConfig>> {
        let own = numbered(&self.authority, &format!("device-{number}"), number)?;
        tls_config(&self.server, Some(&own))
    }

    async fn connect(&self, config: &Arc<ClientConfig>, client_id: &str) -> Result<Client> {
        let mut client = over(&self.world, Arc::clone(config)).await?;
        client
            .handshake(ConnectOptions::v5(client_id))
            .await
            .context("handshake")?;
        Ok(client)
    }
}

#[tokio::test]
async fn revoked_certificates_are_refused_and_a_new_list_applies_after_a_reload() -> Result<()> {
    let fleet = Fleet::start(&[8])?;
    let (seven, eight) = (fleet.device(7)?, fleet.device(8)?);
    let mut connected = fleet.connect(&seven, "c-7").await?;
    let mut resumed = fleet.connect(&seven, "c-7r").await?;
    ensure!(fleet.world.counter("flotilla_tls_resumptions_total")? == 1);
    let mut innocent = fleet.connect(&fleet.device(9)?, "c-9").await?;
    ensure!(
        fleet.connect(&eight, "c-8").await.is_err(),
        "certificate 8 is revoked"
    );
    fleet.world.refused_for("evoked").await?;

    fleet
        .world
        .write("crl.pem", &list(&fleet.authority, &[7], 2124)?)?;
    fleet.world.reloaded().await?;
    connected.expect_disconnect(ReasonCode::NotAuthorized).await?;
    resumed.expect_disconnect(ReasonCode::NotAuthorized).await?;
    innocent.ping().await?;
    fleet.world.refused_for("was revoked in client_crl").await?;
    // This TLS configuration offers its ticket.
    ensure!(
        fleet.connect(&seven, "c-7b").await.is_err(),
        "certificate 7 is revoked now"
    );
    fleet.connect(&eight, "c-8").await?;

    fleet.world.write("crl.pem", "no list")?;
    fleet.world.reload("reload failed").await?;
    fleet.connect(&eight, "c-8").await?;
    ensure!(
        fleet.connect(&seven, "c-7b").await.is_err(),
        "the old list is still in use"
    );
    Ok(())
}

#[tokio::test]
async fn an_expired_or_foreign_revocation_list_admits_nobody() -> Result<()> {
    let fleet = Fleet::start(&[])?;
    let seven = fleet.device(7)?;
    let mut connected = fleet.connect(&seven, "c-connected").await?;
    fleet
        .world
        .write("crl.pem", &list(&fleet.authority, &[], 2025)?)?;
    fleet.world.reloaded().await?;
    ensure!(fleet.connect(&seven, "c-7").await.is_err());
    fleet.world.refused_for("expired").await?;
    fleet.world.write("crl.pem", &list(&authority()?, &[], 2124)?)?;
    fleet.world.reloaded().await?;
    ensure!(fleet.connect(&seven, "c-7").await.is_err());
    let log = fleet.world.broker.log();
    ensure!(log.contains("no revocation list signed by this CA"), "{log}");
    connected.ping().await
}

#[tokio::test]
async fn revocation_by_one_authority_spares_the_clients_of_its_successor() -> Result<()> {
    let fleet = Fleet::start(&[])?;
    // It has the same name, and another key.
    let renewed = authority()?;
    let lists = list(&fleet.authority, &[], 2124)? + &list(&renewed, &[], 2124)?;
    fleet.world.write("crl.pem", &lists)?;
    fleet
        .world
        .write("ca.pem", &(fleet.authority.pem() + &renewed.pem()))?;
    fleet.world.reloaded().await?;
    let old = fleet.device(7)?;
    let new = tls_config(&fleet.server, Some(&numbered(&renewed, "device-8", 7)?))?;
    let (mut of_old, mut of_new) = (
        fleet.connect(&old, "c-7").await?,
        fleet.connect(&new, "c-8").await?,
    );
    // This client completes the TLS handshake before the reload, and sends CONNECT after it.
    let mut late = over(&fleet.world, Arc::clone(&old)).await?;
    let is_done = async || {
        fleet
            .world
            .counter("flotilla_tls_handshakes_total{result=\"done\"}")
            .is_ok_and(|done| done == 3)
    };
    wait_for(is_done, LIMIT).await?;

    // Clients of a removed CA stay connected.
    fleet.world.write("ca.pem", &renewed.pem())?;
    fleet.world.reloaded().await?;
    of_old.ping().await?;
    ensure!(fleet.connect(&old, "c-other").await.is_err());

    let lists = list(&fleet.authority, &[7], 2124)? + &list(&renewed, &[], 2124)?;
    fleet.world.write("crl.pem", &lists)?;
    fleet
        .world
        .write("ca.pem", &(fleet.authority.pem() + &renewed.pem()))?;
    fleet.world.reloaded().await?;
    of_old.expect_disconnect(ReasonCode::NotAuthorized).await?;
    late.handshake(ConnectOptions::v5("c-late")).await?;
    late.expect_disconnect(ReasonCode::NotAuthorized).await?;
    of_new.ping().await?;
    Ok(())
}
