//! Reads users, groups and access rules from the cluster's replicated state, and converts them to
//! the types that are also used for password and rule files.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use access::Principal;
use access::password::{NEIGHBOURS, PasswordFile};
use access::rules::Rules;
use cluster::Cluster;
use cluster::access::AccessState;
use parking_lot::Mutex;
use tracing::error;

/// Maximum number of users that are searched for decoy hashes.
const SEARCHED_MAX: usize = 64;

/// This node's view of the stored users and rules. Empty until the cluster is attached.
#[derive(Default)]
pub(super) struct Stored {
    cluster: OnceLock<Cluster>,
    /// The parsed rules and their revision.
    rules: Mutex<(u64, Option<Arc<Rules>>)>,
}

impl Stored {
    pub(super) fn attach(&self, cluster: &Cluster) {
        self.cluster.get_or_init(|| cluster.clone());
    }

    fn read<T: Default>(&self, look: impl FnOnce(&AccessState) -> T) -> T {
        self.cluster
            .get()
            .map(|cluster| cluster.read_access(look))
            .unwrap_or_default()
    }

    pub(super) fn has_passwords(&self) -> bool {
        self.read(AccessState::has_passwords)
    }

    pub(super) fn has_rules(&self) -> bool {
        self.read(|state| state.rules().text.is_some())
    }

    pub(super) fn has_user(&self, name: &str) -> bool {
        self.read(|state| state.users().get(name).is_some())
    }

    /// The hashes of a user that has a password.
    pub(super) fn hashes(&self, name: &str) -> Option<String> {
        self.read(|state| Some(state.users().get(name)?.hashes()?.to_owned()))
    }

    /// A password file with this user, if it has a password, and the users that follow its name.
    /// Those provide the decoys that make an unknown user look like a known one.
    pub(super) fn excerpt(&self, name: &str, secret: [u8; 32]) -> PasswordFile {
        let users: Vec<(String, String)> = self.read(|state| {
            let users = state.users();
            let own = users.get(name).map(|user| (name, user));
            let following = users.after(name).chain(users.after("")).take(SEARCHED_MAX);
            let all = own.into_iter().chain(following);
            let hashes = all.filter_map(|(name, user)| Some((name.to_owned(), user.hashes()?.to_owned())));
            hashes.take(NEIGHBOURS).collect()
        });
        PasswordFile::of_users(users.iter().map(|(name, hashes)| (&**name, &**hashes)), secret)
    }

    /// The principal with the stored groups and claims of its user added.
    pub(super) fn complete<'a>(&self, principal: &'a Principal) -> Cow<'a, Principal> {
        let mut completed = Cow::Borrowed(principal);
        self.read(|state| {
            if let Some(name) = &principal.user
                && let Some(user) = state.users().get(name)
            {
                let principal = completed.to_mut();
                principal.groups.extend(user.groups().map(str::to_owned));
                principal.stored_claims = state.claims().of(name).into();
            }
        });
        completed
    }

    /// The current rules. They are parsed once for each revision.
    pub(super) fn rules(&self) -> Option<Arc<Rules>> {
        let mut parsed = self.rules.lock();
        let newer = self.read(|state| {
            Some(state.rules())
                .filter(|rules| rules.revision != parsed.0)
                .cloned()
        });
        if let Some(rules) = newer {
            *parsed = (rules.revision, rules.text.as_deref().map(parse).map(Arc::new));
        }
        parsed.1.clone()
    }
}

/// Parses stored rules. Only a newer version can have stored invalid ones; they deny everything.
fn parse(text: &str) -> Rules {
    Rules::parse(text).unwrap_or_else(|errors| {
        error!(error = %errors[0], "the cluster's rules cannot be read, so access is denied: upgrade this node");
        Rules::parse("deny all #").unwrap_or_default()
    })
}
