//! Combines the two sources of users and rules: the node's files, and those stored in the cluster.
//! If both have a password for a user, the stored one counts.

use std::borrow::Cow;
use std::hash::BuildHasher;
use std::sync::Arc;

use access::Principal;
use access::password::PasswordFile;
use access::rules::Rules;
use config::{AuthMethod, Config, Listener};

use super::Gate;

/// The stored parts that apply to a gate. A listener with a file of its own uses only that file.
pub(super) struct StoredScope {
    users: bool,
    passwords: bool,
    pub(super) rules: bool,
    /// Listeners with `allow_anonymous = true`.
    open_listeners: Vec<String>,
}

impl StoredScope {
    /// The scope for a listener with its own settings, or for all others.
    pub(super) fn new(config: &Config, listener: Option<&Listener>) -> Self {
        let shares_users = listener.is_none_or(|listener| listener.password_file.is_none());
        let open = config
            .listeners
            .iter()
            .filter(|listener| listener.allow_anonymous == Some(true));
        Self {
            users: shares_users,
            passwords: shares_users && config.auth.order.contains(&AuthMethod::Password),
            rules: !listener.is_some_and(Listener::has_own_rules),
            open_listeners: open.map(|listener| listener.name.clone()).collect(),
        }
    }
}

/// The hashes that a user's password is checked against.
pub(super) struct Passwords {
    pub(super) file: Arc<PasswordFile>,
    pub(super) is_stored: bool,
}

impl Gate {
    pub(super) fn has_stored_passwords(&self) -> bool {
        self.scope.passwords && self.stored.has_passwords()
    }

    pub(super) fn has_passwords(&self) -> bool {
        self.auth.password_file.is_some() || self.has_stored_passwords()
    }

    /// Whether user names in CONNECT are checked.
    pub(super) fn knows_users(&self) -> bool {
        self.auth.knows_users() || self.has_stored_passwords()
    }

    /// Whether stored users have closed a listener to anonymous clients, as a password file does.
    pub(super) fn is_closed_by_stored_users(&self, listener: &str) -> bool {
        self.has_stored_passwords() && !self.scope.open_listeners.iter().any(|open| open == listener)
    }

    /// Returns the source that knows a user. An unknown user is checked against a decoy hash. Such
    /// names are spread over both sources, so that the time of the check does not reveal them.
    pub(super) fn passwords(&self, user: &str) -> Passwords {
        let of_file = |file| Passwords {
            file,
            is_stored: false,
        };
        let file = match self.policy.load().passwords.clone() {
            Some(file) if !self.has_stored_passwords() => return of_file(file),
            file => file,
        };
        let stored = self.stored.excerpt(user, self.secret);
        let is_decoy_in_file = self.hasher.hash_one(user).is_multiple_of(2);
        match file {
            Some(file) if !stored.knows(user) && (file.knows(user) || is_decoy_in_file) => of_file(file),
            _ => Passwords {
                file: Arc::new(stored),
                is_stored: true,
            },
        }
    }

    /// Whether a user exists, with or without a password.
    pub(super) fn is_user(&self, name: &str) -> bool {
        let is_in_file = self
            .policy
            .load()
            .passwords
            .as_ref()
            .is_some_and(|file| file.knows(name));
        is_in_file || (self.scope.users && self.stored.has_user(name))
    }

    pub(super) fn stored_hashes(&self, user: &str) -> Option<String> {
        if self.scope.passwords {
            self.stored.hashes(user)
        } else {
            None
        }
    }

    /// Returns a number that changes with a user's password, or `None` if the user has no password.
    pub(super) fn password_revision(&self, user: &str) -> Option<u64> {
        match self.stored_hashes(user) {
            Some(hashes) => PasswordFile::of_users([(user, &*hashes)], self.secret).revision(user),
            None => self.policy.load().passwords.as_ref()?.revision(user),
        }
    }

    pub(super) fn has_stored_rules(&self) -> bool {
        self.scope.rules && self.stored.has_rules()
    }

    pub(super) fn stored_rules(&self) -> Option<Arc<Rules>> {
        if self.scope.rules {
            self.stored.rules()
        } else {
            None
        }
    }

    pub(super) fn with_stored_attributes<'a>(&self, principal: &'a Principal) -> Cow<'a, Principal> {
        if self.scope.users {
            self.stored.complete(principal)
        } else {
            Cow::Borrowed(principal)
        }
    }
}
