//! Builds the HTTP requests to the login service from the templates in `[auth.http]`.
//!
//! Each kind of question (`QuestionKind`) has its own URL. A preset supplies the default bodies
//! that a service written for another broker expects. For example, `username=${user}` becomes
//! `username=anna`. A client's values can never change the host, or the depth of the path.

use std::path::Path;

use access::http_auth::RESPONSE_BYTES_MAX;
use access::secret_text::secret_mistake;
use bytes::Bytes;
use config::{AuthHttp, ServiceMethod, ServicePreset};
use hyper::header::{
    AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, TRANSFER_ENCODING,
};
use hyper::{Method, Request, Uri};
use template::{Body, Part, Template, percent_encoded, unescaped};

use crate::auth::http_client::HttpClient;
use crate::auth::question::{Field, Question, QuestionKind};

/// A key of `[auth.http]`, and what is wrong with it.
type Mistake = (&'static str, String);

const FORM: &str = "application/x-www-form-urlencoded";

/// The request for one kind of question.
pub(super) struct Endpoint {
    pub(super) wish: QuestionKind,
    pub(super) client: HttpClient,
    method: ServiceMethod,
    url: Template<Field>,
    /// The header templates. If two have the same name, the later one wins.
    headers: Vec<(HeaderName, Template<Field>)>,
    /// The body template. Without one, the default JSON of a login is sent.
    body: Option<Body<Field>>,
}

/// The endpoints that have a URL. Blocks while it reads files.
pub(super) fn read_all(settings: &AuthHttp) -> Result<Vec<Endpoint>, Mistake> {
    let mut endpoints: Vec<Endpoint> = Vec::new();
    for (wish, key, url) in [
        (QuestionKind::Login, "url", &settings.url),
        (QuestionKind::Superuser, "superuser_url", &settings.superuser_url),
        (QuestionKind::Publish, "publish_url", &settings.publish_url),
        (QuestionKind::Subscribe, "subscribe_url", &settings.subscribe_url),
    ] {
        let Some(url) = url else { continue };
        let client = match endpoints.first() {
            Some(other) => other.client.clone(),
            None => HttpClient::new(settings.ca.as_deref(), RESPONSE_BYTES_MAX)
                .map_err(|message| ("ca", message))?,
        };
        let (method, body_key, text) = match wish {
            QuestionKind::Login => (settings.method, "body", &settings.body),
            QuestionKind::Superuser => (settings.method, "superuser_body", &settings.superuser_body),
            QuestionKind::Publish | QuestionKind::Subscribe => {
                (settings.topic_method, "topic_body", &settings.topic_body)
            }
        };
        let text = text.as_deref().or(default_body(settings.preset, wish));
        let body = read_body(text, method, wish).map_err(|message| (body_key, message))?;
        let is_json = body.as_ref().is_none_or(Body::is_json);
        endpoints.push(Endpoint {
            wish,
            client,
            method,
            url: read_url(url, wish).map_err(|message| (key, message))?,
            headers: read_headers(settings, wish, is_json)?,
            body,
        });
    }
    Ok(endpoints)
}

fn default_body(preset: ServicePreset, wish: QuestionKind) -> Option<&'static str> {
    use ServicePreset::{Emqx4, Emqx5, Flotilla, GoAuth, GoAuthJson, GoAuthText, Vernemq};
    Some(match (preset, wish) {
        (Flotilla, QuestionKind::Login) => return None,
        (Flotilla, _) => {
            r#"{"client_id":${client},"user":${user},"tenant":${tenant},"address":${address},
                "action":${action},"topic":${topic},"qos":${qos},"retain":${retain}}"#
        }
        (Emqx4, QuestionKind::Login) => "clientid=${client}&username=${user}&password=${password}",
        (Emqx4, QuestionKind::Superuser) => "clientid=${client}&username=${user}",
        (Emqx4, _) => {
            "access=${access}&username=${user}&clientid=${client}&ipaddr=${address}&topic=${topic}&mountpoint="
        }
        (Emqx5 | GoAuth | GoAuthJson | GoAuthText, QuestionKind::Login) => {
            r#"{"clientid":"${client}","username":"${user}","password":"${password}"}"#
        }
        (Emqx5, _) => {
            r#"{"clientid":"${client}","username":"${user}","topic":"${topic}","action":"${action}"}"#
        }
        (GoAuth | GoAuthJson | GoAuthText, QuestionKind::Superuser) => r#"{"username":"${user}"}"#,
        (GoAuth | GoAuthJson | GoAuthText, _) => {
            r#"{"clientid":"${client}","username":"${user}","topic":"${topic}","acc":${acc}}"#
        }
        (Vernemq, QuestionKind::Publish) => {
            r#"{"client_id":${client},"username":${user},"mountpoint":"","properties":{},
                "topic":${topic},"qos":${qos},"retain":${retain},"payload":${payload_base64}}"#
        }
        (Vernemq, QuestionKind::Subscribe) => {
            r#"{"client_id":${client},"username":${user},"mountpoint":"","properties":{},
                "topics":[{"topic":${topic},"qos":${qos}}]}"#
        }
        (Vernemq, _) => {
            r#"{"client_id":${client},"username":${user},"mountpoint":"","properties":{},
                "password":${password},"peer_addr":${address},"peer_port":${port},
                "clean_session":${clean_start},"clean_start":${clean_start}}"#
        }
    })
}

fn read_body(
    text: Option<&str>,
    method: ServiceMethod,
    wish: QuestionKind,
) -> Result<Option<Body<Field>>, String> {
    let text = text.map(str::trim);
    let body = text.map(Body::<Field>::json_or_form).transpose()?;
    let is_json = body.as_ref().is_none_or(Body::is_json);
    if is_json && method == ServiceMethod::Get {
        return Err(
            "GET cannot send JSON: write a form such as `user=${user}`, or \"\" for no fields".to_owned(),
        );
    }
    if !is_json && text.is_some_and(|text| text.contains([' ', '\n', '#', '"'])) {
        return Err(
            "is neither JSON nor a form: write `user=${user}&id=${client}`, and %20 for a blank".to_owned(),
        );
    }
    body.iter()
        .flat_map(Body::fields)
        .try_for_each(|field| field.check_for(wish))?;
    Ok(body)
}

fn read_url(text: &str, wish: QuestionKind) -> Result<Template<Field>, String> {
    let url = Template::<Field>::parse(text)?;
    url.fields().try_for_each(|field| field.check_for(wish))?;
    let [one, other] = ["1", "2"].map(|sample| url.with_sample(sample).parse::<Uri>());
    match (one, other) {
        (Ok(one), Ok(other)) if one.authority() == other.authority() => Ok(url),
        _ => {
            Err("is not a URL with a fixed host: placeholders may stand in the path and the query".to_owned())
        }
    }
}

fn read_headers(
    settings: &AuthHttp,
    wish: QuestionKind,
    is_json: bool,
) -> Result<Vec<(HeaderName, Template<Field>)>, Mistake> {
    let mut texts = vec![("content-type", if is_json { "application/json" } else { FORM })];
    if settings.preset == ServicePreset::Vernemq {
        texts.push(("vernemq-hook", "${hook}"));
    }
    texts.extend(
        settings
            .headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str())),
    );
    let mut headers = Vec::new();
    for (name, text) in texts {
        let wrong = |message: &str| ("headers", format!("{name}: {message}"));
        let name: HeaderName = name.parse().map_err(|_| wrong("is not the name of a header"))?;
        let value = Template::<Field>::parse(text).map_err(|message| wrong(&message))?;
        HeaderValue::try_from(value.with_sample("a")).map_err(|_| wrong("has a control character"))?;
        if [CONTENT_LENGTH, TRANSFER_ENCODING].contains(&name) {
            return Err(wrong("is set by the node: remove it"));
        }
        // Values are escaped for the format of the body, so the service has to read it as that.
        if name == CONTENT_TYPE && text.to_ascii_lowercase().starts_with(FORM) == is_json {
            return Err(wrong(
                "does not fit the body: remove it, and write the body as JSON or as a form",
            ));
        }
        // A header with the password is left out of the requests about topics.
        if value.fields().all(|field| field.check_for(wish).is_ok()) {
            headers.push((name, value));
        }
    }
    if let Some(file) = &settings.token_file {
        let token = read_token(file).map_err(|message| ("token_file", message))?;
        let (name, value) = match &settings.token_header {
            Some(name) => (
                name.parse()
                    .map_err(|_| ("token_header", "is not the name of a header".to_owned()))?,
                token,
            ),
            None => (AUTHORIZATION, format!("Bearer {token}")),
        };
        headers.push((name, Template(vec![Part::Text(value)])));
    }
    Ok(headers)
}

fn read_token(file: &Path) -> Result<String, String> {
    let text = text_file::read_regular(file).map_err(|error| error.to_string())?;
    let mut lines = text_file::lines(&text);
    let (number, token) = lines
        .next()
        .ok_or_else(|| format!("{} is empty", file.display()))?;
    let mistake = match lines.next() {
        Some(_) => Some("has to be the only line"),
        None if token.trim().contains(char::is_control) => Some("has a control character"),
        None => secret_mistake(token.trim()),
    };
    match mistake {
        Some(mistake) => Err(format!("{}, line {number}: the token {mistake}", file.display())),
        None => Ok(token.trim().to_owned()),
    }
}

impl Endpoint {
    /// Whether the service sees the payload, and so may decide by it.
    pub(super) fn sends_payload(&self) -> bool {
        let in_headers = self.headers.iter().flat_map(|(_, value)| value.fields());
        let mut fields = self
            .body
            .iter()
            .flat_map(Body::fields)
            .chain(self.url.fields())
            .chain(in_headers);
        self.wish == QuestionKind::Publish && fields.any(|field| *field == Field::PayloadBase64)
    }

    /// Builds the request for a question. Returns `None` if a value cannot be sent safely, such as
    /// a line break in a header.
    pub(super) fn request(&self, question: &Question) -> Option<Request<Bytes>> {
        let mut url = self.url.value(question, percent_encoded).ok()??;
        let mut body = match &self.body {
            Some(body) => body.render(question).ok()?,
            None => question.login_json()?,
        };
        let is_get = self.method == ServiceMethod::Get;
        if is_get && !body.is_empty() {
            url.push(if url.contains(&b'?') { b'&' } else { b'?' });
            url.append(&mut body);
        }
        let mut request = Request::new(Bytes::from(body));
        *request.method_mut() = if is_get { Method::GET } else { Method::POST };
        *request.uri_mut() = Uri::try_from(url).ok()?;
        // With an empty name or `..`, a client could reach another resource of the service.
        let levels = |url: &str| {
            url.split('?')
                .next()
                .unwrap_or_default()
                .split('/')
                .filter(|level| !["", ".", ".."].contains(level))
                .count()
        };
        if levels(&request.uri().to_string()) != levels(&self.url.with_sample("a")) {
            return None;
        }
        for (name, value) in &self.headers {
            let value = value.value(question, unescaped).ok()?.unwrap_or_default();
            request
                .headers_mut()
                .insert(name, HeaderValue::try_from(value).ok()?);
        }
        if is_get {
            request.headers_mut().remove(CONTENT_TYPE);
        }
        Some(request)
    }

    /// The bytes that identify a question in the cache. Port and payload are left out, because they
    /// differ each time.
    pub(super) fn cache_key(&self, question: &Question) -> Option<Vec<u8>> {
        let request = self.request(&Question {
            port: 0,
            payload: Bytes::new(),
            ..question.clone()
        })?;
        let head = format!("{:?} {} {:?}\n", self.wish, request.uri(), request.headers());
        Some([head.as_bytes(), request.body()].concat())
    }
}
