//! The settings of an HTTP target, and the requests that they make of messages.

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use config::{BodyFormat, Integration};
use flotilla_client::net::TlsOptions;
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, Uri};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use rustls::ClientConfig;

use super::content::Content;
use super::oauth::Provider;
use super::signature;
use crate::definition::{Mistake, mistake, or_default};
use crate::message::Message;
use crate::secrets;
use crate::template::{Field, Scope, Template, percent_encoded};

const REQUESTS: usize = 32;
/// The characters that a value has to escape in a header.
const IN_HEADER: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'%')
    .add(b'"')
    .add(b',')
    .add(b';')
    .add(b'\\');
/// Headers that follow from the body, or that have the id and the signature.
const OWN_HEADERS: [&str; 5] = [
    "content-length",
    "transfer-encoding",
    "webhook-id",
    "webhook-timestamp",
    "webhook-signature",
];
/// The headers that describe a bare payload.
const RAW_HEADERS: [(&str, &str); 3] = [
    ("flotilla-topic", "${topic}"),
    ("flotilla-client", "${client}"),
    ("flotilla-time", "${time}"),
];

pub(super) struct Endpoint {
    method: Method,
    url: Template,
    /// The headers that are the same for all messages.
    constant: HeaderMap,
    varying: Vec<(HeaderName, Template)>,
    pub(super) content: Content,
    pub(super) oauth: Option<Provider>,
    keys: Vec<hmac::Key>,
    pub(super) has_varying_head: bool,
    pub(super) tls: Arc<ClientConfig>,

    pub(super) requests_max: usize,
    pub(super) timeout: Duration,
}

/// The URL of a message, and the headers that depend on it.
#[derive(PartialEq)]
pub(super) struct Head {
    url: String,
    headers: Vec<(HeaderName, Vec<u8>)>,
}

impl Endpoint {
    pub(super) fn of(entry: &Integration) -> Result<Self, Mistake> {
        let url = parse_url(&entry.url).map_err(|message| ("url", message))?;
        let mut tls = secrets::tls_options(entry);
        let oauth = Provider::of(entry)?;
        if !oauth
            .iter()
            .map(|provider| &provider.url)
            .chain([&entry.url])
            .any(|url| url.starts_with("https://"))
        {
            secrets::refuse_tls_keys(entry, "write `https://` in `url`")?;
            // It is never used, so the system need not have authorities.
            tls = TlsOptions {
                insecure: true,
                ..tls
            };
        }
        let method = match entry.method.to_ascii_uppercase().as_str() {
            "POST" => Method::POST,
            "PUT" => Method::PUT,
            "PATCH" => Method::PATCH,
            _ => return mistake("method", "must be POST, PUT or PATCH"),
        };
        let mut endpoint = Self {
            method,
            has_varying_head: url.has_placeholders(),
            url,
            constant: credentials(entry)?,
            varying: Vec::new(),
            content: Content::of(entry)?,
            oauth,
            keys: entry
                .secret_file
                .as_deref()
                .map(signature::read_keys)
                .transpose()?
                .unwrap_or_default(),
            tls: Arc::new(secrets::tls_config(&tls)?),

            requests_max: or_default(entry.in_flight_max, REQUESTS),
            timeout: entry.timeout.get(),
        };
        let mut own = vec![("user-agent", concat!("flotilla/", env!("CARGO_PKG_VERSION")))];
        if let Some(media_type) = endpoint.content.media_type() {
            own.push(("content-type", media_type));
        }
        if entry.format == BodyFormat::Raw {
            own.extend(RAW_HEADERS);
        }
        for (name, value) in own {
            endpoint
                .set_header(name, value)
                .map_err(|message| ("headers", message))?;
        }
        for (name, value) in &entry.headers {
            let is_varying = endpoint
                .set_header(name, value)
                .map_err(|message| ("headers", format!("{name:?}: {message}")))?;
            endpoint.has_varying_head |= is_varying;
        }
        Ok(endpoint)
    }

    /// Replaces a header. True: it has placeholders.
    fn set_header(&mut self, name: &str, value: &str) -> Result<bool, String> {
        let name = HeaderName::try_from(name).map_err(|error| error.to_string())?;
        if OWN_HEADERS.contains(&name.as_str()) {
            return Err("Flotilla sets this header".to_owned());
        }
        let template = Template::parse(value)?;
        let sample = HeaderValue::try_from(template.with_sample("x")).map_err(|error| error.to_string())?;
        let is_varying = template.has_placeholders();
        self.varying.retain(|(known, _)| *known != name);
        if is_varying {
            self.varying.push((name, template));
        } else {
            self.constant.insert(name, sample);
        }
        Ok(is_varying)
    }

    pub(super) fn head(&self, message: &Message) -> Result<Head, String> {
        let url = self.url.address(message, percent_encoded)?;
        // Servers resolve such segments, also if they are escaped.
        let path = url.split('?').next().unwrap_or(&url);
        if path.split('/').any(|segment| matches!(segment, "." | "..")) {
            return Err("a value would make `.` or `..` a part of the URL's path".to_owned());
        }
        let mut headers = Vec::new();
        if !self.constant.contains_key(CONTENT_TYPE) {
            let stated = message
                .properties()
                .content_type
                .filter(|text| HeaderValue::try_from(&**text).is_ok());
            headers.push((
                CONTENT_TYPE,
                stated.as_deref().unwrap_or("application/octet-stream").into(),
            ));
        }
        for (name, template) in &self.varying {
            let value = template.value(&Scope::of(message), escape_in_header)?;
            headers.extend(value.map(|value| (name.clone(), value)));
        }
        Ok(Head { url, headers })
    }

    /// The request for a message. The fixed parts of its path and headers may be secrets.
    pub(super) fn preview(&self, message: &Message) -> Result<String, String> {
        let origin = secrets::without_secrets(&self.head(message)?.url);
        let mut lines = vec![format!("{} {origin}", self.method)];
        if self.url.has_placeholders() {
            let masked = self.url.masked(message, percent_encoded)?;
            lines[0] += masked.trim_start_matches('*');
        }
        for (name, value) in &self.constant {
            let is_public = name == CONTENT_TYPE || name == "user-agent";
            lines.push(format!(
                "{name}: {}",
                if is_public {
                    value.to_str().unwrap_or_default()
                } else {
                    "***"
                }
            ));
        }
        if self.oauth.is_some() {
            lines.push(format!("{AUTHORIZATION}: ***"));
        }
        for (name, template) in &self.varying {
            lines.push(format!("{name}: {}", template.masked(message, escape_in_header)?));
        }
        let part = self.content.part(message)?;
        Ok(format!(
            "{}\n\n{}",
            lines.join("\n"),
            String::from_utf8_lossy(&self.content.body(part))
        ))
    }

    /// One attempt. Each is signed anew, since receivers refuse old timestamps.
    pub(super) fn request(
        &self,
        head: &Head,
        id: &str,
        body: Bytes,
        now_s: u64,
    ) -> hyper::http::Result<Request<Full<Bytes>>> {
        let mut headers = self.constant.clone();
        for (name, value) in &head.headers {
            headers.insert(name, HeaderValue::from_bytes(value)?);
        }
        // hyper omits it for an empty body, which some servers refuse.
        headers.insert(CONTENT_LENGTH, body.len().into());
        headers.insert("webhook-id", id.try_into()?);
        headers.insert("webhook-timestamp", now_s.into());
        if !self.keys.is_empty() {
            headers.insert(
                "webhook-signature",
                signature::sign(&self.keys, id, now_s, &body).try_into()?,
            );
        }
        let mut request = Request::builder()
            .method(&self.method)
            .uri(&head.url)
            .body(Full::new(body))?;
        *request.headers_mut() = headers;
        Ok(request)
    }
}

fn escape_in_header(_: &Field, value: &[u8], out: &mut Vec<u8>) {
    percent_encode(value, IN_HEADER).for_each(|text| out.extend_from_slice(text.as_bytes()));
}

/// Errors do not repeat the text, which may have a secret.
pub(super) fn parse_url(text: &str) -> Result<Template, String> {
    let rest = text
        .strip_prefix("https://")
        .or_else(|| text.strip_prefix("http://"));
    let rest = rest.ok_or("write an address that starts with `https://` or `http://`")?;
    match rest.split(['/', '?']).next().unwrap_or(rest) {
        host if host.contains('$') => {
            return Err("a device must not choose the host: move the placeholder into the path".into());
        }
        host if host.contains('@') => return Err("write the login in `username` and `password_file`".into()),
        _ => {}
    }
    let template = Template::parse(text)?;
    let uri = Uri::try_from(template.with_sample("x"))
        .map_err(|error| format!("is not a valid address: {error}"))?;
    let has_port = uri
        .authority()
        .is_some_and(|authority| authority.as_str() != authority.host());
    match uri.host() {
        Some(host) if !host.is_empty() && has_port == uri.port().is_some() => Ok(template),
        _ => Err("has no valid host and port".to_owned()),
    }
}

fn credentials(entry: &Integration) -> Result<HeaderMap, Mistake> {
    let token = entry
        .token_file
        .as_deref()
        .map(|file| secrets::line("token_file", file))
        .transpose()?;
    let login = match (&entry.username, secrets::password(entry)?) {
        (None, Some(_)) => return mistake("username", "is missing: a password needs it"),
        (None, None) => None,
        (Some(user), password) => Some(STANDARD.encode(format!("{user}:{}", password.unwrap_or_default()))),
    };
    let token = match (token, &entry.token_header) {
        (None, Some(_)) => return mistake("token_file", "is missing: `token_header` needs it"),
        (Some(_), None) if login.is_some() => {
            return mistake(
                "token_file",
                "needs the same header as `username`: remove one of them",
            );
        }
        (Some(token), None) => Some((AUTHORIZATION, format!("Bearer {token}"))),
        (Some(token), Some(name)) => Some((
            name.parse()
                .map_err(|_| ("token_header", "is not a header's name".to_owned()))?,
            token,
        )),
        (None, None) => None,
    };
    // OAuth sends the login only to the token endpoint.
    let login = match login {
        Some(login) if entry.oauth_url.is_none() && entry.oauth_key_file.is_none() => {
            Some((AUTHORIZATION, format!("Basic {login}")))
        }
        _ => None,
    };
    let mut headers = HeaderMap::new();
    for (name, value) in token.into_iter().chain(login) {
        let Ok(value) = value.parse() else {
            return mistake("token_file", "has characters that no header may have");
        };
        headers.append(name, value);
    }
    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::definition::entry;

    #[test]
    fn a_device_s_text_stays_text_in_the_url_and_in_headers() {
        let text = "url = 'http://h/a/${client}?t=${topic}'\nheaders = { x-client = 'is ${client}', x-user = '${user}' }";
        let endpoint = Endpoint::of(&entry(text)).ok().unwrap();
        let head = endpoint
            .head(&Message::example(0, "../é?\r\nx: 1", "a/b&c=#", b""))
            .unwrap();
        assert_eq!(
            head.url,
            "http://h/a/..%2F%C3%A9%3F%0D%0Ax%3A%201?t=a%2Fb%26c%3D%23"
        );
        assert_eq!(
            head.headers,
            [(
                HeaderName::from_static("x-client"),
                b"is ../%C3%A9?%0D%0Ax:%201".to_vec()
            )]
        );
        assert!(endpoint.head(&Message::example(0, "..", "t", b"")).is_err());
    }

    #[test]
    fn mistakes_name_their_key() {
        for (text, key) in [
            ("url = 'h/x'", "url"),
            ("url = 'http://${client}.h/'", "url"),
            ("url = 'http://h${topic}'", "url"),
            ("url = 'http://u:p@h/'", "url"),
            ("url = 'http://h:port/'", "url"),
            ("url = 'http://h/${nothing}'", "url"),
            ("url = 'http://h'\nmethod = 'GET'", "method"),
            ("url = 'http://h'\ntls_ca = 'ca.pem'", "tls_ca"),
            ("url = 'http://h'\nformat = 'raw'\nbatch_max = 2", "batch_max"),
            ("url = 'http://h'\nheaders = { Content-Length = '1' }", "headers"),
            ("url = 'http://h'\nbody = '{'", "body"),
            ("url = 'http://h'\nformat = 'influx'", "body"),
            (
                "url = 'http://h?precision=ms'\nformat = 'influx'\nbody = 'm n=1'",
                "url",
            ),
            ("url = 'http://h'\neach = '${payload}'", "each"),
            ("url = 'http://h'\noauth_url = 'http://h/token'", "oauth_url"),
            (
                "url = 'http://h'\noauth_key_file = 'Cargo.toml'",
                "oauth_key_file",
            ),
        ] {
            assert_eq!(
                Endpoint::of(&entry(text)).err().map(|(key, _)| key),
                Some(key),
                "{text}"
            );
        }
    }
}
