//! Reads a request that EMQX sends to an HTTP service about a login or a topic.

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Map, Value};

use super::headers::{self, Headers};
use super::object::Object;
use super::placeholders::{self, for_form};
use super::settings::LIST;

const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";

/// The subject of a request.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Subject {
    Login,
    Superuser,
    Topic,
}

/// A request with the placeholders of Flotilla.
pub(super) struct Request {
    pub(super) url: String,
    pub(super) method: String,
    pub(super) headers: Headers,
    /// `None`: that of the preset.
    pub(super) body: Option<String>,
}

impl Request {
    pub(super) fn read(source: &Object<'_>, subject: Subject) -> Result<Self> {
        source.forbid("precondition")?;
        let node = source.node;
        // Attributes that EMQX computes would be empty here.
        let has_attributes = !node.settings.has_list_named("client_attrs_init");
        let convert =
            |text: &str| placeholders::replace(text, |name, _| placeholder(name, subject, has_attributes));
        let url = convert(source.required("url")?)?;
        let method = source.value("method").unwrap_or("post").to_ascii_uppercase();
        let lists = [Object::new(node, "auth.http.header"), source.child("headers")];
        let mut headers = headers::read(&lists, convert)?;
        let stated = headers.remove("content-type");
        let default = if node.is_version_4 { FORM } else { JSON };
        let is_json = match source
            .value("content_type")
            .or(stated.as_deref())
            .unwrap_or(default)
        {
            _ if method == "GET" => false,
            JSON | "json" => true,
            FORM | "x-www-form-urlencoded" => false,
            other => bail!("the content type `{other}` is not supported"),
        };
        let fields = if node.is_version_4 {
            source.value("params").map(parameters).transpose()?
        } else {
            Some(fields(&source.child("body"), &convert)?)
        };
        let body = match fields {
            Some(fields) if is_json => Some(Value::Object(fields).to_string()),
            Some(fields) => Some(form(&fields)?),
            None if is_json => bail!("`params` is missing"),
            None => None,
        };
        Ok(Self {
            url,
            method,
            headers,
            body,
        })
    }
}

fn placeholder(name: &str, subject: Subject, has_attributes: bool) -> Result<String> {
    let is_topic = subject == Subject::Topic;
    let same = format!("${{{name}}}");
    Ok(match name {
        "clientid" | "username" | "peerhost" | "peerport" | "cert_common_name" => same,
        // EMQX does not fill it in there, and sends the text itself.
        "password" if is_topic => format!("${same}"),
        "password" => same,
        "topic" | "action" | "access" | "qos" | "retain" if is_topic => same,
        "proto_name" if is_topic => "MQTT".to_owned(),
        // Listeners with a mount point are left out.
        "mountpoint" if is_topic => String::new(),
        _ if is_topic && has_attributes && name.starts_with("client_attrs.") => same,
        _ => bail!("the placeholder `{same}` is not supported"),
    })
}

/// The `body` of EMQX 5.
fn fields(body: &Object<'_>, convert: &impl Fn(&str) -> Result<String>) -> Result<Map<String, Value>> {
    ensure!(body.text().is_none(), "`body` may have only objects and texts");
    let mut result = Map::new();
    for field in body.children() {
        let value = match field.text() {
            Some(text) if text != LIST => convert(text)?.into(),
            _ => fields(&field, convert)?.into(),
        };
        result.insert(convert(field.name())?, value);
    }
    Ok(result)
}

/// The `params` of EMQX 4, whose placeholders are whole values.
fn parameters(text: &str) -> Result<Map<String, Value>> {
    let mut result = Map::new();
    for pair in text.split(',') {
        let (name, value) = pair
            .split_once('=')
            .context("`params` needs pairs such as `user=%u`")?;
        let value = match value.trim() {
            "%u" => "${user}",
            "%c" => "${client}",
            "%P" => "${password}",
            "%a" => "${address}",
            "%C" => "${cert_common_name}",
            "%A" => "${access}",
            "%t" => "${topic}",
            "%r" => "mqtt",
            "%m" => "",
            other if other.starts_with('%') && other.len() == 2 => {
                bail!("the placeholder `{other}` is not supported")
            }
            other => &other.replace("${", "$${"),
        };
        result.insert(name.trim().to_owned(), value.into());
    }
    Ok(result)
}

fn form(fields: &Map<String, Value>) -> Result<String> {
    let mut pairs = Vec::new();
    for (name, value) in fields {
        let value = value.as_str().context("a form cannot have nested fields")?;
        pairs.push(format!("{}={}", for_form(name), for_form(value)));
    }
    Ok(pairs.join("&"))
}
