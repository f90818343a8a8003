//! Reads the configuration of EMQX 4, which has one `key = value` on each line. Its keys get the
//! paths of EMQX 5, so that one conversion serves both.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};

use super::super::findings::{Findings, SourceLine};
use super::erlang::{self, Term};
use super::installation::{INCLUDES_MAX, Installation};
use super::object::Object;
use super::settings::Setting;
use super::variables::Overrides;

/// The setting for the plugin that authenticates with the database of EMQX.
pub(super) const DATABASE_PLUGIN: &str = "loaded.emqx_auth_mnesia";
/// The setting for the module that checks `acl.conf`.
pub(super) const ACL_MODULE: &str = "loaded.emqx_mod_acl_internal";

const TLS_KEYS: &str = "certfile keyfile cacertfile verify fail_if_no_peer_cert depth ciphers dhfile \
    handshake_timeout honor_cipher_order reuse_sessions secure_renegotiate enable_crl_check partial_chain \
    verify_peer_ext_key_usage gc_after_handshake hibernate_after log_level";
const TCP_KEYS: &str = "active_n backlog buffer high_watermark nodelay recbuf sndbuf reuseaddr send_timeout \
    send_timeout_close tune_buffer";
const WEBSOCKET_KEYS: &str = "mqtt_path mqtt_piggyback compress idle_timeout max_frame_size \
    fail_if_no_subprotocol supported_subprotocols verify_protocol_header check_origin_enable check_origins \
    allow_origin_absence proxy_address_header proxy_port_header deflate_opts";

/// Whether a text is an `emqx.conf` of version 4.
pub(super) fn is_its_format(text: &str) -> bool {
    let lines = || text.lines().map(without_comment);
    let has = |keys: &[&str]| lines().any(|line| keys.iter().any(|key| line.starts_with(key)));
    has(&[
        "listener.",
        "zone.",
        "allow_anonymous",
        "acl_",
        "auth.",
        "plugins.loaded_file",
    ]) && !has(&["listeners", "zones", "authentication", "authorization"])
        && !lines().any(|line| line.ends_with('{'))
}

/// Reads the file, the lists of plugins and modules, and the files of the plugins for logins.
/// A loaded plugin or module becomes the setting `loaded.NAME`. The overrides apply after each
/// step, since they also decide which files the next step reads.
pub(super) fn read(
    node: &mut Installation,
    conf: &Path,
    overrides: &Overrides,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    read_file(node, conf, 0)?;
    overrides.apply(&mut node.settings);
    match list_file(node, "plugins") {
        Some(path) => {
            node.is_complete = true;
            read_list(node, &path, findings)?;
        }
        None => {
            let text = "`data/loaded_plugins` was not found, so plugins that restrict clients are not \
                        known: put it next to this file";
            findings.warning(&node.main, "plugins.loaded_file", text);
        }
    }
    if let Some(path) = list_file(node, "modules") {
        // The module is loaded by default only if there is no list.
        let unlisted = Setting::new("emqx_mod_acl_internal", "false", SourceLine::new(&path, 0));
        node.settings.set(ACL_MODULE, unlisted);
        read_list(node, &path, findings)?;
    }
    overrides.apply(&mut node.settings);
    let folder = node
        .settings
        .value("plugins.etc_dir")
        .unwrap_or("etc/plugins")
        .to_owned();
    for name in ["emqx_auth_mnesia", "emqx_auth_http", "emqx_auth_jwt"] {
        let path = node.folders.resolve(&format!("{folder}/{name}.conf"));
        if Object::new(node, "loaded").is_on(name) && path.exists() {
            read_file(node, &path, 0)?;
            findings.note(&SourceLine::new(&path, 0), "", "read as well");
        }
    }
    overrides.apply(&mut node.settings);
    node.settings.dismiss("plugins.etc_dir");
    node.settings.dismiss("plugins.loaded_file");
    Ok(())
}

/// The settings of the plugin `emqx_auth_NAME`, if it is loaded.
pub(super) fn auth_plugin<'a>(
    node: &'a Installation,
    name: &str,
    findings: &mut Findings,
) -> Option<Object<'a>> {
    let switch = node.settings.get(&format!("loaded.emqx_auth_{name}"))?;
    switch
        .flag(findings)
        .then(|| Object::new(node, &format!("auth.{name}")))
}

fn list_file(node: &Installation, kind: &str) -> Option<PathBuf> {
    let named = node.settings.value(&format!("{kind}.loaded_file"));
    let named = named
        .map(|name| node.folders.resolve(name))
        .filter(|path| path.exists());
    named.or_else(|| node.data_file(&format!("loaded_{kind}")))
}

fn read_list(node: &mut Installation, path: &Path, findings: &mut Findings) -> anyhow::Result<()> {
    let terms = erlang::read(&text_file::read(path)?);
    for (line, term) in terms.map_err(|(line, problem)| anyhow!("{}:{line}: {problem}", path.display()))? {
        let place = SourceLine::new(path, line);
        let parts = match &term {
            Term::Tuple(parts) => &parts[..],
            name => std::slice::from_ref(name),
        };
        let (name, value) = match parts {
            [Term::Atom(name)] => (name, "true"),
            [Term::Atom(name), Term::Atom(value)] => (name, value.as_str()),
            _ => return Err(anyhow!("{place}: write `{{NAME, true}}.`")),
        };
        node.settings
            .set(&format!("loaded.{name}"), Setting::new(name, value, place));
    }
    findings.note(&SourceLine::new(path, 0), "", "read as well");
    Ok(())
}

fn read_file(node: &mut Installation, file: &Path, depth: usize) -> anyhow::Result<()> {
    for (number, line) in text_file::lines(&text_file::read(file)?) {
        let line = without_comment(line);
        let place = SourceLine::new(file, number);
        if let Some(name) = line.strip_prefix("include ") {
            ensure!(
                depth < INCLUDES_MAX,
                "{place}: `include`: the files include each other"
            );
            let included = node.folders.resolve(name.trim());
            read_file(node, &included, depth + 1).with_context(|| format!("{place}: `include`"))?;
        } else if !line.is_empty() {
            let (key, value) = line
                .split_once('=')
                .with_context(|| format!("{place}: write `key = value`"))?;
            let key = key.trim();
            node.settings
                .set(&path_of(key), Setting::new(key, value.trim(), place));
        }
    }
    Ok(())
}

fn without_comment(line: &str) -> &str {
    line.split('#').next().unwrap_or_default().trim()
}

/// The path of a key in EMQX 5. Keys that exist only in version 4 keep their names.
pub(super) fn path_of(key: &str) -> String {
    let parts: Vec<&str> = key.split('.').collect();
    match &parts[..] {
        ["listener", kind, name, rest @ ..] => format!("listeners.{kind}.{name}.{}", in_listener(rest)),
        ["zone", name, rest @ ..] => format!("zones.{name}.mqtt.{}", rest.join(".")),
        // Zones can override these, like the keys below `mqtt`.
        ["allow_anonymous" | "acl_nomatch" | "acl_deny_action"] => format!("mqtt.{key}"),
        // The short name of its variable.
        ["max_packet_size"] => "mqtt.max_packet_size".to_owned(),
        ["broker", "sys_interval"] => "sys_topics.sys_msg_interval".to_owned(),
        // `module.rewrite = on` has settings below it.
        ["module", name] => format!("loaded.emqx_mod_{name}"),
        ["auth", "http", "auth_req" | "super_req" | "acl_req"] => format!("{key}.url"),
        ["auth", "jwt", "verify_claims"] => "auth.jwt.verifies_claims".to_owned(),
        ["auth", "jwt", "pubkey"] => "auth.jwt.public_key".to_owned(),
        ["auth", "jwt", "jwks"] => "auth.jwt.endpoint".to_owned(),
        ["auth", "jwt", "jwks", name] => format!("auth.jwt.{name}"),
        _ => key.to_owned(),
    }
}

fn in_listener(parts: &[&str]) -> String {
    let key = parts.join(".");
    let is_in = |keys: &str| keys.split_whitespace().any(|known| known == parts[0]);
    match parts {
        [] => "bind".to_owned(),
        ["access", number] => format!("access_rules.{number}"),
        ["tls_versions"] => "ssl_options.versions".to_owned(),
        ["key_password"] => "ssl_options.password".to_owned(),
        ["peer_cert_as_username" | "peer_cert_as_clientid"] => format!("mqtt.{key}"),
        _ if is_in(TLS_KEYS) => format!("ssl_options.{key}"),
        _ if is_in(TCP_KEYS) => format!("tcp_options.{key}"),
        _ if is_in(WEBSOCKET_KEYS) => format!("websocket.{key}"),
        _ => key,
    }
}
