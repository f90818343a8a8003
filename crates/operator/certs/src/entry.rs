//! The kinds of certificates in a directory, and their names.

use std::fmt;

use pem_file::CertificateFields;

use terminal::plain;

pub(super) const NODES: &str = "nodes";
pub(super) const CLIENTS: &str = "clients";

/// A certificate with its key. Authorities sort before the certificates that they sign.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entry {
    /// The authority of the server and the clients.
    Ca,
    /// The authority of the nodes.
    NodesCa,
    /// The certificate of the listeners for clients.
    Server,
    /// A node, by its name.
    Node(String),
    /// A client, by its name.
    Client(String),
}

impl Entry {
    /// The authority that signs this certificate. Authorities sign themselves.
    pub(super) fn issuer(&self) -> Self {
        match self {
            Self::Ca | Self::Server | Self::Client(_) => Self::Ca,
            Self::NodesCa | Self::Node(_) => Self::NodesCa,
        }
    }

    pub(super) fn is_authority(&self) -> bool {
        matches!(self, Self::Ca | Self::NodesCa)
    }

    /// The name without its folder.
    pub(super) fn short_name(&self) -> &str {
        match self {
            Self::Ca => "ca",
            Self::NodesCa => "nodes-ca",
            Self::Server => "server",
            Self::Node(name) | Self::Client(name) => name,
        }
    }

    /// A description for the terminal.
    pub(super) fn purpose(&self, fields: &CertificateFields) -> String {
        plain(&match self {
            Self::Ca => "authority of server and clients".to_owned(),
            Self::NodesCa => "authority of nodes".to_owned(),
            Self::Server => format!("server at {}", fields.hosts.join(" ")),
            Self::Node(_) => format!("node at {}", fields.hosts.join(" ")),
            Self::Client(_) => format!("user {}", fields.subject),
        })
    }
}

/// The path within the directory, without an extension.
impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(name) => write!(f, "{NODES}/{name}"),
            Self::Client(name) => write!(f, "{CLIENTS}/{name}"),
            _ => f.write_str(self.short_name()),
        }
    }
}
