//! Limit of open files. Each connection needs a file descriptor, so the soft limit is raised to the
//! hard limit.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::{debug, warn};

use crate::config::Loaded;

/// The limit to ask for if there is no hard one, as on macOS. Every version of it allows this many.
const WITHOUT_HARD_LIMIT: u64 = 10_240;

/// Raises the limit, and warns if it is still too low for a `limits.connections_max` that was set.
pub(crate) fn raise(loaded: &Loaded) {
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
    let connections_max = loaded.config.limits.connections_max;
    let connections = open_files_max.saturating_sub(broker::RESERVED_DESCRIPTORS);
    if connections >= connections_max.into() {
        return;
    }
    if connections == 0 || loaded.is_set("limits", "connections_max") {
        warn!(
            open_files_max,
            connections_max,
            "the limit of open files is too low for limits.connections_max: raise it (LimitNOFILE, ulimit -n)"
        );
    } else {
        debug!(
            open_files_max,
            connections, "the limit of open files bounds the connections"
        );
    }
}
