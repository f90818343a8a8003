//! The links of the manual that is built into the program.

use command_line::Manual;

const MANUAL: Manual = Manual {
    pages: include!(concat!(env!("OUT_DIR"), "/pages.rs")),
};

fn links(html: &str) -> impl Iterator<Item = &str> {
    let starts = html.split("<a href=\"").skip(1);
    starts.filter_map(|rest| rest.split('"').next())
}

fn assert_served(link: &str, source: &str) {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = MANUAL.find(if path.is_empty() { source } else { path });
    let has_anchor = |html: &str| anchor.is_empty() || html.contains(&format!("id=\"{anchor}\""));
    assert!(target.is_some_and(has_anchor), "{source} links to {link}");
}

#[test]
fn every_link_leads_to_a_served_page_and_heading() {
    for (path, html) in MANUAL.pages {
        for link in links(html).filter(|link| !link.starts_with("https://")) {
            assert_served(link, path);
        }
    }
    let dashboard = concat!(env!("CARGO_MANIFEST_DIR"), "/../operator/admin/src/dashboard");
    for entry in std::fs::read_dir(dashboard).unwrap().map(Result::unwrap) {
        let script = std::fs::read_to_string(entry.path()).unwrap();
        for link in script.split('\'').filter(|text| text.starts_with("/docs/")) {
            assert_served(link, &entry.file_name().to_string_lossy());
        }
    }
}

#[test]
fn addresses_of_the_last_release_still_work() {
    let pages = "README access-rules api audit-log authentication auto-subscribe backup benchmarks \
                 bridges certificates client-libraries commands comparison concepts configuration \
                 control-characters ctl dashboard devices full-disk getting-started guarantees \
                 home-assistant import install integrations kafka kafka-connection kafka-to-devices \
                 kubernetes login-service machines marker metrics migrating nodes-that-differ operations \
                 overload planning postgresql pre-shared-keys presence pub-sub reconnects recovery \
                 refusals replay republish rollouts routes security sender sick-nodes sign-in sites \
                 slow-devices sparkplug streams sys-topics templates tenants time-series timers tls \
                 traffic upgrades users webhooks wills access-rules#rule-syntax users#import-and-export";
    for page in pages.split(' ') {
        assert_served(&format!("/docs/{page}"), "version 0.7.0");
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
        assert_eq!(links(MANUAL.find(&path).unwrap()).count(), written, "{path}");
    }
}
