//! Logins decided by an authentication service, and fetched keys, with a local HTTP server and a
//! clock that the tests control.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use config::{JwtAlgorithm, TimeSpan};
use mqtt_codec::ReasonCode;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

use super::tests::{Judge, World, from, login};
use super::*;
use crate::auth::Secret;

/// Response of the server.
#[derive(Clone)]
enum Reply {
    Answer(&'static str),
    Status(u16),
    /// These bytes. The connection stays open.
    Raw(&'static str),
    /// These bytes, and the end of the connection.
    Last(&'static str),
    /// Allows the first request of a connection. The second one gets these bytes and the end of the
    /// connection, as if it had crossed the server's idle timeout.
    Stale(&'static str),
    /// No response at all.
    Silence,
    /// This body, once notified.
    Later(&'static str, Arc<Notify>),
}

/// An authentication service; it stops with the test's runtime.
struct Server {
    address: SocketAddr,
    reply: Arc<Mutex<Reply>>,
    /// Bodies of the requests received so far.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    async fn start(reply: Reply) -> Self {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self {
            address: socket.local_addr().unwrap(),
            reply: Arc::new(Mutex::new(reply)),
            requests: Arc::default(),
        };
        let (reply, requests) = (Arc::clone(&server.reply), Arc::clone(&server.requests));
        tokio::spawn(async move {
            while let Ok((stream, _)) = socket.accept().await {
                tokio::spawn(serve(stream, Arc::clone(&reply), Arc::clone(&requests)));
            }
        });
        server
    }

    fn set_reply(&self, reply: Reply) {
        *self.reply.lock() = reply;
    }

    fn count(&self) -> usize {
        self.requests.lock().len()
    }

    fn last(&self) -> String {
        self.requests.lock().last().cloned().unwrap_or_default()
    }

    async fn requests(&self, count: usize) {
        let wait = async {
            while self.count() < count {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), wait).await.unwrap();
    }

    fn url(&self) -> String {
        format!("http://{}/who", self.address)
    }

    /// A world with this service in addition to the password file.
    fn world(&self) -> World {
        let mut world = World::new();
        world.config.auth.http.url = Some(self.url());
        world
    }
}

async fn serve(mut stream: TcpStream, reply: Arc<Mutex<Reply>>, requests: Arc<Mutex<Vec<String>>>) {
    let mut input = Vec::new();
    for number in 1.. {
        let Some(body) = request(&mut stream, &mut input).await else {
            return;
        };
        requests.lock().push(body);
        let reply = reply.lock().clone();
        let (status, body) = match reply {
            Reply::Answer(body) => (200, body),
            Reply::Status(status) => (status, ""),
            Reply::Stale(_) if number == 1 => (200, r#"{"result":"allow"}"#),
            Reply::Last(bytes) | Reply::Stale(bytes) => {
                return stream.write_all(bytes.as_bytes()).await.unwrap();
            }
            Reply::Raw(bytes) => {
                stream.write_all(bytes.as_bytes()).await.unwrap();
                continue;
            }
            Reply::Silence => std::future::pending().await,
            Reply::Later(body, time) => {
                time.notified().await;
                (200, body)
            }
        };
        let head = format!(
            "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        if stream.write_all(head.as_bytes()).await.is_err() {
            return;
        }
    }
}

/// Reads the body of the next request.
async fn request(stream: &mut TcpStream, input: &mut Vec<u8>) -> Option<String> {
    loop {
        let text = String::from_utf8_lossy(input).into_owned();
        if let Some((head, rest)) = text.split_once("\r\n\r\n") {
            let length = head
                .lines()
                .find_map(|line| {
                    line.to_ascii_lowercase()
                        .strip_prefix("content-length: ")?
                        .parse()
                        .ok()
                })
                .unwrap_or(0);
            if rest.len() >= length {
                input.drain(..head.len() + 4 + length);
                return Some(rest[..length].to_owned());
            }
        }
        if stream.read_buf(input).await.ok()? == 0 {
            return None;
        }
    }
}

const WRONG: Result<Option<String>, ReasonCode> = Err(ReasonCode::BadUserNameOrPassword);
const UNAVAILABLE: Result<Option<String>, ReasonCode> = Err(ReasonCode::ServerUnavailable);

fn accepted(user: &str) -> Result<Option<String>, ReasonCode> {
    Ok(Some(user.to_owned()))
}

#[tokio::test]
async fn service_is_asked_about_users_not_in_the_password_file() {
    let server = Server::start(Reply::Answer(
        r#"{"result":"allow","user":"carl-7","groups":["ops"],"claims":{"site":7}}"#,
    ))
    .await;
    let world = server.world();
    let gate = world.gate();
    assert_eq!(login(&gate, "anna", "secret").await, accepted("anna"));
    assert_eq!(
        login(&gate, "anna", "wrong").await,
        WRONG,
        "she is in the password file"
    );
    assert_eq!(server.count(), 0);
    let accepted_login = gate
        .judge(from("10.0.0.1", Some(("carl", "pass \"word\""))))
        .await
        .unwrap();
    assert_eq!(
        (
            accepted_login.by.as_str(),
            accepted_login.principal.user.as_deref()
        ),
        ("http", Some("carl-7"))
    );
    assert_eq!(accepted_login.principal.groups, ["ops"]);
    assert_eq!(accepted_login.principal.claims["site"], ["7"]);
    assert_eq!(
        server.last(),
        r#"{"client_id":"c-1","user":"carl","password":"pass \"word\"","address":"10.0.0.1","listener":"mqtt","protocol":"tcp"}"#
    );
    server.set_reply(Reply::Answer(r#"{"result":"allow","expires_in_s":60}"#));
    let accepted_login = gate.judge(from("10.0.0.1", Some(("dora", "x")))).await.unwrap();
    assert_eq!(
        accepted_login.principal.user.as_deref(),
        Some("dora"),
        "the user name in CONNECT"
    );
    assert_eq!(accepted_login.expires_at_ms, Some(1_060_000));
    server.set_reply(Reply::Answer(r#"{"result":"deny"}"#));
    assert_eq!(login(&gate, "eve", "x").await, WRONG);
    // The service is not asked about clients without credentials.
    let requests = server.count();
    assert_eq!(
        gate.judge(from("10.0.0.1", None)).await,
        Err(ReasonCode::NotAuthorized)
    );
    assert_eq!(server.count(), requests);
}

#[tokio::test]
async fn ignore_continues_with_the_next_method_and_deny_is_final() {
    let server = Server::start(Reply::Answer(r#"{"result":"ignore"}"#)).await;
    let mut world = server.world();
    world.config.auth.order = vec![AuthMethod::Http, AuthMethod::Password];
    let gate = world.gate();
    assert_eq!(login(&gate, "anna", "secret").await, accepted("anna"));
    assert_eq!(server.count(), 1);
    assert_eq!(login(&gate, "nobody", "x").await, WRONG);
    server.set_reply(Reply::Answer(r#"{"result":"deny"}"#));
    assert_eq!(login(&gate, "bob", "pencil").await, WRONG, "a denial is final");
}

#[tokio::test]
async fn answers_are_cached_until_expiry_or_reload() {
    let server = Server::start(Reply::Answer(r#"{"result":"allow"}"#)).await;
    let world = server.world();
    let gate = world.gate();
    for _ in 0..3 {
        assert_eq!(login(&gate, "carl", "right").await, accepted("carl"));
    }
    assert_eq!(server.count(), 1);
    server.set_reply(Reply::Answer(r#"{"result":"deny"}"#));
    assert_eq!(
        login(&gate, "carl", "other").await,
        WRONG,
        "another password is another cache key"
    );
    assert_eq!(login(&gate, "carl", "right").await, accepted("carl"));
    assert_eq!(server.count(), 2);
    world.pass_ms(5_000);
    assert_eq!(login(&gate, "carl", "other").await, WRONG);
    assert_eq!(server.count(), 3, "a denial holds for five seconds");
    gate.reload().unwrap();
    assert_eq!(login(&gate, "carl", "right").await, WRONG);
    assert_eq!(server.count(), 4);
    server.set_reply(Reply::Answer(r#"{"result":"allow"}"#));
    world.pass_ms(60_000);
    assert_eq!(login(&gate, "carl", "right").await, accepted("carl"));
}

#[tokio::test]
async fn failing_service_is_paused_and_clients_are_refused() {
    let server = Server::start(Reply::Status(415)).await;
    let mut world = server.world();
    world.config.auth.http.failures_max = 2;
    // If the service cannot decide, no other method is tried: the service might have denied the
    // client.
    world.config.auth.order = vec![AuthMethod::Http, AuthMethod::Password];
    let gate = world.gate();
    assert_eq!(login(&gate, "anna", "secret").await, UNAVAILABLE);
    server.set_reply(Reply::Answer("it is fine"));
    assert_eq!(login(&gate, "bob", "pencil").await, UNAVAILABLE);
    assert_eq!(server.count(), 2);
    server.set_reply(Reply::Answer(r#"{"result":"allow"}"#));
    assert_eq!(login(&gate, "anna", "secret").await, UNAVAILABLE);
    assert_eq!(server.count(), 2, "the circuit breaker is open");
    world.pass_ms(10_000);
    assert_eq!(login(&gate, "anna", "secret").await, accepted("anna"));
    assert_eq!(login(&gate, "carl", "x").await, accepted("carl"));
    assert_eq!(server.count(), 4);
}

#[tokio::test]
async fn answers_about_one_user_do_not_lock_out_others() {
    let redirect = "HTTP/1.1 302 Found\r\nLocation: /login?secret\r\nContent-Length: 0\r\n\r\n";
    let cut_off = "HTTP/1.1 401 Unauthorized\r\nContent-Length: 99\r\n\r\n<html>";
    let invalid_acl = r#"{"result":"allow","acl":[{"ipaddr":"10.0.0.0/8"}]}"#;
    let (wrong, unavailable) = (ReasonCode::BadUserNameOrPassword, ReasonCode::ServerUnavailable);
    for (reply, reason_code, reason) in [
        (Reply::Status(401), wrong, "status 401"),
        (Reply::Status(403), wrong, "status 403"),
        (Reply::Status(404), wrong, "status 404"),
        (Reply::Raw("HTTP/1.1 204 No Content\r\n\r\n"), wrong, "status 204"),
        (Reply::Last(cut_off), wrong, "status 401"),
        (Reply::Answer(invalid_acl), wrong, "\"ipaddr\" is not supported"),
        (Reply::Status(429), ReasonCode::ServerBusy, "status 429"),
        (Reply::Status(500), unavailable, "status 500"),
        (Reply::Answer("no"), unavailable, "in JSON"),
        (Reply::Raw(redirect), unavailable, "redirect to \"/login\""),
    ] {
        let server = Server::start(reply).await;
        let gate = server.world().gate();
        for attempt in 0..6 {
            let password = attempt.to_string();
            let denial = gate
                .login(from("10.0.0.1", Some(("eve", &password))))
                .await
                .unwrap_err();
            let cause = denial.cause.unwrap();
            assert!(
                denial.reason_code == reason_code && cause.reason.contains(reason),
                "{cause:?}"
            );
        }
        server.set_reply(Reply::Answer(r#"{"result":"allow"}"#));
        assert_eq!(login(&gate, "carl", "x").await, accepted("carl"), "{reason}");
    }
}

#[tokio::test]
async fn refusals_of_many_users_do_not_open_the_circuit_but_an_outage_does() {
    for (status, expected) in [
        (401, accepted("carl")),
        (429, accepted("carl")),
        (503, UNAVAILABLE),
    ] {
        let server = Server::start(Reply::Status(status)).await;
        let gate = server.world().gate();
        for number in 0..5 {
            assert!(login(&gate, &format!("user-{number}"), "x").await.is_err());
        }
        server.set_reply(Reply::Answer(r#"{"result":"allow"}"#));
        assert_eq!(login(&gate, "carl", "x").await, expected, "{status}");
    }
}

#[tokio::test]
async fn every_framing_and_end_of_a_connection_is_understood() {
    for reply in [
        Reply::Raw(
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\na\r\n{\"result\":\r\n8;x=y\r\n\"allow\"}\r\n0\r\nA: b\r\n\r\n",
        ),
        Reply::Raw(
            "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200\r\ncontent-length: 18\r\n\r\n{\"result\":\"allow\"}",
        ),
        Reply::Last("HTTP/1.0 200 OK\r\n\r\n{\"result\":\"allow\"}"),
        Reply::Last(
            "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 18\r\n\r\n{\"result\":\"allow\"}",
        ),
        Reply::Last("HTTP/1.1 200 OK\r\nContent-Length: 18\r\n\r\n{\"result\":\"allow\"}"),
        Reply::Stale(""),
        Reply::Stale("HTTP/1.1 408 Request Time-out\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"),
    ] {
        let is_stale = matches!(reply, Reply::Stale(_));
        let server = Server::start(reply).await;
        let gate = server.world().gate();
        for user in ["carl", "dora", "emil", "fritz"] {
            assert_eq!(login(&gate, user, "x").await, accepted(user));
        }
        assert!(!is_stale || server.count() > 4, "a request was repeated");
    }
}

#[tokio::test]
async fn cached_answers_keep_their_acl_and_end_with_their_expiry() {
    let answer = r#"{"result":"allow","expire_at":1030,"acl":{"pub":["own/${username}"]}}"#;
    let server = Server::start(Reply::Answer(answer)).await;
    let world = server.world();
    let gate = world.gate();
    for _ in 0..2 {
        let accepted_login = gate.judge(from("10.0.0.1", Some(("carl", "x")))).await.unwrap();
        assert_eq!(
            (accepted_login.expires_at_ms, server.count()),
            (Some(1_030_000), 1)
        );
        let permissions = gate.permissions(&accepted_login.principal).unwrap();
        let may = |topic: &str| permissions.may_publish(&TopicName::parse(topic.into()).unwrap());
        assert!(may("own/carl") && !may("own/dora"));
        world.pass_ms(15_000);
    }
    assert_eq!((login(&gate, "carl", "x").await, server.count()), (WRONG, 2));
}

#[tokio::test]
async fn silent_or_unreachable_service_refuses_after_the_timeout() {
    let server = Server::start(Reply::Silence).await;
    let mut world = server.world();
    world.config.auth.http.timeout = TimeSpan::from_millis(50);
    assert_eq!(login(&world.gate(), "carl", "x").await, UNAVAILABLE);
    assert_eq!(server.count(), 1);
    let nobody = TcpListener::bind("127.0.0.1:0").await.unwrap();
    world.config.auth.http.url = Some(format!("http://{}/", nobody.local_addr().unwrap()));
    drop(nobody);
    assert_eq!(login(&world.gate(), "carl", "x").await, UNAVAILABLE);
}

#[tokio::test]
async fn full_request_slots_refuse_with_server_busy_without_tripping_the_breaker() {
    let server = Server::start(Reply::Answer(r#"{"result":"allow"}"#)).await;
    let mut world = server.world();
    world.config.auth.http.timeout = TimeSpan::from_millis(50);
    world.config.auth.http.failures_max = 1;
    let gate = world.gate();
    let slots = &gate.common.service.as_ref().unwrap().request_slots;
    slots.set_slots(0);
    for _ in 0..3 {
        assert_eq!(login(&gate, "carl", "x").await, Err(ReasonCode::ServerBusy));
    }
    assert_eq!(server.count(), 0);
    slots.set_slots(1);
    assert_eq!(login(&gate, "carl", "x").await, accepted("carl"));
}

#[tokio::test]
async fn one_address_cannot_occupy_all_request_slots() {
    let server = Server::start(Reply::Silence).await;
    let mut world = server.world();
    world.config.auth.failures_free = 1;
    world.config.auth.http.requests_max = 3;
    let gate = world.gate();
    let strangers: Vec<_> = (0..20)
        .map(|number| {
            let (gate, user) = (gate.clone(), format!("user-{number}"));
            tokio::spawn(async move { gate.judge(from("10.0.0.9", Some((&user, "x")))).await })
        })
        .collect();
    server.requests(2).await;
    server.set_reply(Reply::Answer(r#"{"result":"allow"}"#));
    assert_eq!(login(&gate, "carl", "x").await, accepted("carl"));
    assert_eq!(server.count(), 3, "two from the other address, and this one");
    for stranger in strangers {
        stranger.abort();
    }
}

#[tokio::test]
async fn denied_client_is_not_accepted_as_anonymous() {
    let server = Server::start(Reply::Answer(r#"{"result":"deny"}"#)).await;
    let mut world = server.world();
    world.config.auth.order = vec![AuthMethod::Http];
    let gate = world.gate();
    let shown = || {
        let mut login = from("10.0.0.1", None);
        login.permits_anonymous = true;
        login.certificate = Some(Arc::new(access::Certificate::from_proxy("device-7")));
        login
    };
    assert_eq!(gate.judge(shown()).await, Err(ReasonCode::BadUserNameOrPassword));
    gate.reload().unwrap();
    server.set_reply(Reply::Answer(r#"{"result":"ignore"}"#));
    assert_eq!(gate.judge(shown()).await.unwrap().by.as_str(), "anonymous");
}

#[tokio::test]
async fn answer_pending_during_a_reload_is_not_cached() {
    let time = Arc::new(Notify::new());
    let server = Server::start(Reply::Later(r#"{"result":"allow"}"#, Arc::clone(&time))).await;
    let world = server.world();
    let gate = world.gate();
    let asks = {
        let gate = gate.clone();
        tokio::spawn(async move { login(&gate, "carl", "x").await })
    };
    server.requests(1).await;
    server.set_reply(Reply::Answer(r#"{"result":"deny"}"#));
    gate.reload().unwrap();
    time.notify_one();
    assert_eq!(
        asks.await.unwrap(),
        accepted("carl"),
        "the answer was given before the reload"
    );
    assert_eq!(login(&gate, "carl", "x").await, WRONG);
    assert_eq!(server.count(), 2);
}

/// The ES256 key of the example in RFC 7515, appendix A.3, with a key id.
const KEYS: &str = r#"{"keys":[{"kty":"EC","crv":"P-256","kid":"one","x":"f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU","y":"x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"}]}"#;

fn with_token(header: &str) -> Login {
    // The signature is invalid: the tests only check whether there is a key to verify it. The user
    // name is not in the password file, since a known user is authenticated by password only.
    let mut login = from("10.0.0.1", Some(("token", "")));
    login.password = Some(Secret(bytes::Bytes::from(format!("{header}.e30.AAAA"))));
    login
}

/// Headers `{"alg":"ES256","kid":"one"}` and the same with `two`.
const KID_ONE: &str = "eyJhbGciOiJFUzI1NiIsImtpZCI6Im9uZSJ9";
const KID_TWO: &str = "eyJhbGciOiJFUzI1NiIsImtpZCI6InR3byJ9";

#[tokio::test]
async fn keys_are_fetched_at_start_and_for_unknown_key_ids_at_a_limited_rate() {
    let server = Server::start(Reply::Status(503)).await;
    let mut world = World::new();
    world.config.auth.password_file = None;
    world.config.auth.jwt_keys_url = Some(server.url());
    world.config.auth.jwt_algorithms = vec![JwtAlgorithm::Es256];
    let gate = world.gate();
    let upkeep = tokio::spawn(gate.upkeep());
    let fetches = |count: usize| {
        let server = &server;
        async move {
            let wait = async {
                while server.count() < count {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(10), wait).await.unwrap();
        }
    };
    // Without keys, a token cannot be verified.
    assert_eq!(
        gate.judge(with_token(KID_ONE)).await,
        Err(ReasonCode::ServerUnavailable)
    );
    assert_eq!(server.count(), 1, "the login waits for the first fetch");
    assert_eq!(
        gate.judge(with_token(KID_ONE)).await,
        Err(ReasonCode::ServerUnavailable)
    );
    assert_eq!(server.count(), 1, "no second fetch within ten seconds");
    upkeep.abort();

    server.set_reply(Reply::Answer(KEYS));
    let key_sets = KeySets::with(
        "auth",
        Duration::from_secs(3600),
        Duration::from_millis(20),
        Arc::new(cluster::SystemClock::default()),
        [metrics::Counter::noop(), metrics::Counter::noop()],
    );
    let key_sets = Arc::new(key_sets);
    let running = Arc::clone(&key_sets);
    let client = key_sets::client(&world.config.auth).unwrap();
    let upkeep = tokio::spawn(async move { running.run(|| client.clone()).await });
    fetches(2).await;
    key_sets.fetch_unknown_key().await;
    assert_eq!(key_sets.keys().algorithms().count(), 1);
    server.set_reply(Reply::Status(500));
    let before = server.count();
    key_sets.refresh();
    fetches(before + 2).await;
    assert_eq!(
        key_sets.keys().algorithms().count(),
        1,
        "the previous keys stay in use"
    );
    assert!(key_sets.are_known());
    upkeep.abort();
}

#[tokio::test]
async fn tokens_are_verified_with_fetched_keys() {
    let server = Server::start(Reply::Answer(KEYS)).await;
    let mut world = World::new();
    world.config.auth.jwt_keys_url = Some(server.url());
    world.config.auth.jwt_algorithms = vec![JwtAlgorithm::Es256];
    let gate = world.gate();
    let upkeep = tokio::spawn(gate.upkeep());
    assert_eq!(
        gate.judge(with_token(KID_TWO)).await,
        Err(ReasonCode::BadUserNameOrPassword)
    );
    assert_eq!(
        gate.judge(with_token(KID_ONE)).await,
        Err(ReasonCode::BadUserNameOrPassword)
    );
    assert_eq!(login(&gate, "anna", "secret").await, accepted("anna"));
    assert_eq!(server.count(), 1);
    upkeep.abort();
}

#[tokio::test]
async fn timeouts_lower_the_number_of_requests() {
    let server = Server::start(Reply::Silence).await;
    let mut world = server.world();
    world.config.auth.http.timeout = TimeSpan::from_millis(50);
    world.config.auth.http.requests_max = 8;
    let gate = world.gate();
    for _ in 0..3 {
        assert_eq!(login(&gate, "carl", "x").await, UNAVAILABLE);
    }
    let slots = &gate.common.service.as_ref().unwrap().request_slots;
    let turns: Vec<_> = std::iter::from_fn(|| slots.try_turn(cluster::TenantKey::NONE)).collect();
    assert_eq!(turns.len(), 5);
}

#[tokio::test]
async fn denied_client_ids_do_not_lock_out_a_fleet_with_one_password() {
    let server = Server::start(Reply::Answer(r#"{"result":"deny"}"#)).await;
    let gate = server.world().gate();
    for number in 0..30 {
        let mut retired = from("10.0.0.1", Some(("fleet", "secret")));
        retired.client_id = format!("retired-{number}");
        assert_eq!(gate.judge(retired).await, Err(ReasonCode::BadUserNameOrPassword));
    }
    server.set_reply(Reply::Answer(r#"{"result":"allow"}"#));
    assert_eq!(login(&gate, "fleet", "secret").await, accepted("fleet"));
}
