//! X.509 certificates of version 1, as `openssl x509 -req` creates them. Clients and listeners may
//! use them.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use harness::{BrokerOptions, Certificate, Client, ConnectOptions};
use rcgen::{CertificateParams, CertifiedIssuer, DnType, KeyPair, SerialNumber, SigningKey, date_time_ymd};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme, SupportedProtocolVersion};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use x509_parser::asn1_rs::{Any, BitString, Class, FromDer, Sequence, ToDer};

use crate::certificates::authority;
use crate::common::*;
use crate::revocation::list;

type Authority = CertifiedIssuer<'static, KeyPair>;

/// A certificate and its key.
struct Own {
    certificate: Vec<u8>,
    key: KeyPair,
}

fn named(name: &str, serial: u64) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.serial_number = Some(SerialNumber::from(serial));
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

/// Creates a certificate of version 1: takes one of version 3, removes version and extensions, and
/// signs it again.
fn version_1(authority: &Authority, params: CertificateParams) -> Result<Own> {
    let key = KeyPair::generate()?;
    let made = params.signed_by(&key, authority)?;
    let (_, parts) = Vec::<Any<'_>>::from_der(made.der())?;
    let all_fields = parts[0].to_der_vec()?;
    let mut kept = Vec::new();
    for field in Vec::<Any<'_>>::from_der(&all_fields)?.1 {
        if field.class() == Class::Universal {
            field.write_der(&mut kept)?;
        }
    }
    let signed = Sequence::new(kept.into()).to_der_vec()?;
    let signature = BitString::new(0, &authority.key().sign(&signed)?).to_der_vec()?;
    let content = [signed, parts[1].to_der_vec()?, signature].concat();
    Ok(Own {
        certificate: Sequence::new(content.into()).to_der_vec()?,
        key,
    })
}

/// Accepts any server certificate: these tests are about client certificates.
#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Connects with this certificate chain. `key` need not belong to its first certificate.
async fn connect(
    world: &World,
    versions: &[&'static SupportedProtocolVersion],
    chain: &[&[u8]],
    key: &KeyPair,
) -> Result<Client> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let private = PrivateKeyDer::try_from(key.serialize_der()).map_err(anyhow::Error::msg)?;
    let private = provider.key_provider.load_private_key(private)?;
    let chain = chain
        .iter()
        .map(|der| CertificateDer::from(der.to_vec()))
        .collect();
    let own = SingleCertAndKey::from(CertifiedKey::new(chain, private));
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyServer))
        .with_client_cert_resolver(Arc::new(own));
    let stream = TcpStream::connect(world.broker.address("devices")).await?;
    let connector = TlsConnector::from(Arc::new(config));
    let stream = connector
        .connect(ServerName::try_from("localhost")?, stream)
        .await?;
    let mut client = Client::on(stream);
    client.handshake(ConnectOptions::v5("device")).await?;
    Ok(client)
}

/// Starts a listener that asks for certificates of this authority, with additional configuration.
fn devices(authority: &Authority, revoked: &[u64], more: &str) -> Result<World> {
    let files = tempfile::tempdir()?;
    std::fs::write(files.path().join("ca.pem"), authority.pem())?;
    std::fs::write(files.path().join("crl.pem"), list(authority, revoked, 2124)?)?;
    let server = Certificate::create(files.path())?;
    let listener = listener(&server.chain_path, &server.key_path);
    let config = format!(
        "{listener}client_ca = 'FILES/ca.pem'\n{more}\n[auth]\ncertificate_client_id = 'common-name'\n"
    );
    start(files, &config, BrokerOptions::default())
}

fn listener(cert: &Path, key: &Path) -> String {
    format!(
        "[[listeners]]\nname = 'devices'\nprotocol = 'tls'\nbind = '127.0.0.1:0'\ncert = '{}'\nkey = '{}'\n",
        cert.display(),
        key.display()
    )
}

const BOTH: [&[&SupportedProtocolVersion]; 2] = [&[&rustls::version::TLS12], &[&rustls::version::TLS13]];

#[tokio::test]
async fn a_version_1_certificate_is_validated_like_any_other() -> Result<()> {
    let ours = authority()?;
    let world = devices(&ours, &[8], "client_crl = 'FILES/crl.pem'")?;
    let good = version_1(&ours, named("device", 7)?)?;
    let revoked = version_1(&ours, named("device", 8)?)?;
    let foreign = version_1(&authority()?, named("device", 7)?)?;
    let mut over = named("device", 9)?;
    over.not_after = date_time_ymd(2025, 1, 1);
    let over = version_1(&ours, over)?;
    let mut changed = version_1(&ours, named("device", 10)?)?;
    let name = changed.certificate.windows(6).position(|part| part == b"device");
    changed.certificate[name.context("its name")?] = b'D';
    let stolen = Own {
        certificate: good.certificate.clone(),
        key: KeyPair::generate()?,
    };
    for versions in BOTH {
        connect(&world, versions, &[&good.certificate], &good.key)
            .await?
            .ping()
            .await?;
        for (own, why) in [
            (&revoked, "is revoked"),
            (&foreign, "key does not verify"),
            (&over, "has expired"),
            (&changed, "key does not verify"),
            (&stolen, "key does not verify"),
        ] {
            let connected = connect(&world, versions, &[&own.certificate], &own.key).await;
            ensure!(connected.is_err(), "accepted with {versions:?}: {why}");
            world.refused_for(why).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_version_1_certificate_can_have_a_chain_but_cannot_sign_others() -> Result<()> {
    let ours = authority()?;
    let world = devices(&ours, &[], "")?;
    let mut factory = named("factory", 1)?;
    factory.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let factory = CertifiedIssuer::signed_by(factory, KeyPair::generate()?, &ours)?;
    let device = version_1(&factory, named("device", 2)?)?;
    // A device certificate that signs another one.
    let signer = version_1(&ours, named("signer", 3)?)?;
    let issuer = CertifiedIssuer::self_signed(named("signer", 3)?, signer.key)?;
    let forged = version_1(&issuer, named("device", 4)?)?;
    for versions in BOTH {
        let chain = [&device.certificate[..], factory.der()];
        connect(&world, versions, &chain, &device.key)
            .await?
            .ping()
            .await?;
        ensure!(
            connect(&world, versions, &chain[..1], &device.key).await.is_err(),
            "without its factory"
        );
        let chain = [&forged.certificate[..], &signer.certificate];
        ensure!(
            connect(&world, versions, &chain, &forged.key).await.is_err(),
            "a device has signed it"
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_listener_accepts_its_own_version_1_certificate_with_a_warning() -> Result<()> {
    let files = tempfile::tempdir()?;
    let own = version_1(&authority()?, named("localhost", 1)?)?;
    let (cert, key) = (files.path().join("own.pem"), files.path().join("own.key"));
    std::fs::write(&cert, pem(&own.certificate))?;
    std::fs::write(&key, own.key.serialize_pem())?;
    let config = listener(&cert, &key) + "allow_anonymous = true\n";

    let world = start(files, &config, BrokerOptions::default())?;
    ensure!(
        world.broker.log().contains("openssl x509 -req"),
        "{}",
        world.broker.log()
    );
    world.write("check.toml", &config)?;
    let checked = harness::flotilla(world.broker.admin_addr())?
        .args(["check-config", "--config"])
        .arg(world.files.path().join("check.toml"))
        .output()?;
    let said = String::from_utf8(checked.stderr)?;
    ensure!(
        checked.status.success() && said.contains("openssl x509 -req"),
        "{said}"
    );
    let stranger = KeyPair::generate()?;
    for versions in BOTH {
        connect(&world, versions, &[], &stranger).await?.ping().await?;
    }
    Ok(())
}

fn pem(der: &[u8]) -> String {
    use base64::prelude::{BASE64_STANDARD, Engine};
    format!(
        "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
        BASE64_STANDARD.encode(der)
    )
}
