//! The files that a broker is started with. All brokers get the same users, rules and certificate,
//! no limit that would drop a message, and no log.

use std::fs;
use std::path::Path;

use anyhow::Result;
use harness::Certificate;

/// The arguments of `flotilla bench` for a secured broker.
pub(super) const LOGIN: &str = "--insecure-tls --username fleet --password fleet";
/// That user, as `mosquitto_passwd` writes it.
const USERS: &str = "fleet:$7$101$XTJQJHzgVcmPNmp6$6RL3yT2ylISenvoe+dVhdbiQGmtTpkX9fm9QJ0QvEf4MLgz98chg8ePus76VKT37Yw043epTOxJMWlqDflppMw==\n";
/// Rules in Mosquitto's format. Only the last one matches the load.
const RULES: &str = "pattern read devices/%c/command/#\npattern write devices/%c/report/#\n\
                     user back-end\ntopic readwrite devices/#\n\
                     user fleet\ntopic read firmware/#\ntopic readwrite bench/#\n";

/// Writes the files for a broker on a loopback port. A secured one has TLS, users and rules.
/// Returns the placeholders of a peer's command, with their values.
pub(crate) fn write(directory: &Path, port: u16, is_secured: bool) -> Result<Vec<(String, String)>> {
    if is_secured {
        Certificate::create(directory)?;
        fs::write(directory.join("users"), USERS)?;
        fs::write(directory.join("rules"), RULES)?;
    }
    let shown = directory.display().to_string();
    let mut values = vec![("{port}".to_owned(), port.to_string())];
    for (name, text) in [
        ("flotilla.toml", flotilla(&shown, port, is_secured)),
        ("mosquitto.conf", mosquitto(&shown, port, is_secured)),
        ("flashmq.conf", flashmq(&shown, port, is_secured)),
    ] {
        fs::write(directory.join(name), text)?;
        values.push((format!("{{{name}}}"), format!("{shown}/{name}")));
    }
    values.push(("{directory}".to_owned(), shown));
    Ok(values)
}

fn flotilla(directory: &str, port: u16, is_secured: bool) -> String {
    let security = if is_secured {
        format!(
            "protocol = 'tls'\ncert = '{directory}/cert.pem'\nkey = '{directory}/key.pem'\n\
             [auth]\npassword_file = '{directory}/users'\n[access]\nmosquitto_acl = '{directory}/rules'\n"
        )
    } else {
        "allow_anonymous = true\n".to_owned()
    };
    format!(
        "[node]\ndata_dir = '{directory}/data'\n[admin]\nbind = '127.0.0.1:0'\n[log]\nlevel = 'warn'\n\
         [[listeners]]\nname = 'mqtt'\nbind = '127.0.0.1:{port}'\n{security}"
    )
}

fn mosquitto(directory: &str, port: u16, is_secured: bool) -> String {
    let security = if is_secured {
        format!(
            "certfile {directory}/cert.pem\nkeyfile {directory}/key.pem\n\
             password_file {directory}/users\nacl_file {directory}/rules\n"
        )
    } else {
        "allow_anonymous true\n".to_owned()
    };
    format!(
        "listener {port} 127.0.0.1\n{security}persistence false\nlog_type none\nset_tcp_nodelay true\n\
         max_inflight_messages 65535\nmax_queued_messages 1000000\nmax_queued_bytes 0\n"
    )
}

fn flashmq(directory: &str, port: u16, is_secured: bool) -> String {
    let (access, tls) = if is_secured {
        (
            format!("mosquitto_password_file {directory}/users\nmosquitto_acl_file {directory}/rules\n"),
            format!("fullchain {directory}/cert.pem\nprivkey {directory}/key.pem\n"),
        )
    } else {
        ("allow_anonymous true\n".to_owned(), String::new())
    };
    format!(
        "{access}log_level error\nclient_max_write_buffer_size 67108864\n\
         max_qos_msg_pending_per_client 65535\nmax_qos_bytes_pending_per_client 1073741824\n\
         retained_messages_delivery_limit 1000000\n\
         listen {{\nprotocol mqtt\ninet_protocol ip4\ninet4_bind_address 127.0.0.1\nport {port}\ntcp_nodelay true\n{tls}}}\n"
    )
}
