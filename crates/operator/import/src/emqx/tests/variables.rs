//! Settings in `EMQX_…` variables.

use super::*;

const NO_CHANGES: (&str, &str) = ("data/configs/cluster.hocon", "");
const URL: &str = "http://127.0.0.1:9000/login";

#[test]
fn an_authenticator_in_variables_closes_the_broker() {
    let by_key = r#"EMQX_AUTHENTICATION__1__MECHANISM=password_based
        EMQX_AUTHENTICATION__01__BACKEND="http"
        export EMQX_AUTHENTICATION__1__METHOD='post'
        EMQX_AUTHENTICATION__1__URL=ADDRESS
        EMQX_AUTHENTICATION__1__BODY={user = "${username}", password = "${password}"}"#;
    let as_list = "EMQX_AUTHENTICATION=[{mechanism = password_based, backend = http, method = post, \
                   url = \"ADDRESS\", body {user = \"${username}\", password = \"${password}\"}}]";
    let in_lines = format!("{}\n\nLANG=C\n", as_list.replace(", ", "\n  "));
    for env in [by_key, as_list, in_lines.as_str()] {
        let env = env.replace("ADDRESS", URL);
        let config = imported("", &[NO_CHANGES, ("env", &env)]).clean().config();
        assert_eq!(config.auth.http.url.as_deref(), Some(URL));
        assert_eq!(config.listeners[0].allow_anonymous, Some(false));
    }
}

#[test]
fn one_disabled_authenticator_does_not_open_the_broker() {
    let config = imported("", &[("env", "EMQX_AUTHENTICATION__1__ENABLE=false")]).config();
    assert_eq!(config.listeners[0].allow_anonymous, Some(false));
}

#[test]
fn variables_locate_and_override_the_files() {
    let env = "# EMQX_LOCK__ALL=true\nHOME=/opt/EMQX_5\nEMQX_NAME=a\nEMQX_PORT_1883_TCP=tcp://192.0.2.1:1883\n\
               EMQX_NODE__DATA_DIR=state\nEMQX_LISTENERS__TCP__DEFAULT__BIND=[::]:1885\n";
    let dashboard = ("state/configs/cluster.hocon", "mqtt.max_qos_allowed = 1");
    let conf = "listeners.tcp.default.bind = 1884";
    let mut result = imported(conf, &[USERS, dashboard, ("env", env)]).clean();
    result.reports("note", "`EMQX_NAME`, `EMQX_PORT_1883_TCP`");
    result.reports("note", "were read: 2");
    let config = result.config();
    assert_eq!(config.listeners[0].bind.to_string(), "[::]:1885");
    assert_eq!(config.mqtt.maximum_qos, 1);
    imported(conf, &[USERS]).reports("note", "--env-file");
}

#[test]
fn the_file_of_variables_overrides_the_environment() {
    let folder = imported("", &[("env", "EMQX_MQTT__MAX_QOS_ALLOWED=1")]).home;
    let conf = folder.path().join("etc/emqx.conf");
    let env_file = folder.path().join("env");
    let environment = [("EMQX_MQTT__MAX_QOS_ALLOWED".to_owned(), "0".to_owned())];
    for (env_file, qos) in [(None, "0"), (Some(env_file.as_path()), "1")] {
        let files = Files {
            conf: Some(&conf),
            env_file,
            environment: &environment,
            ..Files::default()
        };
        let (mut output, _) = import(&files, Destination::Folder, CHECK).unwrap();
        assert_eq!(output.section("mqtt").get("maximum_qos"), Some(qos));
    }
}

#[test]
fn unclear_variables_are_errors_that_hide_their_values() {
    for (env, words) in [
        ("EMQX_FUTURE__LOCK=hunter2", "`EMQX_FUTURE__LOCK`"),
        ("EMQX_AUTHENTICATION__1__MECHANISM=scram", "cannot log in"),
        (
            "EMQX_AUTHENTICATION=[{mechanism = password_based, backend = mysql, password = hunter2}]",
            "cannot log in",
        ),
        ("EMQX_MQTT={lock = hunter2}", "`EMQX_MQTT.lock`"),
        ("EMQX_ALLOW_ANONYMOUS=false", "`EMQX_ALLOW_ANONYMOUS`"),
        ("EMQX_AUTHENTICATION=\"[{secret = hunter2}]\"", "or a list"),
        ("EMQX_AUTHENTICATION__1=hunter2", "or a list"),
        (
            "EMQX_AUTHORIZATION=\nEMQX_AUTHORIZATION__NO_MATCH=allow",
            "or a list",
        ),
        ("EMQX_AUTHENTICATION=[{secret = hunter2}", "missing `]`"),
        ("EMQX_AUTHORIZATION={include \"more\"}", "`include`"),
        ("EMQX_LOG={}, authentication = []", "one value"),
        ("EMQX_NODE__COOKIE: hunter2", "NAME=value"),
        ("- EMQX_NODE__COOKIE=hunter2", "NAME=value"),
        ("HOME=/opt/emqx", "has no `EMQX_"),
    ] {
        let result = imported("", &[NO_CHANGES, ("env", env)]);
        result.reports("error", words);
        assert!(!result.findings.contains("hunter2"), "{}", result.findings);
    }
}

#[test]
fn variables_about_access_need_the_configuration() {
    for (name, worst) in [
        ("EMQX_AUTHORIZATION__NO_MATCH", Some(Severity::Error)),
        ("EMQX_NODE__NAME", None),
        ("EMQX_LOG__CONSOLE__LEVEL", None),
        ("EMQX_HOST", None),
    ] {
        let environment = [(name.to_owned(), "a".to_owned())];
        let files = Files {
            environment: &environment,
            ..Files::default()
        };
        let (_, findings) = import(&files, Destination::Folder, CHECK).unwrap();
        assert_eq!(findings.worst(), worst, "{name}");
    }
}

#[test]
fn variables_of_version_4_load_and_configure_plugins() {
    let conf = "listener.tcp.external = 1883\nallow_anonymous = true\n";
    let list = ("data/loaded_plugins", "{emqx_auth_http, false}.");
    let plugin = (
        "etc/own/emqx_auth_http.conf",
        "auth.http.auth_req.url = http://127.0.0.1/old\nauth.http.auth_req.method = post\n\
         auth.http.auth_req.params = name=%u,secret=%P\n",
    );
    let env = format!(
        "EMQX_ALLOW_ANONYMOUS=false\nEMQX_LOADED_PLUGINS=\"emqx_recon | emqx_auth_http\"\n\
         EMQX_PLUGINS__ETC_DIR=etc/own\nEMQX_AUTH__HTTP__AUTH_REQ__URL={URL}\nEMQX_MAX_PACKET_SIZE=2MB\n"
    );
    let config = imported(conf, &[list, plugin, ("env", &env)]).clean().config();
    assert_eq!(config.listeners[0].allow_anonymous, Some(false));
    assert_eq!(config.limits.packet_size_max.get(), 2 << 20);
    assert_eq!(config.auth.http.url.as_deref(), Some(URL));
    assert!(config.auth.http.body.unwrap().contains("secret"));
    imported(conf, &[list, ("env", "EMQX_LOADED_PLUGINS=emqx_auth_mysql")])
        .reports("error", "emqx_auth_mysql");
}

#[test]
fn leftovers_of_version_4_are_errors_only_if_they_restrict() {
    let env = "EMQX_ALLOW_ANONYMOUS=true\nEMQX_ACL_NOMATCH=allow\nEMQX_LOADED_PLUGINS=emqx_recon";
    imported("", &[USERS, NO_CHANGES, ("env", env)])
        .clean()
        .reports("note", "which 5 ignores");
    for env in [
        "EMQX_ALLOW_ANONYMOUS=false",
        "EMQX_ACL_NOMATCH=deny",
        "EMQX_LOADED_PLUGINS=emqx_auth_http",
    ] {
        imported("", &[NO_CHANGES, ("env", env)]).reports("error", "anybody can connect");
    }
}

#[test]
fn variables_alone_say_how_to_get_the_files() {
    let files = Files {
        env_file: Some(Path::new("env")),
        ..Files::default()
    };
    let result = import(&files, Destination::Folder, CHECK);
    assert!(result.is_err_and(|error| error.to_string().contains("docker cp")));
}
