//! Names in a path as `in-hex/6869`, which no proxy rewrites. Proxies decode `%2F` and merge slashes,
//! and browsers resolve `.` and `..`, so a percent-encoded name can arrive as another one.

use crate::{escaped, routes};

/// The header of each response to a path with such a name. A node of 0.7.0 does not send it.
pub const HEX_NAME_HEADER: &str = "flotilla-hex-name";

/// The form of a name in hex. `None` if it is safe as it is.
pub(crate) fn in_hex(name: &str) -> Option<String> {
    let is_safe = escaped(name) == name && !matches!(name, "." | "..");
    (!is_safe).then(|| format!("in-hex/{}", hex::encode(name)))
}

/// Percent-encodes the name in hex in a path with its query. `None` if the path has no such name.
pub fn without_hex_name(target: &str) -> Option<String> {
    let (before, rest) = target.split_once("/in-hex/")?;
    let (digits, after) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let name = String::from_utf8(hex::decode(digits).ok()?).ok()?;
    routes::has_name_after(before).then(|| format!("{before}/{}{after}", escaped(&name)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DisconnectQuery;

    #[test]
    fn names_that_a_proxy_could_change_are_sent_in_hex_and_read_back() {
        for name in [
            "/anna",
            "a//b",
            ".",
            "..",
            "a/../b",
            "a%2Fb",
            "a?b#c",
            "a;b",
            "a\\b",
            "ä ",
            "in-hex/61",
        ] {
            let call = routes::disconnect(name, &DisconnectQuery::default()).with_parameter("a", "/");
            let sent = call.hex_target().unwrap();
            let path = format!("/api/v1/clients/in-hex/{}/disconnect", hex::encode(name));
            assert_eq!(sent, path + "?a=%2F");
            assert_eq!(without_hex_name(&sent).unwrap(), call.target);
        }
        for name in ["anna", "node-1.example", "in-hex"] {
            let call = routes::client_story(name);
            assert_eq!((call.hex_target(), without_hex_name(&call.target)), (None, None));
        }
    }

    /// A proxy may permit requests by the beginning of their path.
    #[test]
    fn only_a_name_can_be_in_hex() {
        for target in [
            "/api/v1/in-hex/7573657273",
            "/api/v1/clients/a/in-hex/726574697265",
            "/api/v1/users?filter=/in-hex/61",
            "/api/v1/users/in-hex/6",
            "/api/v1/users/in-hex/ff",
        ] {
            assert_eq!(without_hex_name(target), None, "{target}");
        }
    }
}
