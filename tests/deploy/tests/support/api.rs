//! A minimal Kubernetes API in the test process, with the requests that helm sends.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Kinds of objects that the API knows: API group, kind, and plural name. The core group is empty.
const KINDS: [(&str, &str, &str); 11] = [
    ("", "Secret", "secrets"),
    ("", "ConfigMap", "configmaps"),
    ("", "Service", "services"),
    ("", "ServiceAccount", "serviceaccounts"),
    ("", "Pod", "pods"),
    ("apps", "StatefulSet", "statefulsets"),
    ("policy", "PodDisruptionBudget", "poddisruptionbudgets"),
    ("networking.k8s.io", "NetworkPolicy", "networkpolicies"),
    ("cert-manager.io", "Certificate", "certificates"),
    ("cert-manager.io", "Issuer", "issuers"),
    (
        "security.openshift.io",
        "SecurityContextConstraints",
        "securitycontextconstraints",
    ),
];

/// A server with some objects in the namespace `mqtt`, on a loopback address. It ends with the test
/// process.
#[derive(Debug)]
pub(crate) struct KubernetesApi {
    files: TempDir,
}

impl KubernetesApi {
    /// Starts the server with these objects. With a `SecurityContextConstraints` among them, it has
    /// OpenShift's API group.
    pub(crate) fn start(objects: Vec<Value>) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let server = format!("http://{}", listener.local_addr()?);
        let objects: Arc<[Value]> = objects.into();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let objects = Arc::clone(&objects);
                std::thread::spawn(move || serve(stream, &objects));
            }
        });
        let access = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": server}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "users": [{"name": "test", "user": {}}],
        });
        let files = tempfile::tempdir()?;
        std::fs::write(files.path().join("config.json"), access.to_string())?;
        Ok(Self { files })
    }

    /// Renders the chart as an upgrade of the release in this cluster.
    ///
    /// # Errors
    /// Helm refuses the values. The error is helm's output.
    pub(crate) fn upgrade(&self, helm: &Path, arguments: &[&str]) -> Result<String> {
        self.install(helm, &[&["--is-upgrade"], arguments].concat())
    }

    /// Like `upgrade`, for the first installation.
    pub(crate) fn install(&self, helm: &Path, arguments: &[&str]) -> Result<String> {
        let config = self.files.path().join("config.json").display().to_string();
        let live = [
            "--dry-run=server",
            "--disable-openapi-validation",
            "--kubeconfig",
            &config,
        ];
        crate::support::render(helm, &[&live, arguments].concat())
    }
}

/// Answers the requests of one connection until it closes.
fn serve(mut stream: TcpStream, objects: &[Value]) -> Result<()> {
    let mut reader = BufReader::new(stream.try_clone()?);
    loop {
        let mut request = String::new();
        if reader.read_line(&mut request)? == 0 {
            return Ok(());
        }
        let mut header = String::new();
        while reader.read_line(&mut header)? > 2 {
            header.clear();
        }
        let target = request.split(' ').nth(1).context("a target")?;
        let answer = answer(target.split('?').next().unwrap_or_default(), objects);
        let status = if answer["kind"] == "Status" {
            "404 Not Found"
        } else {
            "200 OK"
        };
        let body = answer.to_string();
        write!(
            stream,
            "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )?;
    }
}

fn answer(path: &str, objects: &[Value]) -> Value {
    let mut groups = vec!["apps", "policy", "networking.k8s.io", "cert-manager.io"];
    if objects
        .iter()
        .any(|object| object["kind"] == "SecurityContextConstraints")
    {
        groups.push("security.openshift.io");
    }
    let of_a_group = groups.iter().find(|group| path == format!("/apis/{group}/v1"));
    match (path, of_a_group) {
        (_, Some(group)) => kinds(group),
        ("/api/v1", _) => kinds(""),
        ("/version", _) => json!({"major": "1", "minor": "35", "gitVersion": "v1.35.0"}),
        ("/api", _) => json!({"kind": "APIVersions", "versions": ["v1"]}),
        ("/apis", _) => {
            let group = |group: &&str| {
                let version = json!({"groupVersion": format!("{group}/v1"), "version": "v1"});
                json!({"name": group, "versions": [version.clone()], "preferredVersion": version})
            };
            let groups: Vec<Value> = groups.iter().map(group).collect();
            json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
        }
        _ => {
            let found = objects
                .iter()
                .find(|object| path_of(object).as_deref() == Some(path));
            found.cloned().unwrap_or_else(
                || json!({"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "NotFound", "code": 404}),
            )
        }
    }
}

/// List of the resources in an API group.
fn kinds(group: &str) -> Value {
    let resources = KINDS.iter().filter(|(of, ..)| *of == group).map(|(_, kind, name)| {
        json!({"name": name, "singularName": "", "namespaced": true, "kind": kind, "verbs": ["get"]})
    });
    let version = if group.is_empty() {
        "v1".to_owned()
    } else {
        format!("{group}/v1")
    };
    json!({"kind": "APIResourceList", "groupVersion": version, "resources": resources.collect::<Vec<_>>()})
}

fn path_of(object: &Value) -> Option<String> {
    if object["kind"] == "ConfigMapList" {
        return Some("/api/v1/namespaces/mqtt/configmaps".to_owned());
    }
    let (group, _, resource) = KINDS.iter().find(|(_, kind, _)| object["kind"] == *kind)?;
    let root = if group.is_empty() {
        "/api/v1".to_owned()
    } else {
        format!("/apis/{group}/v1")
    };
    let name = object["metadata"]["name"].as_str()?;
    Some(format!("{root}/namespaces/mqtt/{resource}/{name}"))
}
