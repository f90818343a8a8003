//! Converts the target of a rule: an action with its connector, or an older bridge that is both.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use config::IntegrationKind;

use super::insert::{self, ColumnValue};
use super::select::Select;
use crate::emqx::headers::{self, Headers};
use crate::emqx::installation::Installation;
use crate::emqx::object::Object;
use crate::findings::Findings;
use crate::output::Lines;

/// The types of targets, each with its aliases.
const TYPES: [(IntegrationKind, &[&str]); 5] = [
    (IntegrationKind::Http, &["http", "webhook"]),
    (IntegrationKind::Postgres, &["pgsql"]),
    (IntegrationKind::Postgres, &["timescale"]),
    (IntegrationKind::Postgres, &["matrix"]),
    (IntegrationKind::Kafka, &["kafka_producer", "kafka"]),
];
const TUNING: &str = "direction disable_prepared_statements socket_opts metadata_request_timeout \
    min_metadata_refresh_interval health_check_topic buffer max_batch_bytes max_inflight max_linger_bytes \
    max_linger_time partition_count_refresh_interval partition_strategy partitions_limit required_acks \
    query_mode sync_query_timeout kafka_header_value_encode_mode";

pub(super) struct Target<'a> {
    kind: IntegrationKind,
    action: Object<'a>,
    parameters: Object<'a>,
    connector: Object<'a>,
}

/// An integration whose secrets are not in files yet.
#[derive(Default)]
pub(super) struct Draft {
    pub(super) lines: Lines,
    pub(super) headers: Option<Headers>,
    pub(super) password: Option<String>,
}

impl<'a> Target<'a> {
    /// Finds the target `TYPE:NAME`.
    pub(super) fn find(node: &'a Installation, id: &str) -> Option<Self> {
        let (alias, name) = id.split_once(':')?;
        let (kind, aliases) = TYPES.into_iter().find(|(_, aliases)| aliases.contains(&alias))?;
        let find = |root: &str, name: &str| {
            let mut objects = aliases
                .iter()
                .map(|alias| Object::new(node, &format!("{root}.{alias}.{name}")));
            objects.find(Object::exists)
        };
        let action = find("actions", name).or_else(|| find("bridges", name))?;
        let connector = match action.value("connector") {
            Some(name) => find("connectors", name)?,
            None => action.clone(),
        };
        let places = [action.child("parameters"), action.child("kafka"), action.clone()];
        let parameters = places.into_iter().find(Object::exists)?;
        Some(Self {
            kind,
            action,
            parameters,
            connector,
        })
    }

    pub(super) fn is_enabled(&self, findings: &mut Findings) -> bool {
        let settings = &self.action.node.settings;
        settings.is_enabled(&self.action.path, findings)
            && settings.is_enabled(&self.connector.path, findings)
    }

    pub(super) fn convert(&self, select: &Select, findings: &mut Findings) -> Result<Draft> {
        let mut draft = Draft::default();
        draft.lines.set("kind", self.kind.to_string());
        draft.lines.set("from", select.filters.clone());
        match self.kind {
            IntegrationKind::Postgres => self.postgres(select, &mut draft)?,
            IntegrationKind::Kafka => self.kafka(select, &mut draft, findings)?,
            _ => self.http(select, &mut draft)?,
        }
        if self.has_tls() {
            self.connector.report_verification(findings);
            for (name, key) in [
                ("ssl.cacertfile", "tls_ca"),
                ("ssl.certfile", "tls_cert"),
                ("ssl.keyfile", "tls_key"),
            ] {
                if let Some(file) = self.connector.file(name) {
                    draft.lines.path(key, &file);
                }
            }
        }
        for object in [&self.action, &self.parameters, &self.connector] {
            object.dismiss_tuning(TUNING);
        }
        Ok(draft)
    }

    fn has_tls(&self) -> bool {
        match self.connector.value("url") {
            Some(url) => url.starts_with("https:"),
            None => self.connector.is_on("ssl.enable"),
        }
    }

    fn http(&self, select: &Select, draft: &mut Draft) -> Result<()> {
        let mut url = self.connector.required("url")?.to_owned();
        if let Some(path) = self.parameters.value("path") {
            url = format!("{}/{}", url.trim_end_matches('/'), path.trim_start_matches('/'));
        }
        draft.lines.set("url", select.template(&url)?);
        if let Some(method) = self.parameters.value("method") {
            draft.lines.set("method", method.to_ascii_uppercase());
        }
        let body = self.parameters.value("body").unwrap_or("${.}");
        draft.lines.set("body", select.template(body)?);
        let lists = [self.connector.child("headers"), self.parameters.child("headers")];
        let mut headers = Headers::from([("content-type".to_owned(), "application/json".to_owned())]);
        headers.extend(headers::read(&lists, |text| select.template(text))?);
        draft.headers = Some(headers);
        Ok(())
    }

    fn postgres(&self, select: &Select, draft: &mut Draft) -> Result<()> {
        let server = self.connector.required("server")?;
        let database = api::escaped(self.connector.required("database")?);
        let mode = if self.has_tls() { "verify-full" } else { "disable" };
        draft
            .lines
            .set("url", format!("postgres://{server}/{database}?sslmode={mode}"));
        draft.set_login(&self.connector)?;
        let sql = self.parameters.value("sql").unwrap_or(insert::DEFAULT);
        let (table, values) = insert::parse(sql).context("only an INSERT of plain values is supported")?;
        let mut columns = BTreeMap::new();
        for (name, value) in values {
            let template = match value {
                ColumnValue::Template(text) => select.template(text)?,
                ColumnValue::Now => "${time}".to_owned(),
            };
            columns.insert(name, template);
        }
        draft.lines.set("table", table);
        draft.lines.set("columns", columns);
        Ok(())
    }

    fn kafka(&self, select: &Select, draft: &mut Draft, findings: &mut Findings) -> Result<()> {
        let hosts = self
            .connector
            .required("bootstrap_hosts")?
            .split(',')
            .map(str::trim);
        let with_port = |host: &str| {
            if host.contains(':') {
                host.to_owned()
            } else {
                format!("{host}:9092")
            }
        };
        draft
            .lines
            .set("servers", hosts.map(with_port).collect::<Vec<_>>());
        draft
            .lines
            .set("topic", select.template(self.parameters.required("topic")?)?);
        let message = self.parameters.child("message");
        // The client id is the default here too, even if the rule does not select it.
        if let Some(key) = message.child("key").text().filter(|key| *key != "${.clientid}") {
            draft.lines.set("key", select.template(key)?);
        }
        draft
            .lines
            .set("body", select.template(message.value("value").unwrap_or("${.}"))?);
        if message
            .value("timestamp")
            .is_some_and(|time| time != "${.timestamp}")
        {
            message.warn(
                "the timestamp of a record is always the arrival of its message",
                findings,
            );
        }
        if let Some(name) = self
            .parameters
            .value("compression")
            .filter(|name| *name != "no_compression")
        {
            draft.lines.set("compression", name);
        }
        draft.lines.set("tls", self.has_tls());
        let login = self.connector.child("authentication");
        if login.exists() && login.text() != Some("none") {
            let mechanism = login
                .value("mechanism")
                .context("only logins with a password are supported")?;
            draft.lines.set("sasl", mechanism.replace('_', "-"));
            draft.set_login(&login)?;
        }
        Ok(())
    }
}

impl Draft {
    fn set_login(&mut self, source: &Object<'_>) -> Result<()> {
        self.lines.set("username", source.required("username")?);
        self.password = source.secret("password")?;
        Ok(())
    }
}
