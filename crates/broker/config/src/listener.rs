//! `[[listeners]]`: addresses for clients, and the checks that keep them from exposing data by
//! mistake.

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use super::section::{Problem, Section};
use super::{
    Auth, AuthMethod, ByteSize, CertificateName, Cidr, ClientCertificate, Protocol, ProxyProtocol, TimeSpan,
};

/// Maximum that Linux accepts.
const TCP_KEEPALIVE_MAX: TimeSpan = TimeSpan::from_secs(32_767);

section! {
    /// Addresses for clients, one `[[listeners]]` block each. Without any block, the node serves
    /// MQTT on `127.0.0.1:1883` and MQTT over WebSocket on `127.0.0.1:8083`.
    pub struct Listener {
        /// Name in logs, metrics and environment variables. Default: `mqtt`, `mqtts`, `ws` or
        /// `wss`, depending on the protocol; a second listener of a kind gets the suffix `-2`.
        name: String = String::new();
        /// Transport below MQTT: TCP, TLS, WebSocket, or WebSocket over TLS.
        protocol: Protocol = Protocol::Tcp;
        /// Address and port. Port 0: any free port, printed at start.
        #[marks(Required, PerNode)]
        bind: SocketAddr = SocketAddr::from((Ipv4Addr::LOCALHOST, 1883));
        /// Certificate chain in PEM, for `tls` and `wss`.
        #[marks(PerNode)]
        cert: Option<PathBuf> = None;
        /// CA certificates in PEM that complete the chain in `cert`, such as `chain.pem` of Let's
        /// Encrypt. Only the intermediate CAs of that chain are sent, and none becomes trusted.
        #[marks(PerNode)]
        cert_chain: Option<PathBuf> = None;
        /// Private key of the certificate in PEM, for `tls` and `wss`.
        #[marks(PerNode)]
        key: Option<PathBuf> = None;
        /// CA certificates in PEM that client certificates are verified against. If set, clients
        /// are asked for a certificate. `auth.certificate_user` chooses the name in it that is the
        /// user name, and `auth.certificate_client_id` can bind it to a client id.
        #[marks(PublicFile)]
        client_ca: Option<PathBuf> = None;
        /// Whether a client's chain has to end at a root CA in `client_ca` that is still valid, as
        /// in Mosquitto. Otherwise, intermediate and expired CAs in that file are trusted, too.
        client_ca_strict: bool = false;
        /// Whether clients have to present a certificate that `client_ca` verifies. With
        /// `optional`, a client without one authenticates in another way, or is anonymous where
        /// that is allowed. With `proxy`, a certificate is required, but belongs to a load balancer
        /// and never identifies a client. An invalid certificate is always refused.
        client_certificate: ClientCertificate = ClientCertificate::Required;
        /// Whether expired client certificates are accepted, so that their devices can renew them.
        /// Such clients have their usual rights, unless access rules with the condition `expired`
        /// restrict them.
        allow_expired_certificates: bool = false;
        /// Name in a client certificate that is the client id on this listener, in place of
        /// `auth.certificate_client_id`.
        certificate_client_id: Option<CertificateName> = None;
        /// Certificate revocation lists in PEM, for `client_ca`: at least one for each CA between a
        /// client certificate and a certificate in `client_ca`, in any order. The TLS handshake
        /// fails if any list revokes a certificate, or if its CA has no list that is still valid.
        /// Connected clients are disconnected when their certificate is revoked.
        #[marks(PublicFile)]
        client_crl: Option<PathBuf> = None;
        /// Largest TLS record sent to clients, for `tls` and `wss`. Clients with small buffers need
        /// less than the default. A client that requests a smaller size in its handshake
        /// (`max_fragment_length`, `record_size_limit`) gets that size.
        tls_record_size_max: ByteSize = ByteSize::from_kib(16), ByteSize::from_bytes(512) => ByteSize::from_kib(16);
        /// HTTP path of the WebSocket, such as `/mqtt`, for `ws` and `wss`. Other paths get 404.
        /// Default: any path.
        path: Option<String> = None;
        /// Origins of web pages that may connect, for `ws` and `wss`, such as
        /// `https://app.example`; `*` allows any. Pages served by the same host are always allowed,
        /// whatever their port; others get 403. Where anonymous clients are allowed on a loopback
        /// address, that host has to be `localhost` or a loopback address. Clients that send no
        /// origin, or `file://` as ESP devices do, are not checked.
        allowed_origins: Vec<String> = Vec::new();
        /// Whether clients may connect without credentials. Credentials that a client does send are
        /// always checked. Default: allowed if no users are configured or stored in the cluster,
        /// and the listener either has a loopback address without `proxy_protocol`, or is
        /// `insecure`.
        allow_anonymous: Option<bool> = None;
        /// Password file for this listener, in place of `auth.password_file`.
        #[marks(PasswordFile)]
        password_file: Option<PathBuf> = None;
        /// Authentication methods for this listener, in place of `auth.order`. Without
        /// `certificate` in the list, a client certificate is required in addition to a password
        /// instead of replacing it.
        #[marks(Ordered)]
        auth_order: Vec<AuthMethod> = Vec::new();
        /// Access rules for this listener, in place of those in `[access]`.
        #[marks(PublicFile, Ordered)]
        rules: Option<PathBuf> = None;
        /// Mosquitto `acl_file` for this listener, in place of the rules in `[access]`.
        #[marks(PublicFile, Ordered)]
        mosquitto_acl: Option<PathBuf> = None;
        /// Allows plain text beyond loopback, and anonymous clients there as long as no users are
        /// configured. Logged at each start.
        insecure: bool = false;
        /// Idle time after which the kernel probes a TCP connection. Probes detect lost clients and
        /// keep the connection open in load balancers. They do not close the connection of a client
        /// before its MQTT keep alive does. 0s: never. Default: 1m for clients without a keep
        /// alive, never for others.
        tcp_keepalive: Option<TimeSpan> = None;
        /// Time that sent data may stay unacknowledged by the client's TCP stack before the
        /// connection is closed. A client with a keep alive has at least one and a half times its
        /// keep alive, so that a device can switch off its radio. For a client without one, the
        /// time is extended to cover three probes, unless it is shorter than `tcp_keepalive`. 0s:
        /// the system's default.
        tcp_user_timeout: TimeSpan = TimeSpan::from_secs(60), TimeSpan::ZERO => TimeSpan::from_days(1);
        /// Whether a load balancer sends the client's address in a PROXY protocol header (version 1
        /// or 2), before TLS. `optional` reads a header from trusted addresses and accepts
        /// connections without one; `required` closes connections without one.
        proxy_protocol: ProxyProtocol = ProxyProtocol::Off;
        /// Address blocks of load balancers whose PROXY headers are trusted. Default: this machine.
        /// With any other value, `ws` and `wss` also trust their `X-Forwarded-For`, unless
        /// `proxy_protocol` is `required`.
        proxy_trusted: Vec<Cidr> = Cidr::loopback();
    }
}

impl Listener {
    /// A listener with the default name for its protocol and defaults for everything else.
    pub fn new(protocol: Protocol, bind: SocketAddr) -> Self {
        Self {
            name: protocol.default_listener_name().to_owned(),
            protocol,
            bind,
            ..Self::default()
        }
    }

    /// The listeners of a node that has none configured.
    pub fn defaults() -> Vec<Self> {
        vec![
            Self::new(Protocol::Tcp, SocketAddr::from((Ipv4Addr::LOCALHOST, 1883))),
            Self::new(Protocol::Ws, SocketAddr::from((Ipv4Addr::LOCALHOST, 8083))),
        ]
    }

    /// Whether every client has to present a certificate.
    pub fn demands_certificates(&self) -> bool {
        self.client_ca.is_some() && self.client_certificate == ClientCertificate::Required
    }

    /// Whether a client's certificate can take the place of a password.
    pub fn logs_in_by_certificate(&self, auth: &Auth) -> bool {
        self.uses_method(auth, AuthMethod::Certificate)
    }

    /// Whether the method is in the listener's own order or, without one, in that of `auth`.
    pub fn uses_method(&self, auth: &Auth, method: AuthMethod) -> bool {
        if self.auth_order.is_empty() {
            return auth.order.contains(&method);
        }
        self.auth_order.contains(&method)
    }

    /// Whether a proxy at this address may report the addresses of clients.
    pub fn trusts_proxy(&self, address: IpAddr) -> bool {
        self.proxy_trusted.iter().any(|block| block.contains(address))
    }

    /// Whether `X-Forwarded-For` is read from this address. A TCP proxy passes on any header that its
    /// clients send. So the default of `proxy_trusted` is not enough, and neither is a list for
    /// required PROXY headers.
    pub fn trusts_forwarded_for(&self, address: IpAddr) -> bool {
        self.protocol.is_websocket()
            && self.proxy_trusted != Cidr::loopback()
            && self.proxy_protocol != ProxyProtocol::Required
            && self.trusts_proxy(address)
    }

    /// Whether the settings say that clients come through a proxy.
    pub fn is_proxied(&self) -> bool {
        self.proxy_protocol != ProxyProtocol::Off || self.client_certificate == ClientCertificate::Proxy
    }

    /// Whether clients can authenticate with anything other than certificates.
    fn knows_users(&self, auth: &Auth) -> bool {
        self.password_file.is_some() || auth.knows_users()
    }

    /// Whether this listener has access rules of its own.
    pub fn has_own_rules(&self) -> bool {
        self.rules.is_some() || self.mosquitto_acl.is_some()
    }

    /// Whether clients without credentials are accepted.
    pub fn permits_anonymous(&self, auth: &Auth) -> bool {
        let by_default = !self.knows_users(auth) && (self.insecure || self.is_for_this_machine());
        self.allow_anonymous.unwrap_or(by_default)
    }

    /// Whether all clients are on this machine. A proxy may forward remote clients.
    pub fn is_for_this_machine(&self) -> bool {
        self.bind.ip().is_loopback() && !self.is_proxied()
    }

    /// Warnings about this listener, logged at each start.
    pub fn risks(&self, auth: &Auth) -> Vec<&'static str> {
        let mut risks = Vec::new();
        if self.is_for_this_machine() {
            return risks;
        }
        if !self.protocol.is_encrypted() && !self.bind.ip().is_loopback() {
            risks.push("messages and passwords are not encrypted");
        }
        if self.permits_anonymous(auth) && !self.demands_certificates() {
            risks.push("anonymous clients are accepted");
        }
        risks
    }

    fn check(&self, path: &str, auth: &Auth, problems: &mut Vec<Problem>) {
        self.check_bounds(path, problems);
        self.check_certificates(path, problems);
        self.check_safety(path, auth, problems);
        if self.password_file.is_some()
            && !self.auth_order.is_empty()
            && !self.auth_order.contains(&AuthMethod::Password)
        {
            let message = "`password_file` is set, but `password` is missing here: add \"password\"";
            problems.push(Problem::new(format!("{path}.auth_order"), message));
        }
        if self.rules.is_some() && self.mosquitto_acl.is_some() {
            let message = "`rules` is set as well: remove one of the two";
            problems.push(Problem::new(format!("{path}.mosquitto_acl"), message));
        }
        if self.proxy_protocol != ProxyProtocol::Off && self.proxy_trusted.is_empty() {
            let message = "is empty, so no PROXY header would be accepted: add the addresses of your load \
                           balancers, such as `proxy_trusted = [\"10.0.0.0/8\"]`";
            problems.push(Problem::new(format!("{path}.proxy_trusted"), message));
        }
        if let Some(wrong) = self.path.as_ref().filter(|path| !is_path(path)) {
            let message = format!(
                "`{wrong}` is not a valid path: it has to start with / and must not contain ?, # or spaces"
            );
            problems.push(Problem::new(format!("{path}.path"), message));
        }
        if let Some(wrong) = self.tcp_keepalive.filter(|after| *after > TCP_KEEPALIVE_MAX) {
            let message = format!("{wrong} is out of range (0s to {TCP_KEEPALIVE_MAX})");
            problems.push(Problem::new(format!("{path}.tcp_keepalive"), message));
        }
        for (index, origin) in self.allowed_origins.iter().enumerate() {
            if !is_origin(origin) {
                let message = format!(
                    "`{origin}` is not an origin: write scheme and host without a path, such as \
                     `https://app.example`, or `*`"
                );
                problems.push(Problem::new(format!("{path}.allowed_origins[{index}]"), message));
            }
        }
        if !self.protocol.is_websocket() && !self.allowed_origins.is_empty() {
            let message = format!("has no effect for `{}`: use \"ws\" or \"wss\"", self.protocol);
            problems.push(Problem::new(format!("{path}.allowed_origins"), message));
        }
    }

    /// The TLS files, each with the name of its setting.
    pub fn tls_files(&self) -> [(&'static str, &Option<PathBuf>); 5] {
        [
            ("cert", &self.cert),
            ("cert_chain", &self.cert_chain),
            ("key", &self.key),
            ("client_ca", &self.client_ca),
            ("client_crl", &self.client_crl),
        ]
    }

    fn check_certificates(&self, path: &str, problems: &mut Vec<Problem>) {
        for (key, file) in self.tls_files() {
            let needed = self.protocol.is_encrypted() && matches!(key, "cert" | "key");
            if needed && file.is_none() {
                let message = format!(
                    "`{}` needs a certificate: add `{key} = \"server.{key}.pem\"`",
                    self.protocol
                );
                problems.push(Problem::new(format!("{path}.{key}"), message));
            }
            if !self.protocol.is_encrypted() && file.is_some() {
                let message = format!("has no effect for `{}`: use \"tls\" or \"wss\"", self.protocol);
                problems.push(Problem::new(format!("{path}.{key}"), message));
            }
        }
        let is_chosen = self.client_certificate != ClientCertificate::Required;
        for (key, is_set) in [
            (
                "client_crl",
                self.protocol.is_encrypted() && self.client_crl.is_some(),
            ),
            ("client_certificate", is_chosen),
            ("client_ca_strict", self.client_ca_strict),
            ("allow_expired_certificates", self.allow_expired_certificates),
        ] {
            if is_set && self.client_ca.is_none() {
                let message = "has no effect, since clients are not asked for a certificate: add `client_ca \
                               = \"clients.pem\"` to this listener";
                problems.push(Problem::new(format!("{path}.{key}"), message));
            }
        }
    }

    /// Refuses plain text and anonymous clients beyond loopback unless they are explicitly allowed.
    /// Behind a proxy, anonymous clients need to be allowed even on loopback.
    fn check_safety(&self, path: &str, auth: &Auth, problems: &mut Vec<Problem>) {
        if self.is_for_this_machine() || self.insecure {
            return;
        }
        if !self.protocol.is_encrypted() && !self.bind.ip().is_loopback() {
            let message = format!(
                "connections to {} are not encrypted, so that others on the network can read them: use \
                 \"tls\" or \"wss\", bind to 127.0.0.1, or add `insecure = true` to this listener (flag \
                 --insecure)",
                self.bind
            );
            problems.push(Problem::new(format!("{path}.bind"), message));
        }
        // Any other listener without users refuses all clients until `flotilla ctl users add`.
        let has_users = self.demands_certificates() || self.knows_users(auth);
        if self.is_proxied() && !has_users && self.allow_anonymous.is_none() {
            let message = "clients may connect from anywhere through the proxy, and no authentication is \
                           configured: add `allow_anonymous = false` to this listener to accept the users of \
                           `flotilla ctl users` and clients whose certificate the proxy reports, \
                           `password_file = \"users\"` to [auth], or `allow_anonymous = true` to accept everybody";
            problems.push(Problem::new(format!("{path}.allow_anonymous"), message));
        }
    }
}

fn is_path(text: &str) -> bool {
    text.starts_with('/') && !text.contains(['?', '#', ' '])
}

/// Whether `text` is an origin as browsers send it, or `*`. Browsers send `null` for pages without
/// an origin.
fn is_origin(text: &str) -> bool {
    let host = text.split_once("://").map(|(_, host)| host);
    matches!(text, "*" | "null")
        || host.is_some_and(|host| !host.is_empty() && !host.contains(['/', '?', '#', ' ', '*']))
}

/// Whether every listener has access rules of its own, so that `[access]` needs none.
pub(super) fn all_have_rules(listeners: &[Listener]) -> bool {
    !listeners.is_empty() && listeners.iter().all(Listener::has_own_rules)
}

/// Names each unnamed listener after its protocol.
pub(super) fn name_all(listeners: &mut [Listener]) {
    let mut names: HashSet<String> = listeners.iter().map(|listener| listener.name.clone()).collect();
    for listener in listeners.iter_mut().filter(|listener| listener.name.is_empty()) {
        let usual = listener.protocol.default_listener_name();
        let mut name = usual.to_owned();
        let mut number = 2;
        while !names.insert(name.clone()) {
            name = format!("{usual}-{number}");
            number += 1;
        }
        listener.name = name;
    }
}

/// Checks each listener, and that names and addresses are unique.
pub(super) fn check_all(listeners: &[Listener], auth: &Auth, problems: &mut Vec<Problem>) {
    if listeners.is_empty() {
        problems.push(Problem::new(
            "listeners",
            "is empty, so no client could connect: add a listener",
        ));
    }
    let mut names = HashSet::new();
    let mut addresses = HashSet::new();
    for (index, listener) in listeners.iter().enumerate() {
        let path = format!("listeners[{index}]");
        listener.check(&path, auth, problems);
        if !names.insert(&listener.name) {
            let message = format!("`{}` is already the name of another listener", listener.name);
            problems.push(Problem::new(format!("{path}.name"), message));
        }
        if listener.bind.port() != 0 && !addresses.insert(listener.bind) {
            let message = format!("{} is already the address of another listener", listener.bind);
            problems.push(Problem::new(format!("{path}.bind"), message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on_all_interfaces(protocol: Protocol) -> Listener {
        let with_files = protocol.is_encrypted().then(|| PathBuf::from("a.pem"));
        Listener {
            cert: with_files.clone(),
            key: with_files,
            ..Listener::new(protocol, SocketAddr::from((Ipv4Addr::UNSPECIFIED, 1883)))
        }
    }

    fn problem_paths(listeners: &[Listener]) -> Vec<String> {
        let mut problems = Vec::new();
        check_all(listeners, &Auth::default(), &mut problems);
        problems.into_iter().map(|problem| problem.path).collect()
    }

    #[test]
    fn plain_text_beyond_loopback_needs_insecure() {
        let mut listener = on_all_interfaces(Protocol::Tcp);
        assert_eq!(problem_paths(&[listener.clone()]), ["listeners[0].bind"]);
        listener.insecure = true;
        assert_eq!(problem_paths(&[listener.clone()]), [""; 0]);
        assert!(listener.permits_anonymous(&Auth::default()));
        assert_eq!(listener.risks(&Auth::default()).len(), 2);
    }

    #[test]
    fn anonymous_clients_beyond_loopback_need_permission() {
        let mut listener = on_all_interfaces(Protocol::Tls);
        assert_eq!(problem_paths(&[listener.clone()]), [""; 0]);
        assert!(!listener.permits_anonymous(&Auth::default()));
        listener.allow_anonymous = Some(true);
        assert_eq!(problem_paths(&[listener.clone()]), [""; 0]);
        assert_eq!(
            listener.risks(&Auth::default()),
            ["anonymous clients are accepted"]
        );
    }

    #[test]
    fn anonymous_clients_behind_a_proxy_need_permission_on_loopback_too() {
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        for proxy_protocol in [ProxyProtocol::Optional, ProxyProtocol::Required] {
            let mut listener = Listener {
                proxy_protocol,
                ..Listener::new(Protocol::Tcp, loopback)
            };
            let mut problems = Vec::new();
            check_all(std::slice::from_ref(&listener), &Auth::default(), &mut problems);
            assert_eq!(problems.len(), 1, "{problems:?}");
            assert!(problems[0].message.contains("`allow_anonymous = true`"));
            assert!(!listener.permits_anonymous(&Auth::default()));

            listener.allow_anonymous = Some(true);
            assert_eq!(problem_paths(&[listener.clone()]), [""; 0]);
            assert_eq!(
                listener.risks(&Auth::default()),
                ["anonymous clients are accepted"]
            );
            // Accepts only clients that presented a certificate to the proxy.
            listener.allow_anonymous = Some(false);
            assert_eq!(problem_paths(&[listener.clone()]), [""; 0]);
            assert!(!listener.permits_anonymous(&Auth::default()));
        }
    }

    #[test]
    fn allowed_origins_are_origins_and_only_for_websockets() {
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let with = |protocol, origins: &[&str]| {
            problem_paths(&[Listener {
                allowed_origins: origins.iter().map(|origin| (*origin).to_owned()).collect(),
                ..Listener::new(protocol, loopback)
            }])
        };
        let good = ["https://app.example", "http://[::1]:3000", "null", "*"];
        assert_eq!(with(Protocol::Ws, &good), [""; 0]);
        for bad in [
            "app.example",
            "https://app.example/",
            "https://*.example",
            "https://",
            "",
        ] {
            assert_eq!(with(Protocol::Ws, &[bad]), ["listeners[0].allowed_origins[0]"]);
        }
        assert_eq!(with(Protocol::Tcp, &["*"]), ["listeners[0].allowed_origins"]);
    }

    #[test]
    fn password_file_disables_anonymous_clients() {
        let auth = Auth {
            password_file: Some("users".into()),
            ..Auth::default()
        };
        let mut problems = Vec::new();
        let listener = on_all_interfaces(Protocol::Tls);
        check_all(std::slice::from_ref(&listener), &auth, &mut problems);
        assert_eq!(problems, []);
        assert!(!listener.permits_anonymous(&auth));
        assert_eq!(listener.risks(&auth), [""; 0]);
        let on_loopback = Listener::new(Protocol::Tcp, SocketAddr::from((Ipv4Addr::LOCALHOST, 1)));
        assert!(on_loopback.permits_anonymous(&Auth::default()));
        assert!(
            !on_loopback.permits_anonymous(&auth),
            "a proxy may be in front of loopback"
        );
        let open = Listener {
            allow_anonymous: Some(true),
            ..on_loopback
        };
        assert!(open.permits_anonymous(&auth));
    }

    #[test]
    fn required_client_certificates_satisfy_the_safety_check() {
        let listener = Listener {
            client_ca: Some("ca.pem".into()),
            ..on_all_interfaces(Protocol::Wss)
        };
        assert_eq!(problem_paths(std::slice::from_ref(&listener)), [""; 0]);
        assert_eq!(listener.risks(&Auth::default()), [""; 0]);
    }

    #[test]
    fn optional_client_certificates_do_not_admit_anonymous_clients() {
        let mut listener = Listener {
            client_ca: Some("ca.pem".into()),
            client_certificate: ClientCertificate::Optional,
            ..on_all_interfaces(Protocol::Tls)
        };
        assert!(!listener.permits_anonymous(&Auth::default()));
        listener.allow_anonymous = Some(true);
        assert_eq!(problem_paths(std::slice::from_ref(&listener)), [""; 0]);
        assert_eq!(
            listener.risks(&Auth::default()),
            ["anonymous clients are accepted"]
        );
        listener.client_ca = None;
        assert_eq!(problem_paths(&[listener]), ["listeners[0].client_certificate"]);
    }

    #[test]
    fn the_certificate_of_a_proxy_does_not_satisfy_the_safety_check() {
        let listener = Listener {
            client_ca: Some("ca.pem".into()),
            client_certificate: ClientCertificate::Proxy,
            bind: SocketAddr::from((Ipv4Addr::LOCALHOST, 1)),
            ..on_all_interfaces(Protocol::Tls)
        };
        assert!(!listener.permits_anonymous(&Auth::default()));
        assert_eq!(problem_paths(&[listener]), ["listeners[0].allow_anonymous"]);
    }

    #[test]
    fn only_encrypted_listeners_take_certificates() {
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        assert_eq!(
            problem_paths(&[Listener::new(Protocol::Tls, loopback)]),
            ["listeners[0].cert", "listeners[0].key"]
        );
        let plain = Listener {
            client_ca: Some("ca.pem".into()),
            ..Listener::new(Protocol::Ws, loopback)
        };
        assert_eq!(problem_paths(&[plain]), ["listeners[0].client_ca"]);
    }

    #[test]
    fn unnamed_listeners_are_named_after_their_protocol() {
        let mut listeners = vec![Listener::default(), Listener::default(), Listener::default()];
        listeners[1].name = "mqtt".to_owned();
        name_all(&mut listeners);
        let names: Vec<_> = listeners.iter().map(|listener| listener.name.as_str()).collect();
        assert_eq!(names, ["mqtt-2", "mqtt", "mqtt-3"]);
    }

    #[test]
    fn names_and_addresses_are_unique() {
        let listener = Listener::new(Protocol::Tcp, SocketAddr::from((Ipv4Addr::LOCALHOST, 1883)));
        assert_eq!(
            problem_paths(&[listener.clone(), listener]),
            ["listeners[1].name", "listeners[1].bind"]
        );
        assert_eq!(problem_paths(&[]), ["listeners"]);
    }
}
