//! Logins with users, keys and rules from files, and a clock that the tests control.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use access::Certificate;
use access::password::{ArgonCost, PasswordHash, with_user};
use access::scram::Verifier;
use bytes::Bytes;
use cluster::Clock;
use config::{CertificateName, ClientIds, JwtAlgorithm, Listener};
use mqtt_codec::ReasonCode;
use tempfile::TempDir;

use super::*;
use crate::auth::{Secret, Step};

#[derive(Default)]
pub(super) struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn now_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

pub(super) struct World {
    files: TempDir,
    pub(super) config: Config,
    pub(super) clock: Arc<ManualClock>,
}

const CHEAP: ArgonCost = ArgonCost {
    memory_kib: 8,
    passes: 1,
    lanes: 1,
};

fn hash(password: &str) -> PasswordHash {
    PasswordHash::argon2id(password.as_bytes(), [1; 16], CHEAP)
}

impl World {
    /// The password file has `anna` with the password `secret`, and `bob` with a SCRAM verifier for
    /// `pencil`.
    pub(super) fn new() -> Self {
        let world = Self {
            files: TempDir::with_prefix("flotilla-test-").unwrap(),
            config: Config::default(),
            clock: Arc::new(ManualClock(AtomicU64::new(1_000_000))),
        };
        let text = with_user("", "anna", &[hash("secret")]);
        let verifier = Verifier::derive(b"pencil", b"salt".to_vec(), 4096);
        world.with_users(&with_user(&text, "bob", &[PasswordHash::Scram(verifier)]))
    }

    fn write(&self, name: &str, text: &str) -> std::path::PathBuf {
        let path = self.files.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    pub(super) fn with_users(mut self, text: &str) -> Self {
        self.config.auth.password_file = Some(self.write("users", text));
        self
    }

    /// The password file.
    pub(super) fn users(&self) -> std::path::PathBuf {
        self.files.path().join("users")
    }

    pub(super) fn gate(&self) -> Gates {
        Gates::open(&self.config, Arc::clone(&self.clock) as Arc<dyn Clock>).unwrap()
    }

    pub(super) fn pass_ms(&self, milliseconds: u64) {
        self.clock.0.fetch_add(milliseconds, Ordering::Relaxed);
    }
}

/// Logins whose refusals are reduced to what the client learns.
pub(super) trait Judge {
    fn judge(&self, login: Login) -> impl Future<Output = Result<AcceptedLogin, ReasonCode>> + Send;
}

impl<A: Authenticator> Judge for A {
    async fn judge(&self, login: Login) -> Result<AcceptedLogin, ReasonCode> {
        self.login(login).await.map_err(|denial| denial.reason_code)
    }
}

pub(super) fn from(address: &str, credentials: Option<(&str, &str)>) -> Login {
    Login {
        tenant: cluster::TenantKey::NONE,
        clean_start: true,
        address: SocketAddr::new(address.parse().unwrap(), 1),
        listener: "mqtt".into(),
        permits_anonymous: false,
        client_id: "c-1".to_owned(),
        certificate: None,
        username: credentials.map(|(user, _)| user.to_owned()),
        password: credentials.map(|(_, password)| Secret(Bytes::copy_from_slice(password.as_bytes()))),
    }
}

pub(super) async fn login(gate: &Gates, user: &str, password: &str) -> Result<Option<String>, ReasonCode> {
    let judged = gate.judge(from("10.0.0.1", Some((user, password)))).await;
    judged.map(|accepted| accepted.principal.user)
}

#[tokio::test]
async fn only_correct_passwords_are_accepted() {
    let world = World::new();
    let gate = world.gate();
    assert_eq!(login(&gate, "anna", "secret").await, Ok(Some("anna".to_owned())));
    assert_eq!(login(&gate, "bob", "pencil").await, Ok(Some("bob".to_owned())));
    for (user, password) in [
        ("anna", "pencil"),
        ("anna", ""),
        ("nobody", "secret"),
        ("", "secret"),
    ] {
        let refused = login(&gate, user, password).await;
        assert_eq!(refused, Err(ReasonCode::BadUserNameOrPassword), "{user}");
    }
    let mut nameless = from("10.0.0.1", None);
    assert_eq!(gate.judge(nameless.clone()).await, Err(ReasonCode::NotAuthorized));
    nameless.permits_anonymous = true;
    assert_eq!(gate.judge(nameless).await.unwrap().by.as_str(), "anonymous");
}

#[tokio::test]
async fn user_names_are_checked_even_if_anonymous_clients_are_allowed() {
    let world = World::new();
    let mut wrong = from("10.0.0.1", Some(("anna", "wrong")));
    wrong.permits_anonymous = true;
    assert_eq!(
        world.gate().judge(wrong).await,
        Err(ReasonCode::BadUserNameOrPassword)
    );
    let mut without_password = from("10.0.0.1", Some(("anna", "")));
    without_password.permits_anonymous = true;
    without_password.password = None;
    let refused = world.gate().judge(without_password).await;
    assert_eq!(refused, Err(ReasonCode::BadUserNameOrPassword));
}

#[tokio::test]
async fn unverifiable_user_name_is_ignored() {
    let mut world = World::new();
    world.config.auth.password_file = None;
    let mut claimed = from("10.0.0.1", Some(("admin", "x")));
    assert_eq!(
        world.gate().judge(claimed.clone()).await,
        Err(ReasonCode::NotAuthorized)
    );
    claimed.permits_anonymous = true;
    let accepted = world.gate().judge(claimed).await.unwrap();
    assert_eq!(accepted.principal.user, None);
}

#[tokio::test]
async fn failures_delay_a_user_at_an_address_until_a_success() {
    let mut world = World::new();
    world.config.auth.failures_free = 2;
    let gate = world.gate();
    for guess in ["a", "b", "c"] {
        assert_eq!(
            login(&gate, "anna", guess).await,
            Err(ReasonCode::BadUserNameOrPassword)
        );
    }
    assert_eq!(
        login(&gate, "anna", "secret").await,
        Err(ReasonCode::ConnectionRateExceeded)
    );
    assert!(
        login(&gate, "bob", "pencil").await.is_ok(),
        "another user at the same address"
    );
    let elsewhere = gate.judge(from("10.0.0.2", Some(("anna", "secret"))));
    assert!(elsewhere.await.is_ok(), "the same user at another address");
    world.pass_ms(1_000);
    assert!(login(&gate, "anna", "secret").await.is_ok());
    assert_eq!(
        login(&gate, "anna", "wrong").await,
        Err(ReasonCode::BadUserNameOrPassword)
    );
    assert!(
        login(&gate, "anna", "secret").await.is_ok(),
        "a success resets the count"
    );
}

/// The device repeats an outdated password twice a second for ten minutes, with a user name that it
/// shares with others.
#[tokio::test]
async fn repeated_outdated_password_delays_only_that_device() {
    let world = World::new();
    let gate = world.gate();
    let (mut judged, mut refused) = (0, 0);
    for turn in 0..1_200 {
        judged += usize::from(login(&gate, "anna", "old").await == Err(ReasonCode::BadUserNameOrPassword));
        world.pass_ms(250);
        if turn % 10 == 0 {
            refused += usize::from(login(&gate, "anna", "secret").await.is_err());
        }
        world.pass_ms(250);
    }
    assert!((11..50).contains(&judged), "{judged} were checked");
    assert!(refused < 6, "{refused} of 120 correct ones were refused");
}

#[tokio::test(start_paused = true)]
async fn an_address_over_its_budget_is_checked_at_a_bounded_rate() {
    let mut world = World::new();
    world.config.auth.failures_shared_free = 50;
    let gate = world.gate();
    assert!(login(&gate, "anna", "secret").await.is_ok());
    let guess = |number| from("10.0.0.1", Some((&format!("user-{number}"), "123456")));
    let begun = tokio::time::Instant::now();
    let timed = async |user, password| {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(login(&gate, user, password).await.is_ok());
        begun.elapsed().as_millis()
    };
    let (judged, known, new) = tokio::join!(
        burst(&gate, (0..200).map(guess)),
        timed("anna", "secret"),
        timed("bob", "pencil")
    );
    assert_eq!(judged, [0, 200, 0]);
    assert!(known < 200, "she has logged in before: {known} ms");
    assert!(
        (2500..3000).contains(&new),
        "150 failures at 55 a second: {new} ms"
    );
}

#[tokio::test(start_paused = true)]
async fn a_new_device_goes_ahead_of_retired_ones_at_its_address() {
    let mut world = World::new();
    world.config.auth.failures_shared_free = 50;
    let gate = world.gate();
    let retired = || (0..200).map(|number| from("10.0.0.1", Some((&format!("retired-{number}"), "old"))));
    burst(&gate, retired()).await;
    let newcomer = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        tokio::time::timeout(Duration::from_millis(250), login(&gate, "anna", "secret")).await
    };
    let (_, accepted) = tokio::join!(burst(&gate, retired()), newcomer);
    assert!(matches!(accepted, Ok(Ok(_))), "{accepted:?}");
}

#[tokio::test]
async fn a_verified_password_needs_no_hash_and_gives_no_free_guesses() {
    let mut world = World::new();
    world.config.auth.failures_free = 2;
    let gate = world.gate();
    assert!(login(&gate, "anna", "secret").await.is_ok());
    gate.common.hashing.threads.set_slots(0);
    assert!(login(&gate, "anna", "secret").await.is_ok());
    for guess in ["a", "b", "c"] {
        let abandoned = std::pin::pin!(login(&gate, "anna", guess));
        assert!(futures_util::poll!(abandoned).is_pending());
    }
    assert_eq!(gate.common.hashing.threads.waiting(), 0);
    assert_eq!(
        login(&gate, "anna", "secret").await,
        Err(ReasonCode::ConnectionRateExceeded)
    );
}

#[tokio::test]
async fn guessing_from_many_addresses_does_not_lock_out_the_user() {
    let mut world = World::new();
    world.config.auth.failures_shared_free = 50;
    let gate = world.gate();
    assert!(login(&gate, "anna", "secret").await.is_ok());
    let guess = |number: u8| from(&format!("10.0.1.{number}"), Some(("anna", "wrong")));
    let [_, judged, too_soon] = burst(&gate, (0..200).map(guess)).await;
    assert_eq!((judged, too_soon), (50, 150));
    assert!(login(&gate, "anna", "secret").await.is_ok());
}

/// Runs many logins at once, and counts those accepted, refused, and delayed by the back-off.
async fn burst(gate: &Gates, logins: impl Iterator<Item = Login>) -> [usize; 3] {
    let judged = futures_util::future::join_all(logins.map(|login| gate.judge(login))).await;
    let mut counts = [0; 3];
    for result in judged {
        let place = match result {
            Ok(_) => 0,
            Err(ReasonCode::BadUserNameOrPassword) => 1,
            Err(ReasonCode::ConnectionRateExceeded) => 2,
            Err(other) => panic!("{other:?}"),
        };
        counts[place] += 1;
    }
    counts
}

#[tokio::test]
async fn concurrent_guesses_count_like_sequential_ones() {
    let mut world = World::new();
    world.config.auth.failures_free = 2;
    let gate = world.gate();
    let guess = |number: u8| from("10.0.0.1", Some(("anna", &format!("guess-{number}"))));
    assert_eq!(burst(&gate, (0..50).map(guess)).await, [0, 3, 47]);
    world.pass_ms(1_000);
    assert_eq!(
        burst(&gate, (50..100).map(guess)).await,
        [0, 1, 49],
        "the back-off is over"
    );
    assert_eq!(burst(&gate, (0..50).map(guess)).await, [0, 0, 50]);
    let the_same = |_| from("10.0.0.2", Some(("anna", "wrong")));
    let [good, judged, too_soon] = burst(&gate, (0..50).map(the_same)).await;
    assert_eq!((good, judged + too_soon), (0, 50));
    assert!((3..=6).contains(&judged), "{judged} of them were checked");
    assert!(gate.common.login_queue.are_idle());
}

#[tokio::test]
async fn fleet_behind_one_address_connects_while_guesses_are_delayed() {
    let mut world = World::new();
    world.config.auth.failures_free = 2;
    let gate = world.gate();
    let anna = |_| from("10.0.0.1", Some(("anna", "secret")));
    assert_eq!(burst(&gate, (0..300).map(anna)).await, [300, 0, 0]);
    // Three wrong passwords, each followed by correct ones for another user: these reset the
    // address, but not the user name.
    let mixed = |number: u32| match number % 50 {
        0 => from("10.0.0.1", Some(("bob", "wrong"))),
        _ => anna(number),
    };
    let [good, judged, too_soon] = burst(&gate, (0..300).map(mixed)).await;
    assert_eq!((good, judged + too_soon), (294, 6));
    assert!(judged >= 3, "{judged}");
    assert!(gate.common.login_queue.are_idle());
}

#[tokio::test]
async fn concurrent_scram_proofs_count_like_sequential_guesses() {
    let mut world = World::new();
    world.config.auth.failures_free = 2;
    let gate = world.gate();
    let tries = || {
        let proof = "A".repeat(43) + "=";
        let mut exchanges = Vec::new();
        for _ in 0..30 {
            let login = from("10.0.0.1", None);
            let mut exchange = gate.exchange("SCRAM-SHA-256", &login).unwrap();
            if let Step::Continue(challenge) = exchange.step(Some("n,,n=bob,r=abc".into())) {
                let challenge = String::from_utf8(challenge.to_vec()).unwrap();
                let nonce = challenge.split(',').next().unwrap();
                exchanges.push((exchange, format!("c=biws,{nonce},p={proof}")));
            }
        }
        let last = exchanges
            .into_iter()
            .map(|(mut exchange, last)| exchange.step(Some(last.into())));
        let last: Vec<Step> = last.collect();
        let judged = last
            .iter()
            .filter(|step| **step == Step::Refuse(ReasonCode::NotAuthorized));
        (last.len(), judged.count())
    };
    assert_eq!(tries(), (30, 3));
    assert_eq!(tries(), (0, 0), "it has to wait");
    world.pass_ms(1_000);
    assert_eq!(tries(), (30, 1));
}

#[tokio::test]
async fn wrong_scram_proof_delays_only_that_user_at_that_address() {
    let mut world = World::new();
    world.config.auth.failures_free = 0;
    let gate = world.gate();
    let prove = |address: &str| {
        let mut exchange = gate.exchange("SCRAM-SHA-256", &from(address, None)).unwrap();
        let Step::Continue(challenge) = exchange.step(Some("n,,n=bob,r=abc".into())) else {
            return None;
        };
        let challenge = String::from_utf8(challenge.to_vec()).unwrap();
        let nonce = challenge.split(',').next().unwrap();
        let proof = "A".repeat(43) + "=";
        Some(exchange.step(Some(format!("c=biws,{nonce},p={proof}").into())))
    };
    assert_eq!(prove("10.0.0.1"), Some(Step::Refuse(ReasonCode::NotAuthorized)));
    assert_eq!(prove("10.0.0.1"), None, "it has to wait");
    assert!(prove("10.0.0.2").is_some());
    assert!(login(&gate, "anna", "secret").await.is_ok());
}

#[tokio::test]
async fn certificate_login_does_not_reset_failures_of_a_user() {
    let mut world = World::new();
    world.config.auth.failures_free = 0;
    let gate = world.gate();
    assert!(login(&gate, "anna", "wrong").await.is_err());
    let mut shown = from("10.0.0.1", Some(("bob", "whatever")));
    shown.certificate = Some(Arc::new(Certificate::from_proxy("device-7")));
    let accepted = gate.judge(shown.clone()).await.unwrap();
    assert_eq!(
        (accepted.principal.user.as_deref(), accepted.by.as_str()),
        (Some("device-7"), "certificate")
    );
    shown.username = Some("anna".to_owned());
    assert_eq!(gate.judge(shown).await, Err(ReasonCode::ConnectionRateExceeded));
    assert_eq!(
        login(&gate, "anna", "secret").await,
        Err(ReasonCode::ConnectionRateExceeded)
    );
}

#[tokio::test]
async fn client_ids_can_be_bound_to_users() {
    let mut world = World::new();
    world.config.auth.client_ids = ClientIds::UserPrefix;
    let gate = world.gate();
    assert_eq!(
        login(&gate, "anna", "secret").await,
        Err(ReasonCode::ClientIdentifierNotValid)
    );
    let mut own = from("10.0.0.1", Some(("anna", "secret")));
    own.client_id = "anna-1".to_owned();
    assert!(gate.judge(own).await.is_ok());
}

#[tokio::test]
async fn client_id_prefix_is_reserved_for_the_longest_matching_user() {
    let text = with_user("", "dev", &[hash("secret")]);
    let mut world = World::new().with_users(&with_user(&text, "dev-7", &[hash("seven")]));
    world.config.auth.client_ids = ClientIds::UserPrefix;
    let gate = world.gate();
    let invalid = Some(ReasonCode::ClientIdentifierNotValid);
    for (user, password, client_id, expected) in [
        ("dev", "secret", "dev-8", None),
        ("dev", "secret", "dev-7", invalid),
        ("dev", "secret", "dev-7-a", invalid),
        ("dev-7", "seven", "dev-7", None),
        ("dev-7", "seven", "dev-7-a", None),
    ] {
        let mut login = from("10.0.0.1", Some((user, password)));
        login.client_id = client_id.to_owned();
        assert_eq!(gate.judge(login).await.err(), expected, "{user} {client_id}");
    }
}

#[tokio::test]
async fn certificate_binds_the_client_id_for_every_method() {
    let mut world = World::new();
    world.config.auth.certificate_client_id = Some(CertificateName::CommonName);
    world.config.auth.client_ids = ClientIds::User;
    let gate = world.gate();
    let shown = |name: &str| Some(Arc::new(Certificate::from_proxy(name)));
    let refused = Some(ReasonCode::ClientIdentifierNotValid);
    for (user, certificate, client_id, expected) in [
        (None, shown("device-7"), "device-7", None),
        (None, shown("device-7"), "device-8", refused),
        // The certificate's name is not a valid client id.
        (None, shown(""), "", refused),
        (Some(("anna", "secret")), shown("device-7"), "device-7", None),
        // Without a certificate, `client_ids` applies.
        (Some(("anna", "secret")), None, "device-7", refused),
        (Some(("anna", "secret")), None, "anna", None),
    ] {
        let mut login = from("10.0.0.1", user);
        login.permits_anonymous = true;
        login.certificate = certificate;
        login.client_id = client_id.to_owned();
        let said = gate.judge(login).await.err();
        assert_eq!(said, expected, "{user:?} {client_id}");
    }
}

#[tokio::test]
async fn full_hashing_queue_refuses_with_server_busy() {
    let mut world = World::new();
    world.config.auth.hashing_threads = 1;
    world.config.auth.hashing_waiting_max = 1;
    let gate = world.gate();
    let held = gate
        .common
        .hashing
        .threads
        .try_turn(cluster::TenantKey::NONE)
        .unwrap();
    let waiting = login(&gate, "anna", "secret");
    tokio::pin!(waiting);
    // Polled once, so that it takes the only waiting place.
    assert!(futures_util::poll!(waiting.as_mut()).is_pending());
    assert_eq!(login(&gate, "anna", "secret").await, Err(ReasonCode::ServerBusy));
    drop(held);
    assert!(waiting.await.is_ok());
}

#[tokio::test]
async fn invalid_token_delays_neither_the_user_nor_the_address() {
    let mut world = World::new();
    world.config.auth.failures_free = 0;
    world.config.auth.jwt_keys = vec![world.write("key", "0123456789abcdef0123456789abcdef")];
    world.config.auth.jwt_algorithms = vec![JwtAlgorithm::Hs256];
    let gate = world.gate();
    let forged = "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhbm5hIiwiZXhwIjo5OTk5OTk5OTk5fQ.AAAA";
    assert_eq!(
        login(&gate, "anna", forged).await,
        Err(ReasonCode::BadUserNameOrPassword)
    );
    assert_eq!(
        login(&gate, "anna", forged).await,
        Err(ReasonCode::ConnectionRateExceeded),
        "the same token again"
    );
    assert!(
        login(&gate, "anna", "secret").await.is_ok(),
        "another login from the same address"
    );
    assert!(
        gate.judge(from("10.0.0.2", Some(("anna", "secret"))))
            .await
            .is_ok()
    );
}

#[tokio::test]
async fn scram_does_not_reveal_whether_a_user_exists() {
    let world = World::new();
    let gate = world.gate();
    assert!(gate.exchange("PLAIN", &from("10.0.0.1", None)).is_none());
    for user in ["bob", "anna", "nobody"] {
        let mut exchange = gate.exchange("SCRAM-SHA-256", &from("10.0.0.1", None)).unwrap();
        let first = format!("n,,n={user},r=abc");
        let Step::Continue(challenge) = exchange.step(Some(first.into())) else {
            panic!("{user} is challenged")
        };
        let challenge = String::from_utf8(challenge.to_vec()).unwrap();
        let nonce = challenge.split(',').next().unwrap();
        assert!(challenge.ends_with("i=4096"), "{challenge}");
        let proof = "A".repeat(43) + "=";
        let last = format!("c=biws,{nonce},p={proof}");
        assert_eq!(
            exchange.step(Some(last.into())),
            Step::Refuse(ReasonCode::NotAuthorized),
            "{user}"
        );
    }
}

#[tokio::test]
async fn reload_applies_all_files_or_none() {
    let mut world = World::new();
    world.config.access.rules = Some(world.write("rules", "allow all a/#"));
    let gate = world.gate();
    let accepted = gate
        .judge(from("10.0.0.1", Some(("anna", "secret"))))
        .await
        .unwrap();
    let generation = gate.generation();
    world.write("users", &with_user("", "anna", &[hash("new")]));
    world.write("rules", "allow nonsense");
    let error = gate.reload().unwrap_err();
    assert!(error.contains("line 1"), "{error}");
    assert_eq!(gate.generation(), generation);
    assert!(gate.still_accepts(&accepted));
    assert!(
        login(&gate, "anna", "secret").await.is_ok(),
        "the old file still applies"
    );
    world.write("rules", "");
    gate.reload().unwrap();
    assert!(gate.generation() > generation);
    assert!(!gate.still_accepts(&accepted), "the password has changed");
    assert_eq!(
        login(&gate, "anna", "secret").await,
        Err(ReasonCode::BadUserNameOrPassword)
    );
    let permissions = gate.permissions(&accepted.principal).unwrap();
    let topic = mqtt_topic::TopicName::parse("a/b".into()).unwrap();
    assert!(
        !permissions.may_publish(&topic),
        "without a rule, everything is denied"
    );
}

#[test]
fn invalid_files_are_reported() {
    let mut world = World::new();
    world.config.auth.password_file = Some(world.write("users", "anna:plain text password"));
    world.config.auth.jwt_keys = vec![world.write("key", "too short")];
    world.config.access.mosquitto_acl = Some(world.write("acl", "topic raed a"));
    let problems = file_problems(&world.config);
    let paths: Vec<&str> = problems.iter().map(|problem| problem.path.as_str()).collect();
    assert_eq!(
        paths,
        ["auth.password_file", "auth.jwt_keys", "access.mosquitto_acl"]
    );
    assert!(!format!("{problems:?}").contains("plain text"), "{problems:?}");
}

#[test]
fn public_keys_are_refused_as_hs256_secret() {
    let mut world = World::new();
    let keys = r#"[{"kty":"EC","crv":"P-256","kid":"1","x":"f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU"}]"#;
    world.config.auth.jwt_keys = vec![world.write("keys.json", keys)];
    world.config.auth.jwt_algorithms = vec![JwtAlgorithm::Hs256, JwtAlgorithm::Es256];
    let problems = file_problems(&world.config);
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert!(
        problems[0].to_string().contains("not like a secret"),
        "{problems:?}"
    );
}

/// Adds a listener with its own users and rules to one that uses `[auth]` and `[access]`.
fn with_own_listener(world: &mut World) -> Gates {
    world.config.listeners = vec![
        Listener::default(),
        Listener {
            name: "guests".to_owned(),
            password_file: Some(world.write("guests", &with_user("", "dora", &[hash("door")]))),
            rules: Some(world.write("guest-rules", "allow all guests/#\n")),
            ..Listener::default()
        },
    ];
    world.config.listeners[0].name = "mqtt".to_owned();
    world.gate()
}

fn at(listener: &str, user: &str, password: &str) -> Login {
    Login {
        listener: listener.into(),
        ..from("10.0.0.1", Some((user, password)))
    }
}

#[tokio::test]
async fn listener_with_own_users_accepts_only_those() {
    let mut world = World::new();
    let gates = with_own_listener(&mut world);
    let anna = gates.judge(at("mqtt", "anna", "secret")).await.unwrap();
    let dora = gates.judge(at("guests", "dora", "door")).await.unwrap();
    for (listener, user, password) in [("guests", "anna", "secret"), ("mqtt", "dora", "door")] {
        let refused = gates.judge(at(listener, user, password)).await;
        assert_eq!(refused, Err(ReasonCode::BadUserNameOrPassword), "{user}");
    }
    assert!(gates.permissions(&anna.principal).is_none());
    let topic = |name: &str| TopicName::parse(name.into()).unwrap();
    let permissions = gates.permissions(&dora.principal).unwrap();
    assert!(permissions.may_publish(&topic("guests/a")) && !permissions.may_publish(&topic("a")));
    assert!(gates.still_accepts(&anna) && gates.still_accepts(&dora));
}

#[tokio::test]
async fn mistake_in_one_listeners_file_blocks_the_whole_reload() {
    let mut world = World::new();
    let gates = with_own_listener(&mut world);
    world.write("users", "");
    world.write("guest-rules", "allow everything\n");
    assert!(gates.reload().is_err());
    assert!(gates.judge(at("mqtt", "anna", "secret")).await.is_ok());
    world.write("guest-rules", "allow all #\n");
    gates.reload().unwrap();
    assert!(gates.judge(at("mqtt", "anna", "secret")).await.is_err());
    let problems = file_problems(&Config {
        listeners: vec![Listener {
            rules: Some("nowhere".into()),
            ..Listener::default()
        }],
        ..Config::default()
    });
    assert_eq!(problems[0].path, "listeners[0].rules");
}
