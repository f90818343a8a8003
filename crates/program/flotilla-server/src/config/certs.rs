//! The flag `--certs`: fills in the keys for TLS from a directory of `flotilla certs`.

use std::path::{Path, PathBuf};

use broker::config::Node;
use pem_file::quoted;

use super::Origin;
use super::draft::{Draft, Target};
use ::certs::{Directory, Entry};

const ORIGIN: Origin = Origin::Flag("--certs");
const CLUSTER_TLS: &str = "cluster.tls";

/// Sets the files of TLS listeners and of `[cluster.tls]`. Those with a certificate of their own
/// stay as they are, so they never trust another authority than they name.
pub(super) fn apply(path: &Path, draft: &mut Draft) {
    let is_clustered = draft.settings.contains_key(&("cluster", "listen"));
    if !is_clustered && !draft.listeners.iter().any(|listener| listener.is_encrypted()) {
        return draft.mistake(ORIGIN, "", "no listener uses TLS: add --mqtts 0.0.0.0:8883");
    }
    if !path.is_dir() {
        let path = quoted(path);
        draft.mistake(
            ORIGIN,
            "",
            format!("{path} is not a directory: run `flotilla certs create --dir {path}`"),
        );
    }
    for index in 0..draft.listeners.len() {
        set_listener(&Directory::new(path), index, draft);
    }
    if is_clustered && !draft.settings.keys().any(|(section, _)| *section == CLUSTER_TLS) {
        set_cluster(path, draft);
    }
}

fn set_listener(directory: &Directory, index: usize, draft: &mut Draft) {
    let listener = &draft.listeners[index];
    if !listener.is_encrypted() || listener.keys.contains_key("cert") {
        return;
    }
    let mut values = vec![
        ("cert", text(directory.certificate(&Entry::Server))),
        ("key", text(directory.key(&Entry::Server))),
    ];
    if !listener.keys.contains_key("client_ca") {
        values.extend([
            ("client_ca", text(directory.certificate(&Entry::Ca))),
            ("client_crl", text(directory.revocation_list())),
            ("client_certificate", "optional".to_owned()),
        ]);
    }
    values.retain(|(key, _)| !listener.keys.contains_key(key));
    for (key, value) in values {
        draft.set_text(Target::Listener(index), key, &value, ORIGIN);
    }
}

fn set_cluster(path: &Path, draft: &mut Draft) {
    let name = draft
        .settings
        .get(&("node", "name"))
        .and_then(|name| name.value.as_str());
    let name = Node {
        name: name.unwrap_or_default().to_owned(),
        ..Node::default()
    }
    .shown_name();
    let directory = Directory::new(path);
    let node = Entry::Node(name.clone());
    if !directory.certificate(&node).exists() {
        let message = format!(
            "there is no certificate for the node `{name}`: give its name with --node, or run `flotilla certs \
             create --dir {} --node {name}=HOST`",
            quoted(path)
        );
        draft.mistake(ORIGIN, "cluster.tls.certificate", message);
    }
    for (key, file) in [
        ("ca", directory.certificate(&Entry::NodesCa)),
        ("certificate", directory.certificate(&node)),
        ("key", directory.key(&node)),
    ] {
        draft.set_text(Target::Section(CLUSTER_TLS), key, &text(file), ORIGIN);
    }
}

fn text(path: PathBuf) -> String {
    path.to_string_lossy().into_owned()
}
