//! Turns the table in [`routes`](crate::routes) into requests, the OpenAPI document and the list
//! from which the node builds its router.

use std::marker::PhantomData;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::IntoParams;

/// The characters to escape: all but the unreserved ones of RFC 3986 section 2.3.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Defines the routes. The module `routes` explains the form of a row.
macro_rules! routes {
    ($(
        $(#[doc = $doc:tt])+
        $route:ident: $method:ident $path:tt, $audience:ident
        $(, name($parameter:tt: $name:ident, $name_text:tt))?
        $(, query($query:ident))?
        $(, body($body:ident $(<$body_item:ident>)? $(, $bytes_max:ident)?))?
        $(, file($rows:ident: $($formats:tt)+))?
        => $status:tt $($response:ident $(<$item:ident>)?)? $([$($content:tt)+])? $(: $text:tt)?
        $(, $other_status:tt $($other:ident $(<$other_item:ident>)?)? $(: $other_text:tt)?)*;
    )+) => {
        $(
            $(#[doc = $doc])+
            #[utoipa::path(
                $method, path = $path,
                params($(($parameter = inline($name), Path, description = $name_text),)? $($query)?),
                $(request_body = $body $(<$body_item>)?,)?
                $(request_body(content($($formats)+)),)?
                responses(
                    (
                        status = $status $(, body = $response $(<$item>)?)? $(, $($content)+)?
                        $(, description = $text)?
                    ),
                    $((
                        status = $other_status $(, body = $other $(<$other_item>)?)?
                        $(, description = $other_text)?
                    ),)*
                ),
            )]
            pub fn $route(
                $(name: impl Into<$name>,)?
                $(query: &$query,)?
                $(body: impl Body<$body $(<$body_item>)?>,)?
                $($rows: &[serde_json::Value],)?
            ) -> Call<$($response $(<$item>)?)?> {
                Call::new(stringify!($method), $path)
                    $(.with_name::<$name>($parameter, name.into()))?
                    $(.with_query::<$query>(query))?
                    $(.with_body::<$body $(<$body_item>)?>(body))?
                    $(.with_body(&$rows))?
            }
        )+

        /// The routes and their types, as a part of the OpenAPI document.
        #[derive(Debug, utoipa::OpenApi)]
        #[openapi(paths($($route),+))]
        pub struct Document;

        /// The method, path and audience of each route.
        const AUDIENCES: &[(&str, &str, Audience)] =
            &[$((stringify!($method), $path, Audience::$audience)),+];

        /// The method, path and further statuses of each route.
        const STATUSES: &[(&str, &str, &[u16])] = &[$((stringify!($method), $path, &[$($other_status),*])),+];

        /// Calls a macro with `route: method path, name, query, body and its limit => response;`
        /// for each route. Each part after the path is in brackets, which may be empty.
        #[macro_export]
        macro_rules! with_routes {
            ($then:ident) => {
                $then! {$(
                    $route: $method $path, [$($name)?], [$($query)?],
                    [$($body $(<$body_item>)? $(, $bytes_max)?)?] => [$($response $(<$item>)?)?];
                )+}
            };
        }
    };
}

pub(crate) use routes;

/// The response of a route that has no body, or one that is not JSON of a known type.
#[derive(Debug)]
pub enum Untyped {}

/// A request whose response has the type `R`.
#[derive(Debug)]
pub struct Call<R = Untyped> {
    /// The HTTP method, in capitals.
    pub method: String,
    /// The path, with its query.
    pub target: String,
    /// A JSON document.
    pub body: Option<String>,
    /// Further headers, with their names in lower case.
    pub headers: Vec<(&'static str, String)>,
    /// The path with its name in hex, if a proxy could change the name.
    hex_path: Option<String>,
    response: PhantomData<R>,
}

impl<R> Call<R> {
    /// A request without a body. Those to the API come from [`routes`](mod@crate::routes).
    pub fn new(method: &str, target: &str) -> Self {
        Self {
            method: method.to_ascii_uppercase(),
            target: target.to_owned(),
            body: None,
            headers: Vec::new(),
            hex_path: None,
            response: PhantomData,
        }
    }

    /// Adds a parameter to the query.
    pub fn with_parameter(mut self, name: &str, value: impl Serialize) -> Self {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        self.target += &format!("{separator}{name}={}", url_text(value));
        self
    }

    /// The target with its name in hex. `None` if no proxy would change [`target`](Self::target).
    pub fn hex_target(&self) -> Option<String> {
        let query = self.target.find('?').map_or("", |start| &self.target[start..]);
        Some(self.hex_path.clone()? + query)
    }

    pub(crate) fn with_name<N: Serialize>(mut self, parameter: &str, name: N) -> Self {
        let placeholder = format!("{{{parameter}}}");
        let in_hex = json!(name).as_str().and_then(crate::hex_names::in_hex);
        self.hex_path = in_hex.map(|name| self.target.replace(&placeholder, &name));
        self.target = self.target.replace(&placeholder, &url_text(name));
        self
    }

    /// Leaves out optional parameters that have their default, since an older node rejects those
    /// that it does not know.
    pub(crate) fn with_query<Q: Serialize + Default + IntoParams>(mut self, query: &Q) -> Self {
        let (given, defaults) = (json!(query), json!(Q::default()));
        let documented = Q::into_params(|| None);
        for (name, value) in given.as_object().into_iter().flatten() {
            let is_required = documented
                .iter()
                .any(|one| one.name == *name && json!(one.required) == true);
            if is_required || *value != defaults[name] {
                self = self.with_parameter(name, value);
            }
        }
        self
    }

    pub(crate) fn with_body<T>(mut self, body: impl Body<T>) -> Self {
        self.body = Some(body.into_json());
        self
    }
}

/// The body of a route that takes a `T`: a reference to one, or [`Verbatim`].
pub trait Body<T> {
    /// Formats the body.
    fn into_json(self) -> String;
}

impl<T: Serialize> Body<T> for &T {
    fn into_json(self) -> String {
        serde_json::to_string(self).expect("requests can always be serialized")
    }
}

/// A body that is sent unchecked. Lines of a backup keep the keys of a newer version that way.
#[derive(Debug)]
pub struct Verbatim(pub Value);

impl<T> Body<T> for Verbatim {
    fn into_json(self) -> String {
        self.0.to_string()
    }
}

fn url_text(value: impl Serialize) -> String {
    match json!(value) {
        Value::String(text) => escaped(&text),
        other => other.to_string(),
    }
}

/// Percent-encodes a part of a path or query (RFC 3986 section 2.1).
pub fn escaped(part: &str) -> String {
    utf8_percent_encode(part, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClientQuery, ExplainQuery, List, NewSubscription, routes};

    #[test]
    fn path_parts_are_escaped() {
        assert_eq!(escaped("node-1.a"), "node-1.a");
        assert_eq!(escaped("../a b?%"), "..%2Fa%20b%3F%25");
    }

    #[test]
    fn a_call_has_the_method_name_and_body_of_its_route() {
        let filter = "a/#".to_owned();
        let call = routes::subscribe_client("a/b?", &NewSubscription { filter, qos: Some(1) });
        assert_eq!(call.method, "POST");
        assert_eq!(call.target, "/api/v1/clients/a%2Fb%3F/subscriptions");
        assert_eq!(call.body.unwrap(), r##"{"filter":"a/#","qos":1}"##);
        let call = routes::import_list(List::Bans, &Default::default(), &[]);
        assert_eq!(call.target, "/api/v1/import/bans");
    }

    #[test]
    fn each_route_declares_the_name_that_its_path_has() {
        let document = json!(<routes::Document as utoipa::OpenApi>::openapi());
        for (path, methods) in document["paths"].as_object().unwrap() {
            let in_path: Vec<&str> = path.split(['{', '}']).skip(1).step_by(2).collect();
            for (method, operation) in methods.as_object().unwrap() {
                let parameters = operation["parameters"].as_array().into_iter().flatten();
                let names = parameters.filter(|parameter| parameter["in"] == "path");
                let declared: Vec<&str> = names.filter_map(|name| name["name"].as_str()).collect();
                assert_eq!(declared, in_path, "{method} {path}");
            }
        }
    }

    #[test]
    fn a_query_has_only_required_and_changed_parameters() {
        let query = ClientQuery {
            connected: Some(false),
            user: Some("a&b".to_owned()),
            ..ClientQuery::default()
        };
        let target = routes::clients(&query).target;
        assert_eq!(target, "/api/v1/clients?connected=false&user=a%26b");
        let target = routes::explain(&ExplainQuery::default()).target;
        assert_eq!(target, "/api/v1/explain?topic=");
    }
}
