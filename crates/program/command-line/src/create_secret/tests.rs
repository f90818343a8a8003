//! Tests against a mock of the API server.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, mpsc};

use pem_file::PemFile;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use super::*;

const DOMAIN: &str = "nodes.mqtt.svc.cluster.local";

struct Received {
    /// The request line and headers, in lower case.
    head: String,
    body: Value,
}

fn receive(stream: impl Read) -> io::Result<Received> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while reader.read_line(&mut head)? > "\r\n".len() {}
    let head = head.to_lowercase();
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.unwrap().parse().unwrap()];
    reader.read_exact(&mut body)?;
    let body = serde_json::from_slice(&body)?;
    Ok(Received { head, body })
}

/// Writes a service account, and returns the settings of a server for `localhost` that it trusts.
fn write_account(folder: &Path) -> Arc<ServerConfig> {
    certs::test_files::write_certificates(folder);
    std::fs::rename(folder.join("ca.pem"), folder.join("ca.crt")).unwrap();
    std::fs::write(folder.join("token"), "of-the-pod\n").unwrap();
    std::fs::write(folder.join("namespace"), "mqtt").unwrap();
    let read = |name: &str| PemFile::read(&folder.join(name)).unwrap();
    let chain = read("cert.pem").certificates().unwrap();
    let key = read("key.pem").private_key().unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap();
    Arc::new(
        builder
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .unwrap(),
    )
}

/// Creates a secret at a server that answers with these statuses. Also returns the requests.
fn create_at(host: &str, statuses: &'static [u16], within: Duration) -> (Result<bool>, Vec<Received>) {
    let account = tempfile::tempdir().unwrap();
    let config = write_account(account.path());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = ApiServer::new(host, listener.local_addr().unwrap().port(), account.path()).unwrap();
    let (sender, requests) = mpsc::sync_channel(statuses.len());
    std::thread::spawn(move || -> io::Result<()> {
        for status in statuses {
            let tls = ServerConnection::new(Arc::clone(&config)).unwrap();
            let mut stream = StreamOwned::new(tls, listener.accept()?.0);
            sender.send(receive(&mut stream)?).unwrap();
            let body = r#"{"message": "the reason"}"#;
            let length = body.len();
            write!(
                stream,
                "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}"
            )?;
            stream.flush()?;
        }
        Ok(())
    });
    let arguments = CreateSecretArguments {
        name: "tls".to_owned(),
        domain: DOMAIN.to_owned(),
        days: 365,
        label: vec![key_and_value("app=flotilla").unwrap()],
        annotation: vec![key_and_value("options=Prune=false").unwrap()],
    };
    let result = create(&server, &arguments, within);
    (result, requests.try_iter().collect())
}

#[test]
fn absent_secret_gets_a_certificate_for_all_nodes() {
    let (is_new, requests) = create_at("localhost", &[404, 201], Duration::ZERO);
    assert!(is_new.unwrap());
    let Received { head, body } = &requests[1];
    assert!(
        head.starts_with("post /api/v1/namespaces/mqtt/secrets "),
        "{head}"
    );
    assert!(head.contains("authorization: bearer of-the-pod\r\n"), "{head}");
    assert_eq!(
        body["metadata"],
        json!({"name": "tls", "labels": {"app": "flotilla"}, "annotations": {"options": "Prune=false"}})
    );
    assert_eq!(body.to_string().matches("BEGIN PRIVATE KEY").count(), 1);
    let folder = tempfile::tempdir().unwrap();
    let [authority, certificate, key] = ["ca.crt", "tls.crt", "tls.key"].map(|name| {
        let path = folder.path().join(name);
        std::fs::write(&path, body["stringData"][name].as_str().unwrap()).unwrap();
        PemFile::read(&path).unwrap()
    });
    pem_file::certified_key(&certificate, &key, &rustls::crypto::aws_lc_rs::default_provider()).unwrap();
    for host in [DOMAIN.to_owned(), format!("flotilla-7.{DOMAIN}")] {
        assert!(
            certificate.peer_defects(&authority, &host).unwrap().is_empty(),
            "{host}"
        );
    }
}

#[test]
fn existing_secret_gets_only_the_annotations() {
    let (is_new, requests) = create_at("localhost", &[200], Duration::ZERO);
    assert!(!is_new.unwrap());
    let Received { head, body } = &requests[0];
    assert!(
        head.starts_with("patch /api/v1/namespaces/mqtt/secrets/tls "),
        "{head}"
    );
    assert!(head.contains("application/merge-patch+json"), "{head}");
    assert_eq!(
        *body,
        json!({"metadata": {"annotations": {"options": "Prune=false"}}})
    );
}

#[test]
fn late_role_and_concurrent_creation_are_retried() {
    let (is_new, requests) = create_at("localhost", &[403, 404, 409, 200], RETRY_TIMEOUT);
    assert!(!is_new.unwrap());
    assert_eq!(requests.len(), 4);
}

#[test]
fn lasting_refusal_is_reported_with_its_reason() {
    let error = create_at("localhost", &[404, 403], Duration::ZERO).0.unwrap_err();
    assert!(format!("{error:#}").contains("403: the reason"), "{error:#}");
}

#[test]
fn server_with_a_certificate_for_another_host_gets_no_token() {
    let (result, requests) = create_at("127.0.0.1", &[200], Duration::ZERO);
    assert!(result.is_err() && requests.is_empty());
}
