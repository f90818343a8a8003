//! Requests of a pod to the API server of Kubernetes, for `flotilla create-secret`.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use api::escaped;
use flotilla_client::net::TlsOptions;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use serde_json::{Value, json};

use super::connection;
use super::http::{Answer, read_body};

const SOCKET_TIMEOUT: Duration = Duration::from_secs(15);

/// A secret of the type `kubernetes.io/tls`.
pub struct TlsSecret {
    /// The name in the pod's namespace.
    pub name: String,
    /// Labels of a new secret.
    pub labels: BTreeMap<String, String>,
    /// Annotations of a new or existing secret.
    pub annotations: BTreeMap<String, String>,
    /// Names and contents of the files of a new secret.
    pub files: BTreeMap<&'static str, String>,
}

/// The API server, with the credentials of a service account.
pub struct ApiServer {
    host: String,
    port: u16,
    tls: Arc<ClientConfig>,
    token: String,
    namespace: String,
}

impl ApiServer {
    /// Reads the files that Kubernetes mounts for a service account.
    pub fn new(host: &str, port: u16, account: &Path) -> Result<Self> {
        let options = TlsOptions {
            cafile: Some(account.join("ca.crt")),
            ..TlsOptions::default()
        };
        Ok(Self {
            host: host.to_owned(),
            port,
            token: text_file::read(&account.join("token"))?.trim().to_owned(),
            namespace: text_file::read(&account.join("namespace"))?.trim().to_owned(),
            tls: options.config()?,
        })
    }

    /// Creates the secret, or only annotates it if it exists. Returns whether it is new.
    pub fn ensure_secret(&self, secret: &TlsSecret) -> Result<bool> {
        let secrets = format!("/api/v1/namespaces/{}/secrets", escaped(&self.namespace));
        let path = format!("{secrets}/{}", escaped(&secret.name));
        // The patch comes first: a full quota refuses a creation even if the secret exists.
        let patch = json!({"metadata": {"annotations": secret.annotations}});
        let patched = self.send("PATCH", &path, "application/merge-patch+json", &patch)?;
        if patched.status != 404 {
            return check_status(&patched).map(|()| false);
        }
        let object = json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "kubernetes.io/tls",
            "metadata": {"name": secret.name, "labels": secret.labels, "annotations": secret.annotations},
            "stringData": secret.files,
        });
        check_status(&self.send("POST", &secrets, "application/json", &object)?)?;
        Ok(true)
    }

    fn send(&self, method: &str, path: &str, content_type: &str, body: &Value) -> Result<Answer> {
        let (address, socket) = self.connect().with_context(|| {
            let Self { host, port, .. } = self;
            format!("check that network policies allow port {port} of the API server {host}")
        })?;
        socket.set_read_timeout(Some(SOCKET_TIMEOUT))?;
        socket.set_write_timeout(Some(SOCKET_TIMEOUT))?;
        let tls = ClientConnection::new(Arc::clone(&self.tls), self.host.clone().try_into()?)?;
        // The connection has TLS already.
        let request = ureq::http::Request::builder()
            .method(method)
            .uri(format!("http://{address}{path}"))
            .header("authorization", format!("Bearer {}", self.token))
            .header("content-type", content_type)
            .body(body.to_string())?;
        let response = connection::agent(Box::new(StreamOwned::new(tls, socket))).run(request);
        read_body(response.with_context(|| format!("requesting the API server at {address}"))?)
    }

    fn connect(&self) -> Result<(SocketAddr, TcpStream)> {
        let mut failure = anyhow!("the host has no address");
        for address in (self.host.as_str(), self.port).to_socket_addrs()? {
            match TcpStream::connect_timeout(&address, SOCKET_TIMEOUT) {
                Ok(socket) => return Ok((address, socket)),
                Err(error) => failure = error.into(),
            }
        }
        Err(failure)
    }
}

fn check_status(answer: &Answer) -> Result<()> {
    if (200..300).contains(&answer.status) {
        return Ok(());
    }
    let status: Value = serde_json::from_str(&answer.body).unwrap_or_default();
    let reason = status["message"].as_str().unwrap_or("no reason given");
    bail!("the API server answers with HTTP {}: {reason}", answer.status)
}
