//! Runbooks at `/runbooks/NAME`, and the manual that they link to at `/docs/NAME`. They contain no
//! data of the node, so they need no token.

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

use crate::dashboard;

const TEMPLATE: &str = include_str!("dashboard/document.html");
/// Maximum number of folders that a relative link climbs.
const DEPTH_MAX: usize = 8;

/// The manual and the runbooks, as the build script of the program has rendered them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Manual {
    /// Path and HTML of each page, sorted by path.
    pub pages: &'static [(&'static str, &'static str)],
}

impl Manual {
    /// Finds a page. The name may end in `.md`, so that alert rules can link to a node or to a copy of
    /// the repository with the same names.
    pub fn find(self, path: &str) -> Option<&'static str> {
        let path = path.strip_suffix(".md").unwrap_or(path);
        self.pages
            .iter()
            .find_map(|(known, html)| (*known == path).then_some(*html))
    }

    /// Links to all runbooks, each with its first paragraph.
    fn runbook_list(self) -> String {
        let entries = self.pages.iter().filter_map(|(path, html)| {
            let name = path.strip_prefix("/runbooks/")?;
            let summary = first_element(html, "p").unwrap_or_default();
            Some(format!(
                "<dt><a href=\"{path}\">{name}</a></dt><dd>{summary}</dd>"
            ))
        });
        format!("<dl>{}</dl>", entries.collect::<String>())
    }
}

pub(crate) fn routes(manual: Manual) -> Router {
    let first_page = get(async |uri: Uri| Redirect::temporary(&format!("{}docs/README", root(&uri))));
    Router::new()
        .route("/runbooks", get(index))
        .route("/runbooks/", get(index))
        .route("/runbooks/{name}", get(page))
        .route("/docs", first_page.clone())
        .route("/docs/", first_page)
        .route("/docs/{*name}", get(page))
        .with_state(manual)
}

async fn index(State(manual): State<Manual>, uri: Uri) -> Response {
    document(&uri, &format!("<h1>Runbooks</h1>{}", manual.runbook_list()))
}

async fn page(State(manual): State<Manual>, uri: Uri) -> Response {
    match manual.find(uri.path()) {
        Some(html) => document(&uri, html),
        None => {
            let list = manual.runbook_list();
            let html = format!("<h1>Page not found</h1><p>This node has these runbooks:</p>{list}");
            (StatusCode::NOT_FOUND, document(&uri, &html)).into_response()
        }
    }
}

/// The content of the first element with this tag.
fn first_element<'a>(html: &'a str, tag: &str) -> Option<&'a str> {
    let (before_end, _) = html.split_once(&format!("</{tag}>"))?;
    let (_, element) = before_end.rsplit_once(&format!("<{tag}"))?;
    Some(element.split_once('>')?.1)
}

/// The relative address of `/` from a page. Links start with it, so that they also work below the
/// path of a proxy.
fn root(uri: &Uri) -> String {
    // Unknown addresses can have any depth, which must not inflate the response.
    let depth = uri.path().matches('/').skip(1).take(DEPTH_MAX).count();
    format!("./{}", "../".repeat(depth))
}

fn document(uri: &Uri, content: &str) -> Response {
    let title = first_element(content, "h1").unwrap_or("Manual");
    let title = title.replace("<code>", "").replace("</code>", "");
    let root = root(uri);
    let content = content.replace("<a href=\"/", &format!("<a href=\"{root}"));
    let html = TEMPLATE
        .replace("{root}", &root)
        .replace("{title}", &title)
        .replace("{content}", &content);
    dashboard::html_response(html, dashboard::policy("", std::iter::empty()))
}
