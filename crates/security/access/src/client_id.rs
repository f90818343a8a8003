//! Binds client ids to user names, so that a client cannot take over another user's session.

use serde::{Deserialize, Serialize};

/// The client ids that a user may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, strum::Display, strum::VariantNames)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum ClientIds {
    /// Any client id.
    Any,
    /// Any client id that has no session of another user. The session's shard checks that.
    FirstUser,
    /// Only the user name.
    User,
    /// The user name, optionally followed by `-`, `:` or `.` and more. If the client id also begins
    /// with a longer known user name, it belongs to that user.
    UserPrefix,
}

/// Separators behind the user name in a client id.
const SEPARATORS: [char; 3] = ['-', ':', '.'];

impl ClientIds {
    /// Whether a user may have this client id. `is_known` tells whether a user name exists.
    /// Anonymous clients may only have one under [`ClientIds::Any`] and [`ClientIds::FirstUser`].
    pub fn permits(self, user: Option<&str>, client_id: &str, is_known: impl Fn(&str) -> bool) -> bool {
        match (self, user) {
            (Self::Any | Self::FirstUser, _) => true,
            (_, None) => false,
            (Self::User, Some(user)) => user == client_id,
            (Self::UserPrefix, Some(user)) => {
                let mut names = names_in(client_id);
                !user.is_empty()
                    && names.any(|name| name == user)
                    // The id `dev-7` belongs to user `dev-7`, although other ids with `dev-` belong
                    // to user `dev`.
                    && !names.any(is_known)
            }
        }
    }
}

/// The user names that a client id could belong to, shortest first.
fn names_in(client_id: &str) -> impl Iterator<Item = &str> {
    let ends = client_id.match_indices(SEPARATORS).map(|(at, _)| at);
    ends.chain([client_id.len()]).map(|end| &client_id[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_id_belongs_to_the_user_whose_name_it_begins_with() {
        for (rule, user, client_id, expected) in [
            (ClientIds::Any, None, "x", true),
            (ClientIds::FirstUser, None, "x", true),
            (ClientIds::User, Some("anna"), "anna", true),
            (ClientIds::User, Some("anna"), "anna-1", false),
            (ClientIds::User, None, "anna", false),
            (ClientIds::UserPrefix, Some("anna"), "anna", true),
            (ClientIds::UserPrefix, Some("anna"), "anna-1", true),
            (ClientIds::UserPrefix, Some("anna"), "annabel", false),
            (ClientIds::UserPrefix, Some("anna"), "bob-1", false),
            (ClientIds::UserPrefix, Some("a.b"), "a.b:1", true),
            (ClientIds::UserPrefix, Some(""), "-1", false),
            (ClientIds::UserPrefix, Some(""), "", false),
            (ClientIds::UserPrefix, None, "", false),
        ] {
            assert_eq!(
                rule.permits(user, client_id, |_| false),
                expected,
                "{rule:?} {user:?} {client_id}"
            );
        }
    }

    #[test]
    fn a_client_id_belongs_to_the_longest_known_user_name() {
        let users = ["dev", "dev-7", "dev-7:x", "device"];
        for (user, client_id, expected) in [
            ("dev", "dev", true),
            ("dev", "dev-1", true),
            ("dev", "dev-70", true),
            ("dev", "dev-7", false),
            ("dev", "dev-7.a", false),
            ("dev-7", "dev-7", true),
            ("dev-7", "dev-7.a", true),
            ("dev-7", "dev-7:x", false),
            ("dev-7", "dev-7:x-y", false),
            ("dev-7:x", "dev-7:x-y", true),
            ("dev", "device", false),
        ] {
            let permits = ClientIds::UserPrefix.permits(Some(user), client_id, |name| users.contains(&name));
            assert_eq!(permits, expected, "{user} {client_id}");
        }
    }
}
