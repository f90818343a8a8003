//! The token of a node that has none configured. Requests from its own machine need it once the
//! cluster has users or rules. It is in the data directory, so the file's permissions decide who
//! may use the API.

use std::path::PathBuf;

use broker::config::{Config, Listener};
use text_file::{NewFileMode, StagedFile};

use crate::access::{TOKEN_BYTES_MIN, equal};
use crate::error::AdminError;
use crate::node::Node;

/// The token in the file `API_TOKEN`.
pub struct LocalToken {
    file: PathBuf,
    /// The admin port, a hyphen, and random digits.
    pub secret: String,
}

impl LocalToken {
    /// Writes a new token to the data directory, which this process must have locked. Blocks.
    ///
    /// Another local user can listen on the admin port while the node is down, and ask `ctl` for
    /// the token. So a token is valid for one run, and `ctl` sends it only to the port in it.
    pub fn create(config: &Config) -> Self {
        let file = config.node.data_dir.join(api::LOCAL_TOKEN_FILE);
        let file = std::path::absolute(&file).unwrap_or(file);
        let digits = hex::encode(rand::random::<[u8; 16]>());
        let mut secret = format!("{}-{digits}", config.admin.bind.port());
        let staged = StagedFile::create(&file, NewFileMode::Private);
        if let Err(error) = staged.and_then(|staged| staged.finish(&format!("{secret}\n"))?.commit()) {
            tracing::warn!(file = %file.display(), %error,
                "cannot write a new API token: if the file is missing, set admin.write_tokens to use the API");
            // A full disk must not lock the operator out.
            let previous = text_file::read_regular(&file).unwrap_or_default();
            if previous.trim().len() >= TOKEN_BYTES_MIN {
                previous.trim().clone_into(&mut secret);
            }
        }
        Self { file, secret }
    }

    /// Checks the token that a local request has sent, if it needs one.
    pub(crate) fn check(&self, node: &Node, sent: Option<&str>) -> Result<(), AdminError> {
        let is_sent = sent.is_some_and(|sent| equal(sent.as_bytes(), self.secret.as_bytes()));
        if is_sent || !has_users_or_rules(node)? {
            return Ok(());
        }
        let reason = format!("{}{}", api::LOCAL_TOKEN_NEEDED, self.file.display());
        Err(AdminError::Unauthorized(reason))
    }
}

/// Whether the configuration or the cluster has any way to tell clients apart, or to restrict them.
fn has_users_or_rules(node: &Node) -> Result<bool, AdminError> {
    let Config {
        auth,
        access,
        listeners,
        ..
    } = &node.config;
    let has_own =
        |one: &Listener| one.password_file.is_some() || one.client_ca.is_some() || one.has_own_rules();
    if auth.knows_users() || access.has_rules() || listeners.iter().any(has_own) {
        return Ok(true);
    }
    let cluster = node.with_broker(broker::Broker::cluster)?;
    Ok(cluster.read_access(|state| state.users().count() > 0 || state.rules().text.is_some()))
}
