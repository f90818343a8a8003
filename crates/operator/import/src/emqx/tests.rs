//! Folders of EMQX, and what their clients may do after the import.

mod configuration;
mod integrations;
mod logins;
mod passwords;
mod rules;
mod variables;
mod versions;

use access::Principal;
use access::password::PasswordFile;
use access::rules::Rules;
use config::Config;
use mqtt_topic::{TopicFilter, TopicName};
use tempfile::TempDir;

use super::super::findings::Severity;
use super::*;

const CHECK: Check = flotilla_server::check_configuration;
const USERS: (&str, &str) = (
    "users",
    "user_id,password_hash,is_superuser\nanna,$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW,false\n",
);

struct Imported {
    home: TempDir,
    output: Output,
    findings: String,
    worst: Option<Severity>,
}

/// Imports `etc/emqx.conf` among further files. The file `users` is passed as `--users`, and
/// `env` as `--env-file`. By default, `etc/acl.conf` allows everything.
fn try_import_from(version: Option<Version>, conf: &str, files: &[(&str, &str)]) -> anyhow::Result<Imported> {
    let home = tempfile::tempdir()?;
    let defaults = [("etc/emqx.conf", conf), ("etc/acl.conf", "{allow, all}.")];
    for (name, text) in defaults.iter().chain(files) {
        let path = home.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap())?;
        std::fs::write(path, text)?;
    }
    certs::test_files::write_certificates(&home.path().join("etc"));
    let (conf, users) = (home.path().join("etc/emqx.conf"), home.path().join("users"));
    let env_file = home.path().join("env");
    let (mut output, mut findings) = import(
        &Files {
            conf: Some(&conf),
            users: users.exists().then_some(&users),
            env_file: env_file.exists().then_some(&env_file),
            version,
            ..Files::default()
        },
        Destination::Folder,
        CHECK,
    )?;
    output.place_access(Destination::Folder, &mut findings);
    let (findings, worst) = (findings.to_string(), findings.worst());
    Ok(Imported {
        home,
        output,
        findings,
        worst,
    })
}

/// Imports the files of EMQX 5, or those of EMQX 4, which need no version.
fn try_import(conf: &str, files: &[(&str, &str)]) -> anyhow::Result<Imported> {
    let version = (!version_4::is_its_format(conf)).then_some(Version(5, 8));
    try_import_from(version, conf, files)
}

fn imported(conf: &str, files: &[(&str, &str)]) -> Imported {
    try_import(conf, files).unwrap()
}

impl Imported {
    /// Asserts the exit code 0.
    #[track_caller]
    fn clean(self) -> Self {
        assert!(self.worst <= Some(Severity::Note), "{}", self.findings);
        self
    }

    #[track_caller]
    fn reports(&self, severity: &str, words: &str) {
        let is_it = |line: &str| line.contains(&format!(": {severity}: ")) && line.contains(words);
        assert!(
            self.findings.lines().any(is_it),
            "no {severity} with {words}:\n{}",
            self.findings
        );
    }

    /// The result, which has to be valid.
    fn config(&mut self) -> Config {
        let folder = self.home.path().join("new");
        std::fs::create_dir_all(&folder).unwrap();
        for file in &self.output.files {
            std::fs::write(folder.join(&file.name), &file.text).unwrap();
        }
        let toml = self.output.configuration(&folder);
        let config = CHECK(Path::new("flotilla.toml"), &toml);
        config.unwrap_or_else(|mistakes| panic!("{mistakes}\n{toml}"))
    }

    fn file(&self, name: &str) -> &str {
        &self
            .output
            .files
            .iter()
            .find(|file| file.name == name)
            .unwrap()
            .text
    }

    fn logs_in(&self, user: &str, password: &str) -> bool {
        let file = PasswordFile::parse(self.file("users"), [0; 32]).unwrap();
        file.check(user).run(password.as_bytes())
    }

    /// Whether a user on another machine may do `pub TOPIC` or `sub FILTER`.
    fn may(&self, user: &str, operation: &str) -> bool {
        let mut client = Principal::anonymous("device", [192, 0, 2, 1].into());
        client.user = Some(user.to_owned());
        let permissions = Rules::parse(self.file("rules")).unwrap().permissions(&client);
        match operation.split_once(' ').unwrap() {
            ("pub", topic) => permissions.may_publish(&TopicName::parse(topic.into()).unwrap()),
            (_, filter) => permissions.may_subscribe(&TopicFilter::parse(filter.into()).unwrap()),
        }
    }

    #[track_caller]
    fn decides(&self, user: &str, allowed: &[&str], denied: &[&str]) {
        for (operations, expected) in [(allowed, true), (denied, false)] {
            for operation in operations {
                assert_eq!(
                    self.may(user, operation),
                    expected,
                    "{operation}\n{}",
                    self.file("rules")
                );
            }
        }
    }
}
