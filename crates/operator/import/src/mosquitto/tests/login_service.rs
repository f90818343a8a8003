//! Conversions of configurations that load the plugin mosquitto-go-auth.

use config::{AuthMethod, DeniedWill, ServicePreset};

use super::{Severity, imported, lines, refused_lines};

const LISTENER: &str = "listener 1884 127.0.0.1\n";
const PLUGIN: &str = "auth_plugin /mosquitto/go-auth.so\nauth_opt_backends http\n\
    auth_opt_http_host auth.example\nplugin_opt_http_port 8000\n\
    auth_opt_http_getuser_uri /user\nauth_opt_http_aclcheck_uri /acl\n";

/// A configuration whose further lines begin at number 8.
fn with(more: &str) -> String {
    format!("{LISTENER}{PLUGIN}{more}\n")
}

#[test]
fn the_http_back_end_becomes_the_login_service() {
    let (config, findings) = imported(&with(
        "allow_anonymous true\nauth_opt_http_response_mode json\nauth_opt_http_params_mode form\n\
         auth_opt_cache true\nauth_opt_acl_cache_seconds 300\nauth_opt_http_timeout 0\n\
         auth_opt_http_user_agent broker\nauth_opt_log_level debug\nauth_opt_check_prefix false",
    ));
    let service = &config.auth.http;
    assert_eq!(service.preset, ServicePreset::GoAuthJson);
    assert!(service.share_in_topic);
    assert_eq!(service.url.as_deref(), Some("http://auth.example:8000/user"));
    assert_eq!(
        service.publish_url.as_deref(),
        Some("http://auth.example:8000/acl")
    );
    assert_eq!(service.subscribe_url, service.publish_url);
    assert!(service.topic_body.as_ref().unwrap().starts_with("acc=${acc}&"));
    assert_eq!(service.headers["user-agent"], "broker");
    assert_eq!(service.allow_for.get().as_secs(), 30);
    assert_eq!(service.timeout.get().as_secs(), 60);
    assert_eq!(config.listeners[0].allow_anonymous, Some(false));
    assert_eq!(config.auth.denied_will, DeniedWill::Drop);
    assert_eq!(lines(&findings, Severity::Warning), [2], "{findings}");
}

#[test]
fn disabled_superusers_stay_disabled() {
    for (line, has_superusers) in [
        ("", true),
        ("auth_opt_disable_superuser true", false),
        ("auth_opt_http_register user, acl", false),
    ] {
        let (config, _) = imported(&with(&format!("auth_opt_http_superuser_uri /root\n{line}")));
        assert_eq!(config.auth.http.superuser_url.is_some(), has_superusers, "{line}");
    }
}

#[test]
fn a_certificate_does_not_replace_the_service() {
    let text = with("cafile ca.pem\ncertfile cert.pem\nkeyfile key.pem\nrequire_certificate true");
    assert_eq!(imported(&text).0.auth.order, [AuthMethod::Http]);
}

#[test]
fn checks_that_would_be_lost_are_errors() {
    for line in [
        "auth_opt_backends http, files",
        "auth_opt_http_method GET",
        "auth_opt_http_register user",
        "auth_opt_acl_cache_seconds soon",
        "auth_opt_check_prefix true",
        "auth_opt_use_clientid_as_username true",
        "password_file users",
        "acl_file acl",
        "plugin mosquitto_dynamic_security.so",
        "plugin go-auth.so",
    ] {
        assert_eq!(refused_lines(&with(line)), [8], "{line}");
    }
    assert_eq!(
        refused_lines(&with("").replace("auth_opt_http_aclcheck_uri /acl", "")),
        [2]
    );
}

#[test]
fn all_listeners_need_the_same_service() {
    let text = format!("per_listener_settings true\n{LISTENER}{PLUGIN}listener 1885 127.0.0.1\n");
    assert_eq!(refused_lines(&text), [3]);
    assert_eq!(
        refused_lines(&format!("{text}{PLUGIN}auth_opt_http_port 1\n")),
        [3]
    );
    assert_eq!(imported(&format!("{text}{PLUGIN}")).0.listeners.len(), 2);
}
