//! The text of the first screen: addresses, commands for a first client, and missing protection.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use broker::config::{Admin, Config, Listener, Protocol, ProxyProtocol};
use pem_file::{PemFile, quoted};

use super::security::{self, ClusterAccess, Login};
use crate::version::{IS_DEBUG_BUILD, NOT_OPTIMIZED, VERSION};
use certs::{Directory, Entry};
use terminal::plain;

const MQTT_PORT: u16 = 1883;

/// The facts about a started node.
#[derive(Default)]
pub(super) struct Screen {
    /// The configuration, with the addresses that were bound.
    pub(super) config: Config,
    pub(super) file: Option<PathBuf>,
    /// The directory of `--certs`.
    pub(super) certs: Option<PathBuf>,
    pub(super) is_data_new: bool,
    pub(super) has_admin_moved: bool,
    pub(super) has_tokens: bool,
    /// The end of the dashboard's link, with the local token.
    pub(super) link_fragment: String,
}

impl Screen {
    /// The first part, which needs no cluster. `state` completes "the node is …".
    pub(super) fn addresses(&self, state: &str) -> String {
        let config = &self.config;
        let default_admin = Admin::default().bind;
        let urls: Vec<_> = config
            .listeners
            .iter()
            .map(|listener| url(listener, &listener.bind.to_string()))
            .collect();
        let link = self.dashboard() + &self.link_fragment;
        let mut rows = vec![("MQTT", urls.join("  ")), ("Dashboard", link)];
        if self.has_admin_moved {
            let port = default_admin.port();
            let admin = self.admin();
            rows.push((
                "",
                format!("Port {port} is in use. For ctl: export FLOTILLA_ADMIN={admin}"),
            ));
        }
        let file = self.file.as_ref().map(|file| file.display().to_string());
        rows.push(("Configuration", file.unwrap_or("no file".to_owned())));
        let data = std::path::absolute(&config.node.data_dir).unwrap_or(config.node.data_dir.clone());
        let age = if self.is_data_new { " (new)" } else { "" };
        rows.push(("Data", format!("{}{age}", data.display())));
        if IS_DEBUG_BUILD {
            rows.push(("Build", NOT_OPTIMIZED.to_owned()));
        }
        let name = plain(&config.node.shown_name());
        format!("Flotilla {VERSION}: node {name} is {state}\n{}", columns(&rows))
    }

    /// The second part. Blocks while it looks at certificates.
    pub(super) fn next_steps(&self, access: ClusterAccess) -> String {
        let mut text = self.first_client(access).unwrap_or_default();
        let gaps = access.gaps(&self.config, &self.ctl(), self.has_tokens);
        if !gaps.is_empty() {
            text += if security::serves_only_this_machine(&self.config) {
                "\nNot secured yet (only this machine can connect):\n"
            } else {
                "\nNot secured yet (other machines can connect):\n"
            };
            let rows: Vec<_> = gaps
                .iter()
                .map(|gap| (gap.problem.as_str(), gap.remedy.clone()))
                .collect();
            text += &columns(&rows);
        }
        text
    }

    pub(super) fn dashboard(&self) -> String {
        format!("{}://{}/", self.config.admin.scheme(), self.admin())
    }

    fn admin(&self) -> String {
        let bound = self.config.admin.bind;
        match bound.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => format!("127.0.0.1:{}", bound.port()),
            IpAddr::V6(ip) if ip.is_unspecified() => format!("[::1]:{}", bound.port()),
            _ => bound.to_string(),
        }
    }

    /// The `ctl` command that reaches this node.
    fn ctl(&self) -> String {
        let mut command = "flotilla ctl".to_owned();
        if self.admin() != Admin::default().bind.to_string() {
            command += &format!(" --admin {}", quoted(self.admin().as_ref()));
        }
        if self.config.admin.cert.is_some() {
            command += " --ca-file CA_FILE";
        }
        if self.has_tokens {
            let file = self.config.admin.write_token_file.as_deref();
            command += &format!(" --token-file {}", file.map_or("FILE".to_owned(), quoted));
        }
        command
    }

    /// Commands for the listener that is easiest to use. `None` if all require a proxy.
    fn first_client(&self, access: ClusterAccess) -> Option<String> {
        let direct = self
            .config
            .listeners
            .iter()
            .filter(|listener| listener.proxy_protocol != ProxyProtocol::Required);
        let logins = direct.map(|listener| (access.login(&self.config, listener), listener));
        let (login, listener) = logins.min_by_key(|(login, listener)| {
            (
                *login,
                listener.protocol.is_websocket(),
                listener.protocol.is_encrypted(),
            )
        })?;
        let certs = self.certs.as_deref().map(Directory::new);
        let certs = certs.filter(|certs| listener.cert == Some(certs.certificate(&Entry::Server)));
        let mut options = address_options(listener);
        if listener.protocol.is_encrypted() {
            let ca = certs.as_ref().map(|certs| quoted(&certs.certificate(&Entry::Ca)));
            options += &format!(" --cafile {}", ca.as_deref().unwrap_or("CA_FILE"));
        }
        let mut text = "\nConnect a client:\n".to_owned();
        let add_user = format!("  {} users add NAME\n", self.ctl());
        let password = " -u NAME -P PASSWORD";
        match login {
            Login::Anonymous => {}
            Login::Password => options += password,
            Login::Certificate => match certs.as_ref().and_then(certificate_options) {
                Some(files) => options += &files,
                None if listener.demands_certificates() => options += " --cert FILE --key FILE",
                None => {
                    text += &add_user;
                    options += password;
                }
            },
            Login::Impossible => {
                text = format!("\nEvery client is refused until there is a user:\n{add_user}");
                options += password;
            }
        }
        // Rules would probably deny the example's topic.
        let topic = if access.lacks_rules(&self.config, listener) {
            "hello"
        } else {
            "TOPIC"
        };
        Some(format!(
            "{text}  flotilla sub{options} -t {topic}\n  flotilla pub{options} -t {topic} -m hi\n"
        ))
    }
}

/// The options for the first client whose certificate and key are in the directory.
fn certificate_options(certs: &Directory) -> Option<String> {
    let mut entries = certs.entries().ok()?.into_iter();
    let client = entries.find(|entry| matches!(entry, Entry::Client(_)) && certs.key(entry).exists())?;
    Some(format!(
        " --cert {} --key {}",
        quoted(&certs.certificate(&client)),
        quoted(&certs.key(&client))
    ))
}

/// The options of `pub` and `sub` that reach a listener, without those that have their default.
fn address_options(listener: &Listener) -> String {
    let (host, port) = (client_host(listener), listener.bind.port());
    if listener.protocol.is_websocket() {
        let address = match host.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, port).to_string(),
            Err(_) => format!("{host}:{port}"),
        };
        return format!(" -h {}", quoted(url(listener, &address).as_ref()));
    }
    let mut options = String::new();
    if host != "localhost" {
        options += &format!(" -h {}", quoted(plain(&host).as_ref()));
    }
    if port != MQTT_PORT || listener.protocol.is_encrypted() {
        options += &format!(" -p {port}");
    }
    options
}

/// The host for a client on this machine. With TLS, the certificate has to name it.
fn client_host(listener: &Listener) -> String {
    let host = match listener.bind.ip() {
        ip if ip.is_unspecified() || ip == IpAddr::from([127, 0, 0, 1]) => "localhost".to_owned(),
        ip => ip.to_string(),
    };
    let chain = listener
        .cert
        .as_ref()
        .and_then(|file| PemFile::read(file).ok()?.certificate_fields().ok());
    let named = chain.map(|mut chain| chain.remove(0).hosts).unwrap_or_default();
    if named.contains(&host) {
        host
    } else {
        named
            .into_iter()
            .find(|name| !name.starts_with('*'))
            .unwrap_or(host)
    }
}

fn url(listener: &Listener, address: &str) -> String {
    let path = listener.path.as_deref().unwrap_or_default();
    match listener.protocol {
        Protocol::Tcp => format!("mqtt://{address}"),
        Protocol::Tls => format!("mqtts://{address}"),
        Protocol::Ws => format!("ws://{address}{path}"),
        Protocol::Wss => format!("wss://{address}{path}"),
    }
}

fn columns(rows: &[(&str, String)]) -> String {
    let width = rows
        .iter()
        .map(|(name, _)| name.chars().count())
        .max()
        .unwrap_or(0);
    rows.iter()
        .map(|(name, value)| plain(&format!("  {name:width$}  {value}")) + "\n")
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(configuration: &str, has_users: bool, has_rules: bool) -> String {
        let mut config: Config = toml::from_str(configuration).unwrap();
        config.complete();
        let has_tokens = config.admin.write_token_file.is_some();
        Screen {
            config,
            has_tokens,
            ..Screen::default()
        }
        .next_steps(ClusterAccess { has_users, has_rules })
    }

    #[test]
    fn users_and_rules_count_from_the_cluster_and_from_files() {
        let open = steps("", false, false);
        let in_files = steps("auth.password_file = 'u'\naccess.rules = 'r'", false, false);
        assert_eq!(in_files, steps("", true, true));
        for line in ["users add NAME", "rules add", "flotilla sub -t hello"] {
            assert!(
                open.contains(line) && !in_files.contains(line),
                "{open}{in_files}"
            );
        }
        assert!(
            in_files.contains("flotilla sub -u NAME -P PASSWORD -t TOPIC"),
            "{in_files}"
        );
    }

    #[test]
    fn next_steps_follow_the_configuration() {
        for (configuration, has_users, expected) in [
            ("", false, "only this machine"),
            ("auth.order = ['certificate']", true, "No password needed"),
            (
                "listeners = [{ proxy_protocol = 'optional' }]",
                true,
                "other machines",
            ),
            (
                "listeners = [{}, { allow_anonymous = true }]",
                true,
                "No password needed (mqtt-2)  remove",
            ),
            (
                "listeners = [{ rules = 'r' }, {}]",
                true,
                "No access rules (mqtt-2)",
            ),
            (
                "listeners = [{ protocol = 'tls' }, { bind = '0.0.0.0:1' }]",
                true,
                "No TLS (mqtt)",
            ),
            (
                "listeners = [{ protocol = 'tls', bind = '0.0.0.0:1' }]",
                false,
                "Every client is refused",
            ),
            (
                "listeners = [{ protocol = 'tls', client_ca = 'c' }]",
                true,
                "--cert FILE --key FILE",
            ),
            (
                "listeners = [{ protocol = 'ws', bind = '[::1]:80', path = '/m' }]",
                false,
                "-h 'ws://[::1]:80/m'",
            ),
            (
                "admin.bind = '0.0.0.0:9101'",
                false,
                "ctl --admin 127.0.0.1:9101 users add",
            ),
            (
                "admin.write_token_file = 'a b'",
                false,
                "ctl --token-file 'a b' users add",
            ),
            ("auth.client_ids = 'any'", true, "Sessions unprotected"),
            ("cluster.listen = '0.0.0.0:7883'", false, "Anybody can join"),
        ] {
            let text = steps(configuration, has_users, false);
            assert!(text.contains(expected), "{configuration}:{text}");
        }
    }

    #[test]
    fn secured_node_lists_no_gaps() {
        let text = steps(
            "listeners = [{ protocol = 'tls', bind = '0.0.0.0:1' }]\nadmin.write_token_file = 't'",
            true,
            true,
        );
        assert!(!text.contains("Not secured"), "{text}");
    }
}
