//! Limit of open files. Each connection needs a file descriptor, so the soft limit is raised to the
//! hard limit.

use broker::config::Limits;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

use crate::config::Loaded;

/// The limit to ask for if there is no hard one, as on macOS. Every version of it allows this many.
const WITHOUT_HARD_LIMIT: u64 = 10_240;

/// Raises the limit, and warns if it is still too low for `limits.connections_max`.
pub(crate) fn raise(loaded: &Loaded, is_interactive: bool) {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.or(Some(WITHOUT_HARD_LIMIT));
    if limit.current.is_some() && limit.current < wanted {
        let raised = Rlimit {
            current: wanted,
            maximum: limit.maximum,
        };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            warn!(%error, "cannot raise the limit of open files");
        }
    }
    // `None`: unlimited.
    let Some(open_files_max) = getrlimit(Resource::Nofile).current else {
        return;
    };
    let expected = if loaded.is_set("limits", "connections_max") {
        loaded.config.limits.connections_max
    } else if is_interactive {
        // A first try in a terminal does not need room for the default number of connections.
        0
    } else {
        // Much memory alone does not mean that more clients are expected.
        Limits::default().connections_max
    };
    let needed = u64::from(expected) + broker::RESERVED_DESCRIPTORS;
    if open_files_max < needed {
        warn!(
            open_files_max,
            connections_max = loaded.config.limits.connections_max,
            "the limit of open files is too low for limits.connections_max: raise it (LimitNOFILE, ulimit -n)"
        );
    }
}
