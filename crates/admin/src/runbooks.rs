//! Runbooks at `/runbooks/NAME`, and the manual that they link to at `/docs/NAME`. `build.rs`
//! renders both. They contain no data of the node, so they need no token.

use axum::Router;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

use crate::dashboard;

/// Path and HTML of each page, sorted by path.
const PAGES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/pages.rs"));
const TEMPLATE: &str = include_str!("dashboard/document.html");
/// Maximum number of folders that a relative link climbs.
const DEPTH_MAX: usize = 8;
/// Addresses that earlier versions served, each with the page that has its content now.
const MOVED: [(&str, &str); 3] = [
    ("/docs/containers", "/docs/planning"),
    ("/docs/scaling", "/docs/planning"),
    ("/docs/testing", "/docs/internals/testing"),
];

pub(crate) fn routes() -> Router {
    let manual = get(async |uri: Uri| Redirect::temporary(&format!("{}docs/README", root(&uri))));
    Router::new()
        .route("/runbooks", get(index))
        .route("/runbooks/", get(index))
        .route("/runbooks/{name}", get(page))
        .route("/docs", manual.clone())
        .route("/docs/", manual)
        .route("/docs/{*name}", get(page))
}

async fn index(uri: Uri) -> Response {
    document(&uri, &format!("<h1>Runbooks</h1>{}", runbook_list()))
}

async fn page(uri: Uri) -> Response {
    match find(uri.path()) {
        Some(html) => document(&uri, html),
        None => {
            let list = runbook_list();
            let html = format!("<h1>Page not found</h1><p>This node has these runbooks:</p>{list}");
            (StatusCode::NOT_FOUND, document(&uri, &html)).into_response()
        }
    }
}

/// Finds a page. The name may end in `.md`, so that alert rules can link to a node or to a copy of
/// the repository with the same names.
fn find(path: &str) -> Option<&'static str> {
    let path = path.strip_suffix(".md").unwrap_or(path);
    let moved = MOVED.iter().find(|(old, _)| *old == path);
    let path = moved.map_or(path, |(_, new)| new);
    PAGES
        .iter()
        .find_map(|(known, html)| (*known == path).then_some(*html))
}

/// Links to all runbooks, each with its first paragraph.
fn runbook_list() -> String {
    let entries = PAGES.iter().filter_map(|(path, html)| {
        let name = path.strip_prefix("/runbooks/")?;
        let summary = first_element(html, "p").unwrap_or_default();
        Some(format!(
            "<dt><a href=\"{path}\">{name}</a></dt><dd>{summary}</dd>"
        ))
    });
    format!("<dl>{}</dl>", entries.collect::<String>())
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

#[cfg(test)]
mod tests {
    use super::*;

    fn links(html: &str) -> impl Iterator<Item = &str> {
        let starts = html.split("<a href=\"").skip(1);
        starts.filter_map(|rest| rest.split('"').next())
    }

    fn assert_served(link: &str, source: &str) {
        let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = find(if path.is_empty() { source } else { path });
        let has_anchor = |html: &str| anchor.is_empty() || html.contains(&format!("id=\"{anchor}\""));
        assert!(target.is_some_and(has_anchor), "{source} links to {link}");
    }

    #[test]
    fn every_link_leads_to_a_served_page_and_heading() {
        for (path, html) in PAGES {
            for link in links(html).filter(|link| !link.starts_with("https://")) {
                assert_served(link, path);
            }
        }
        for (name, _, script) in dashboard::FILES {
            for link in script.split('\'').filter(|text| text.starts_with("/docs/")) {
                assert_served(link, name);
            }
        }
    }

    #[test]
    fn addresses_of_the_last_release_still_work() {
        let pages = "README access-rules api audit-log authentication backup benchmarks bridges \
                     certificates configuration containers ctl dashboard devices full-disk \
                     getting-started guarantees install integrations kafka kubernetes metrics \
                     migrating operations overload postgresql presence pub-sub refusals rollouts \
                     routes scaling security sick-nodes streams sys-topics tenants testing tls \
                     upgrades users webhooks access-rules#rule-syntax users#import-and-export";
        for page in pages.split(' ') {
            assert_served(&format!("/docs/{page}"), "version 0.2.0");
        }
    }

    #[test]
    fn runbooks_keep_all_their_links() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/runbooks");
        for entry in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
            let path = format!("/runbooks/{}", entry.file_name().display());
            let written = std::fs::read_to_string(entry.path())
                .unwrap()
                .matches("](")
                .count();
            assert_eq!(links(find(&path).unwrap()).count(), written, "{path}");
        }
    }
}
