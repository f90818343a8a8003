//! The security profile of EMQX 6.2 and later. `hardened` narrows several defaults, and is
//! announced as the default of EMQX 7.

use super::installation::Installation;
use crate::findings::Findings;

/// The name of the profile. `None`: neither a variable nor the version tells it.
pub(super) fn name(node: &Installation) -> Option<&str> {
    let stated = node.settings.value("security_profile");
    let by_default = node
        .version
        .map(|version| if version.0 < 7 { "legacy" } else { "hardened" });
    stated.filter(|name| !name.is_empty()).or(by_default)
}

/// Whether the defaults of `hardened` apply.
pub(super) fn is_hardened(node: &Installation, findings: &mut Findings) -> bool {
    if let Some(name) = name(node) {
        // EMQX does not start with a third name.
        return name != "legacy";
    }
    // The versions with profiles mention them in these files.
    let has_profiles = ["etc/acl.conf", "etc/emqx.env"].iter().any(|file| {
        let text = text_file::read(&node.folders.resolve(file)).unwrap_or_default();
        text.to_ascii_lowercase().contains("security_profile")
    });
    if has_profiles {
        let text = "the default depends on the version, so `hardened` is assumed: pass `--from-version`";
        findings.warning(&node.main, "EMQX_SECURITY_PROFILE", text);
    }
    has_profiles
}
