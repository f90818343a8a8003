//! `[auth]` and `[access]`: authentication and authorization of clients.

use std::path::PathBuf;

use access::jwt::ANY_AUDIENCE;

use super::auth_http::check_url;
use super::section::{Problem, Section};
use super::{
    AuthHttp, AuthMethod, CertificateName, ClientIds, DeniedWill, DenyAction, JwtAlgorithm, Listener,
    TimeSpan, WideSubscriptions,
};

section! {
    /// Authentication of clients; `docs/guides/authentication.md` explains the methods. Files are read at
    /// start and again when they change. If a changed file has an error, the previous contents of
    /// all files stay in effect.
    pub struct Auth {
        /// Authentication methods in the order in which they are tried, until one knows the client.
        /// Methods that are not configured, or that the client sends no credentials for, are
        /// skipped. A known user with a wrong password is refused. If a method fails to reach a
        /// decision, the client is refused.
        #[marks(Ordered)]
        order: Vec<AuthMethod> = vec![AuthMethod::Certificate, AuthMethod::Password, AuthMethod::Jwt,
            AuthMethod::Http];
        /// Password file with one `user:hash` per line, as written by `flotilla passwd` and
        /// `mosquitto_passwd`.
        #[marks(PasswordFile)]
        password_file: Option<PathBuf> = None;
        /// Whether the MQTT 5.0 authentication method SCRAM-SHA-256 is available to users whose
        /// password file entry was written by `flotilla passwd --scram`. It never sends the
        /// password over the network.
        scram: bool = true;
        /// Name in a client certificate that is the user name. A certificate without such a name,
        /// or with several, does not authenticate the client.
        certificate_user: CertificateName = CertificateName::CommonName;
        /// Name in a client certificate that is the client id. A client that connects with another
        /// client id, or whose certificate has no such name, is refused with 0x85 (client
        /// identifier not valid). A client without a client id gets this one assigned in CONNACK.
        /// For clients with a certificate, this replaces `client_ids`. Not set: client ids do not
        /// depend on certificates.
        certificate_client_id: Option<CertificateName> = None;
        /// Files with keys for JSON Web Tokens, which clients send as password: public keys or
        /// certificates in PEM, key sets (JWKS), or a shared secret of at least 32 bytes, alone in
        /// its file. Public data, such as a public key, is refused as a secret.
        jwt_keys: Vec<PathBuf> = Vec::new();
        /// URL of a key set (JWKS), such as `https://id.example/keys`, of at most 1,000 keys and 1
        /// MiB. It is fetched at start and then regularly; if a fetch fails, the last key set
        /// stays. It has to be `https`, or `http` on this machine.
        jwt_keys_url: Option<String> = None;
        /// CA certificates in PEM that the server of `jwt_keys_url` is verified against, for
        /// `https`.
        #[marks(PublicFile)]
        jwt_keys_ca: Option<PathBuf> = None;
        /// Interval between two fetches. A token with an unknown key id triggers a fetch at once,
        /// but not within 10 seconds of the last one. A failed fetch is repeated within 10 seconds.
        jwt_keys_interval: TimeSpan = TimeSpan::from_secs(600), TimeSpan::from_secs(10) => TimeSpan::from_days(1);
        /// Accepted signature algorithms. Required with `jwt_keys` and `jwt_keys_url`. Each key
        /// serves one: that in its `alg`, or else the entry that fits it. Of several that fit, it
        /// takes `HS256` or `RS256` if that is listed, or else the first.
        #[marks(Ordered)]
        jwt_algorithms: Vec<JwtAlgorithm> = Vec::new();
        /// Allowed difference between the clocks of issuer and broker.
        jwt_leeway: TimeSpan = TimeSpan::from_secs(30), TimeSpan::ZERO => TimeSpan::from_secs(600);
        /// Issuer (`iss`) that tokens must have, if set.
        jwt_issuer: Option<String> = None;
        /// Audience (`aud`) that tokens must have. Required with `jwt_keys_url`. Not set: only tokens
        /// without `aud` are accepted. `"*"`: all are, even those for other applications of the same
        /// issuer, and each start logs a warning.
        jwt_audience: Option<String> = None;
        /// Claim with the user name. Tokens without this claim, or without an expiry (`exp`), are
        /// refused. When a token expires, its connection is closed with 0xA0 (maximum connect
        /// time).
        jwt_user_claim: String = String::from("sub");
        /// Claim with the groups: a list, or words separated by spaces. Dots reach nested claims,
        /// as in `realm_access.roles`.
        jwt_groups_claim: String = String::from("groups");
        /// Client ids that a user may use, so that nobody can take over another user's session.
        /// Others are refused with 0x85 (client identifier not valid). `first-user` allows any id,
        /// and binds its session to the user who created it. Another user gets the id, with a new
        /// session, once the first is removed or has been away for seven days, or if its certificate
        /// names the id. `user` allows the user name only. `user-prefix` also allows the user name
        /// followed by `-`, `:` or `.` and any text; ids that belong to a longer user name in
        /// `password_file` are reserved for that user. With `any`, every user can read or erase the
        /// session of every other one.
        client_ids: ClientIds = ClientIds::FirstUser;
        /// Handling of a SUBSCRIBE that asks for more than the access rules allow, such as `#` by a
        /// client that may read some topics. `deny` refuses it. `filter` accepts it if the rules
        /// allow a part of it, and delivers only the allowed messages, as Mosquitto does.
        wide_subscriptions: WideSubscriptions = WideSubscriptions::Deny;
        /// Handling of a client whose PUBLISH or SUBSCRIBE is denied. `ignore` keeps it connected.
        /// `disconnect` closes its connection with 0x87 (not authorized).
        deny_action: DenyAction = DenyAction::Ignore;
        /// Handling of a client whose will is denied. `refuse` refuses the client. `drop` accepts it
        /// without the will, as Mosquitto and EMQX do.
        denied_will: DeniedWill = DeniedWill::Refuse;
        /// Threads that verify passwords. Further logins wait. 0: one for each core, up to one for
        /// each 256 MiB of the memory budget, and at least two.
        #[marks(PerNode)]
        hashing_threads: u16 = 0, 0 => 256;
        /// Logins waiting for password verification. Further ones are turned away, and so are those
        /// that would wait over five seconds. 0: as many as `limits.handshakes_max`.
        hashing_waiting_max: u32 = 0, 0 => 1_000_000;
        /// Failed logins for one user name from one address before a back-off starts. The back-off
        /// is one second and doubles with each further failure; logins during it are not checked.
        /// Repeating the same wrong password delays only the client that repeats it. The number of
        /// logins verified in parallel is limited as well: this value plus one, and one more for
        /// each success.
        failures_free: u32 = 10, 0 => 1_000_000;
        /// Failed logins for one user name from any addresses before further ones are not checked.
        /// After as many from one address with any user names, its logins are checked last and at a
        /// bounded rate. One failure is forgiven per second. User names that have logged in from
        /// their address before are not affected. The higher of this and `failures_free` counts.
        failures_shared_free: u32 = 300, 1 => 1_000_000;
        /// Longest back-off after failed logins. Failures are forgotten after ten times this
        /// period, or with the next success.
        failure_wait_max: TimeSpan = TimeSpan::from_secs(30), TimeSpan::from_secs(1) => TimeSpan::from_secs(3600);
        /// Authentication service: `[auth.http]`.
        http: AuthHttp = AuthHttp::default();
    }
}

section! {
    /// Authorization: the topics that clients may publish and subscribe to; `docs/guides/access-rules.md`
    /// explains the rules. The rules of `flotilla ctl rules` are checked before the file. Without
    /// any rules, everything is allowed except publishing to `$SYS`, `$share` and `$queue`. With
    /// rules, everything that no rule allows is denied. Changed rules also apply to connected
    /// clients: a client whose subscription or will is no longer allowed is disconnected with 0x87
    /// (not authorized).
    #[marks(PublicFile, Ordered)]
    pub struct Access {
        /// File with access rules, one per line. The first rule that matches decides.
        rules: Option<PathBuf> = None;
        /// Mosquitto `acl_file`, in place of `rules`. It is stricter here in one case, unless
        /// `auth.wide_subscriptions` is `filter`: a SUBSCRIBE is refused if it asks for more than
        /// the client may read.
        mosquitto_acl: Option<PathBuf> = None;
    }
}

impl Auth {
    /// Whether clients can authenticate with anything other than certificates.
    pub fn knows_users(&self) -> bool {
        self.password_file.is_some() || self.has_tokens() || self.http.url.is_some()
    }

    /// Whether tokens are accepted.
    pub fn has_tokens(&self) -> bool {
        !self.jwt_keys.is_empty() || self.jwt_keys_url.is_some()
    }

    /// Whether tokens for other applications are accepted.
    pub fn accepts_any_audience(&self) -> bool {
        self.has_tokens() && self.jwt_audience.as_deref() == Some(ANY_AUDIENCE)
    }

    /// Warnings about authentication, logged at each start.
    pub fn risks(&self) -> Vec<&'static str> {
        let is_risky = self.http.is_risky();
        let risk = is_risky.then_some(
            "auth.http.url: the connection is not encrypted, so that others on the network can read \
             passwords and forge the answers that admit clients",
        );
        let audience = self.accepts_any_audience().then_some(
            "auth.jwt_audience is \"*\": tokens that the issuer made for other applications are \
             accepted, too. Set it to the `aud` of the tokens for this broker",
        );
        risk.into_iter().chain(audience).collect()
    }

    pub(super) fn check(&self, path: &str, problems: &mut Vec<Problem>) {
        self.check_bounds(path, problems);
        self.http.check(&format!("{path}.http"), problems);
        if let Some(url) = &self.jwt_keys_url {
            check_url(
                (&format!("{path}.jwt_keys_url"), url),
                (&format!("{path}.jwt_keys_ca"), self.jwt_keys_ca.is_some()),
                false,
                problems,
            );
        }
        if self.jwt_keys_url.is_some() && self.jwt_audience.is_none() {
            let message = "is missing, and `jwt_keys_url` needs it: set it to the `aud` of the tokens for this \
                           broker, or to \"*\" to accept the provider's tokens for all applications";
            problems.push(Problem::new(format!("{path}.jwt_audience"), message));
        }
        if self.has_tokens() && self.jwt_algorithms.is_empty() {
            let message = "is missing: list the signature algorithms of your tokens, such as `jwt_algorithms \
                           = [\"ES256\"]`";
            problems.push(Problem::new(format!("{path}.jwt_algorithms"), message));
        }
        for (method, is_there) in [
            (AuthMethod::Password, self.password_file.is_some()),
            (AuthMethod::Jwt, self.has_tokens()),
            (AuthMethod::Http, self.http.url.is_some()),
        ] {
            if is_there && !self.order.contains(&method) {
                let message = format!("`{method}` is configured, but missing here: add \"{method}\"");
                problems.push(Problem::new(format!("{path}.order"), message));
            }
        }
    }
}

impl Access {
    /// Whether there are rules.
    pub fn has_rules(&self) -> bool {
        self.rules.is_some() || self.mosquitto_acl.is_some()
    }

    /// Warns if clients authenticate but no access rules exist, so that all of them may do
    /// everything. Logged at each start.
    pub fn risks(&self, auth: &Auth, listeners: &[Listener]) -> Vec<&'static str> {
        let by_certificate = || listeners.iter().any(|listener| listener.client_ca.is_some());
        let by_password = || listeners.iter().any(|listener| listener.password_file.is_some());
        let has_users = auth.knows_users() || by_certificate() || by_password();
        let has_rules = self.has_rules() || super::listener::all_have_rules(listeners);
        let has_service = auth.http.checks_all_topics();
        let risk = (has_users && !has_rules && !has_service).then_some(
            "there are users but no access rules: every authenticated client may publish and subscribe to \
             all topics (of its tenant, if it has one). Set access.rules to restrict them",
        );
        risk.into_iter().collect()
    }

    pub(super) fn check(&self, path: &str, problems: &mut Vec<Problem>) {
        self.check_bounds(path, problems);
        if self.rules.is_some() && self.mosquitto_acl.is_some() {
            let message = "`rules` is set as well: remove one of the two";
            problems.push(Problem::new(format!("{path}.mosquitto_acl"), message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(auth: &Auth) -> Vec<String> {
        let mut problems = Vec::new();
        auth.check("auth", &mut problems);
        problems.into_iter().map(|problem| problem.path).collect()
    }

    #[test]
    fn jwt_keys_need_algorithms_and_configured_methods_are_in_order() {
        let mut auth = Auth {
            jwt_keys: vec!["keys.pem".into()],
            ..Auth::default()
        };
        assert_eq!(paths(&auth), ["auth.jwt_algorithms"]);
        auth.jwt_algorithms = vec![JwtAlgorithm::Es256];
        assert_eq!(paths(&auth), [""; 0]);
        auth.order = vec![AuthMethod::Password];
        assert_eq!(paths(&auth), ["auth.order"]);
    }

    #[test]
    fn keys_from_a_url_need_an_audience_and_any_audience_causes_a_warning() {
        for (audience, problems, risks) in [
            (None, &["auth.jwt_audience"][..], 0),
            (Some("mqtt"), &[], 0),
            (Some("*"), &[], 1),
        ] {
            let auth = Auth {
                jwt_keys_url: Some("http://127.0.0.1/keys".to_owned()),
                jwt_algorithms: vec![JwtAlgorithm::Es256],
                jwt_audience: audience.map(str::to_owned),
                ..Auth::default()
            };
            assert_eq!(paths(&auth), problems, "{audience:?}");
            assert_eq!(auth.risks().len(), risks, "{audience:?}");
        }
    }

    #[test]
    fn rules_and_mosquitto_acl_exclude_each_other() {
        let access = Access {
            rules: Some("a".into()),
            mosquitto_acl: Some("b".into()),
        };
        let mut problems = Vec::new();
        access.check("access", &mut problems);
        assert_eq!(problems.len(), 1);
    }

    #[test]
    fn users_without_rules_cause_a_warning() {
        let rules = Access {
            rules: Some("rules".into()),
            ..Access::default()
        };
        let none = Access::default();
        let users = Auth {
            password_file: Some("users".into()),
            ..Auth::default()
        };
        let plain = [Listener::default()];
        let devices = [Listener {
            client_ca: Some("devices.pem".into()),
            ..Listener::default()
        }];
        for (access, auth, listeners, risks) in [
            (&none, &Auth::default(), &plain, 0),
            (&none, &users, &plain, 1),
            (&none, &Auth::default(), &devices, 1),
            (&rules, &users, &devices, 0),
        ] {
            assert_eq!(access.risks(auth, listeners).len(), risks, "{access:?} {auth:?}");
        }
    }
}
