//! Converts the consequences of a denied packet or will for its client.

use config::{DeniedWill, DenyAction};

use super::installation::Installation;
use super::listeners::Listener;
use crate::findings::Findings;
use crate::output::Output;

/// Sets `auth.denied_will` and `auth.deny_action` for the listeners that check rules.
pub(super) fn convert(
    node: &Installation,
    listeners: &[Listener<'_>],
    output: &mut Output,
    findings: &mut Findings,
) {
    output
        .section("auth")
        .set("denied_will", DeniedWill::Drop.as_str());
    let general = node.settings.get("authorization.deny_action");
    let actions = listeners
        .iter()
        .filter_map(|listener| listener.mqtt("acl_deny_action").or(general));
    let mut disconnecting = Vec::new();
    for action in actions {
        match action.value.as_str() {
            "ignore" => {}
            "disconnect" => disconnecting.push(action),
            _ => findings.error(&action.place, &action.key, "write `ignore` or `disconnect`"),
        }
    }
    let Some(first) = disconnecting.first() else {
        return;
    };
    output
        .section("auth")
        .set("deny_action", DenyAction::Disconnect.as_str());
    if disconnecting.len() < listeners.len() {
        let text = "a denial now disconnects the clients of all zones: see `auth.deny_action`";
        findings.warning(&first.place, &first.key, text);
    }
}
