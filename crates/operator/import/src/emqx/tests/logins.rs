//! HTTP services, tokens, and the subscriptions at a login.

use config::{AuthMethod, ServiceMethod, ServicePreset};

use super::*;

const LOGIN: &str = r#"{mechanism = password_based, backend = http, url = "http://auth.example/login"
    headers {X-Api-Key = sesame}, body {name = "${username}", pass = "a&b ${password}"}}"#;
const TOPICS: &str =
    r#"{type = http, url = "http://auth.example/acl", body {t = "${topic}", p = "${password}"}}"#;
const JWT: &str = "{mechanism = jwt, secret = 0123456789abcdef0123456789abcdef}";

fn with(conf: &str, files: &[(&str, &str)]) -> Imported {
    let conf = conf
        .replace("LOGIN", LOGIN)
        .replace("TOPICS", TOPICS)
        .replace("JWT", JWT);
    imported(
        &conf.replace(
            "BUILT_IN",
            "{mechanism = password_based, backend = built_in_database}",
        ),
        files,
    )
}

#[test]
fn service_gets_the_same_fields_and_its_secret_from_a_file() {
    let conf =
        "authentication = [LOGIN]\nauthorization {sources = [TOPICS], no_match = deny, cache.ttl = 7s}\n";
    let mut result = with(conf, &[]).clean();
    let config = result.config();
    assert_eq!(config.auth.order, [AuthMethod::Http, AuthMethod::Password]);
    assert_eq!(config.listeners[0].allow_anonymous, Some(false));
    let http = config.auth.http;
    assert_eq!(
        http.body.unwrap(),
        r#"{"name":"${username}","pass":"a&b ${password}"}"#
    );
    assert!(http.insecure && !http.allow_ignored_topics && http.headers.is_empty());
    assert_eq!(http.allow_for.get().as_secs(), 7);
    assert_eq!(result.file("service-token"), "sesame\n");
    assert!(result.output.is_private);

    let by_get = format!("{conf}authentication.1.method = get\nauthorization.sources.1.method = get");
    let http = with(&by_get, &[]).clean().config().auth.http;
    assert_eq!(http.body.unwrap(), "name=${username}&pass=a%26b%20${password}");
    assert_eq!(http.topic_body.unwrap(), "p=%24%7Bpassword%7D&t=${topic}");
}

#[test]
fn https_gets_a_ca_and_logins_alone_are_not_cached() {
    let conf = "authentication = [LOGIN]\nauthentication.1 {url = \"https://auth.example/\", \
                request_timeout = 5m, ssl {verify = verify_peer, cacertfile = etc/ca.pem}}";
    let http = with(conf, &[]).clean().config().auth.http;
    assert!(http.ca.unwrap().ends_with("etc/ca.pem") && !http.insecure);
    assert!(http.allow_for.get().is_zero());
}

#[test]
fn only_rules_that_preceded_the_service_decide_before_it() {
    let allow = "{allow, all, all, [\"a\"]}.";
    let deny = "{deny, all, all, [\"a\"]}. {allow, all}.";
    for (sources, acl, rules, allows_ignored) in [
        ("TOPICS", allow, None, true),
        ("TOPICS, {type = file}", allow, None, true),
        ("TOPICS, {type = file}", deny, None, false),
        ("TOPICS, {type = file}", "{deny, all}.", None, false),
        ("{type = file}, TOPICS", allow, Some("allow all a\n"), true),
        ("{type = file}, TOPICS", deny, Some("deny all a\n"), true),
    ] {
        let mut result = with(
            &format!("authorization.sources = [{sources}]"),
            &[USERS, ("etc/acl.conf", acl)],
        );
        let config = result.config();
        let written = config
            .access
            .rules
            .map(|_| result.file("rules").split_once('\n').unwrap().1);
        assert_eq!(written, rules, "{sources} {acl}");
        assert!(config.auth.http.checks_topics());
        assert_eq!(
            config.auth.http.allow_ignored_topics, allows_ignored,
            "{sources} {acl}"
        );
    }
    let mut closed = with(
        "authorization.sources = [{type = file}, TOPICS]",
        &[("etc/acl.conf", "{deny, all}.")],
    );
    assert!(!closed.config().auth.http.checks_topics());
    closed.decides("anna", &[], &["pub a"]);
}

#[test]
fn lost_restrictions_are_errors() {
    for (more, words) in [
        (
            "authorization.sources.1.body.s = \"${cert_subject}\"",
            "cert_subject",
        ),
        ("authorization.sources.1.precondition = x", "precondition"),
        ("authorization.sources.1.future_lock = x", "future_lock"),
        ("authorization.sources.1.headers.x-api-key = other", "headers"),
        (
            "authorization.sources.1.url = \"http://other.example/\"",
            "headers",
        ),
        ("authorization.sources.1.method = put", "topic_method"),
        ("authorization.sources = [TOPICS, TOPICS]", "sources.2"),
        (
            "authentication = [{mechanism = scram}, LOGIN]",
            "authentication.1",
        ),
        ("authentication = [BUILT_IN, LOGIN]", "authentication.1"),
    ] {
        with(
            &format!("authentication = [LOGIN]\nauthorization.sources = [TOPICS]\n{more}"),
            &[],
        )
        .reports("error", words);
    }
    with(
        "authentication = [LOGIN]\nlisteners.tcp.default.enable_authn = quick_deny_anonymous",
        &[],
    )
    .reports("warning", "listener is left out");
}

#[test]
fn token_with_the_name_of_a_superuser_gains_nothing() {
    let files = [
        ("users", "user_id,password,is_superuser\nanna,x,true\n"),
        ("etc/acl.conf", "{deny, all}."),
    ];
    let result = with("authentication = [JWT, BUILT_IN]", &files);
    result.reports("warning", "no longer a superuser");
    result.decides("anna", &[], &["pub a"]);
}

#[test]
fn tokens_are_accepted_only_with_all_their_checks() {
    let auth = |more: &str| {
        with(
            &format!("authentication = [JWT]\nauthentication.1 {{{more}}}"),
            &[],
        )
        .config()
        .auth
    };
    let checked = auth("verify_claims {iss = us, name = \"${username}\"}");
    assert_eq!(checked.jwt_issuer.unwrap(), "us");
    assert_eq!(checked.jwt_user_claim, "name");
    assert_eq!(checked.jwt_audience.unwrap(), "*");
    assert_eq!(
        auth("verify_claims = [{name = aud, value = mqtt}]")
            .jwt_audience
            .unwrap(),
        "mqtt"
    );
    let binary = api::encoding::to_base64(&[0xfb; 32]);
    assert!(auth(&format!("secret = \"{binary}\", secret_base64_encoded = true")).has_tokens());
    let by_url =
        "secret = null, use_jwks = true, ssl.cacertfile = etc/ca.pem, endpoint = \"https://id.example/\"";
    assert!(auth(by_url).has_tokens());
    for more in [
        "verify_claims.role = device",
        "verify_claims.aud = \"*\"",
        "verify_claims.sub = \"${clientid}\"",
        "acl_claim_name = rights",
        "from = username",
        "secret = short",
        "use_jwks = true",
        &by_url.replace("https", "http"),
    ] {
        assert!(!auth(more).has_tokens(), "{more}");
    }
}

#[test]
fn plugins_of_version_4_are_converted() {
    let conf = "listener.tcp.a = 1883\nacl_nomatch = deny\nmodule.subscription = on\n\
                module.subscription.1.topic = to/%c\nmodule.subscription.1.qos = 2";
    let http = "auth.http.auth_req = http://localhost/a\nauth.http.auth_req.params = u=%u\n\
                auth.http.auth_req.headers.content_type = application/json\n\
                auth.http.super_req.url = http://localhost/s\nauth.http.acl_req = http://localhost/t\n\
                auth.http.acl_req.method = get\nauth.http.acl_req.params = a=%A,t=%t";
    let jwt = "auth.jwt.secret = 0123456789abcdef0123456789abcdef\nauth.jwt.verify_claims = on\n\
               auth.jwt.verify_claims.name = %u";
    let loading = |plugins| {
        imported(
            conf,
            &[
                ("data/loaded_plugins", plugins),
                ("etc/plugins/emqx_auth_http.conf", http),
                ("etc/plugins/emqx_auth_jwt.conf", jwt),
            ],
        )
    };
    let config = loading("emqx_auth_http.").clean().config();
    assert_eq!(config.mqtt.auto_subscribe, ["to/${client} qos=2"]);
    let service = config.auth.http;
    assert!(service.preset == ServicePreset::Emqx4 && service.topic_method == ServiceMethod::Get);
    assert!(service.superuser_url.is_some() && config.access.rules.is_none());
    assert_eq!(service.body.unwrap(), r#"{"u":"${user}"}"#);
    assert_eq!(service.topic_body.unwrap(), "a=${access}&t=${topic}");
    assert_eq!(loading("emqx_auth_jwt.").config().auth.jwt_user_claim, "name");
    loading("emqx_auth_jwt.\nemqx_auth_http.").reports("error", "order");
    imported(conf, &[("data/loaded_plugins", "emqx_auth_http.")]).reports("error", "auth_req");
}

#[test]
fn automatic_subscriptions_keep_their_options() {
    let conf =
        r#"auto_subscribe.topics = [{topic = "a b/${clientid}", rh = 2, nl = 1}, {topic = "${host}"}]"#;
    let mut result = imported(conf, &[USERS]);
    result.reports("warning", "${host}");
    assert_eq!(
        result.config().mqtt.auto_subscribe,
        ["\"a b/${client}\" qos=0 no_local no_retained"]
    );
}
