//! Selects what a backup has: all that the cluster stores, or what one tenant owns.

use api::{SavedStream, routes};
use mqtt_topic::TopicSpace;
use serde_json::Value;

use crate::Ctl;

pub(crate) enum Scope {
    Cluster,
    Tenant {
        space: TopicSpace,
        user_prefix: Option<String>,
    },
}

impl Scope {
    pub(crate) fn of(ctl: &Ctl<'_>, tenant: Option<&str>) -> anyhow::Result<Self> {
        let Some(name) = tenant else {
            return Ok(Self::Cluster);
        };
        let tenant = ctl.ask(routes::tenant(name))?;
        Ok(Self::Tenant {
            space: TopicSpace::new(name)?,
            user_prefix: tenant.user_prefix,
        })
    }

    /// The filters of its retained messages. The empty one stands for all topics.
    pub(super) fn filters(&self) -> Vec<String> {
        match self {
            Self::Cluster => vec![String::new()],
            Self::Tenant { space, .. } => space.filters().into(),
        }
    }

    /// Whether it has a topic or a client id.
    pub(crate) fn has(&self, name: &str) -> bool {
        let Self::Tenant { space, .. } = self else {
            return true;
        };
        space.prefixes().iter().any(|prefix| name.starts_with(prefix))
    }

    /// Like `has`, for a field of a saved item.
    pub(crate) fn has_field(&self, name: &Value) -> bool {
        self.has(name.as_str().unwrap_or_default())
    }

    /// Whether it has a saved session.
    pub(crate) fn has_session(&self, session: &Value) -> bool {
        let Self::Tenant { space, .. } = self else {
            return true;
        };
        let subscriptions = session["subscriptions"].as_array().into_iter().flatten();
        let filters = subscriptions.map(|one| one["filter"].as_str().unwrap_or_default());
        let will_topic = session["will"]
            .get("topic")
            .map(|topic| topic.as_str().unwrap_or_default());
        self.has_field(&session["client_id"]) && space.owns_session(filters, will_topic)
    }

    pub(crate) fn has_stream(&self, stream: &SavedStream) -> bool {
        match self {
            Self::Cluster => true,
            Self::Tenant { space, .. } => {
                TopicSpace::of_stream(&stream.name, &stream.filters).as_ref() == Some(space)
            }
        }
    }

    /// Whether it has a stored user or a ban. A tenant's backup lacks its suspension.
    pub(super) fn has_entry(&self, entry: &Value) -> bool {
        let Self::Tenant { user_prefix, .. } = self else {
            return true;
        };
        let has_user = |name: &Value| {
            let pair = name.as_str().zip(user_prefix.as_deref());
            pair.is_some_and(|(name, prefix)| name.starts_with(prefix))
        };
        match entry["kind"].as_str() {
            None => has_user(&entry["name"]),
            Some("user") => has_user(&entry["value"]),
            Some("client" | "token") => self.has_field(&entry["value"]),
            Some(_) => false,
        }
    }
}
