//! Renders the runbooks, and the manual that they link to, from `docs/` to HTML. The result is a
//! table in `OUT_DIR` that `src/main.rs` includes.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, fs};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

/// Markdown files by the path that serves them, such as `/runbooks/FlotillaNodeDown`.
type Sources = BTreeMap<String, PathBuf>;

const MANUAL: &str = "../../docs";

/// The path that serves each folder of the manual. Most share one, so that a page can move to
/// another folder and keep its address.
const FOLDERS: [(&str, &str); 7] = [
    ("/docs", "."),
    ("/docs", "first-steps"),
    ("/docs", "guides"),
    ("/docs", "operation"),
    ("/docs", "reference"),
    ("/docs/internals", "internals"),
    ("/runbooks", "runbooks"),
];

pub(crate) fn write_pages() {
    let mut sources = Sources::new();
    println!("cargo::rerun-if-changed={MANUAL}");
    for (prefix, folder) in FOLDERS {
        for file in markdown_files(&format!("{MANUAL}/{folder}")) {
            let name = file.file_stem().unwrap_or_default().display();
            let earlier = sources.insert(format!("{prefix}/{name}"), file);
            assert_eq!(earlier, None, "another page of the manual has the same name");
        }
    }
    let mut table = String::new();
    for (path, file) in &sources {
        let html = render(file, &sources);
        writeln!(table, "({path:?}, {html:?}),").expect("writing to a string cannot fail");
    }
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    fs::write(out.join("pages.rs"), format!("&[{table}]")).expect("OUT_DIR is writable");
}

fn markdown_files(folder: &str) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(folder)
        .unwrap_or_else(|error| panic!("cannot read {folder}: {error}: build from a complete checkout"));
    let files = entries.filter_map(|entry| entry.ok()?.path().canonicalize().ok());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "md"))
}

/// Renders one page. Links to files that are not served become text; images and HTML are left out.
fn render(file: &Path, sources: &Sources) -> String {
    let text = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let mut events: Vec<_> = Parser::new_ext(&text, Options::ENABLE_TABLES).collect();
    add_anchors(&mut events);
    let (mut link_is_kept, mut in_image) = (false, false);
    events.retain_mut(|event| match event {
        Event::Start(Tag::Link { dest_url, .. }) => {
            let target = link_target(dest_url, file, sources);
            link_is_kept = target.is_some();
            *dest_url = target.unwrap_or_default().into();
            link_is_kept
        }
        Event::End(TagEnd::Link) => link_is_kept,
        Event::Start(Tag::Image { .. }) | Event::End(TagEnd::Image) => {
            in_image = !in_image;
            false
        }
        Event::Html(_) | Event::InlineHtml(_) => false,
        // Alignment needs inline styles, which the content security policy forbids.
        Event::Start(Tag::Table(alignments)) => {
            alignments.clear();
            true
        }
        _ => !in_image,
    });
    let mut html = String::new();
    pulldown_cmark::html::push_html(&mut html, events.into_iter());
    html
}

/// The served address for a link in `file`. `None` if the target is not served.
fn link_target(link: &str, file: &Path, sources: &Sources) -> Option<String> {
    if link.starts_with('#') || link.starts_with("https://") {
        return Some(link.to_owned());
    }
    let (relative, anchor) = link.split_at(link.find('#').unwrap_or(link.len()));
    let target = file.with_file_name(relative).canonicalize().ok()?;
    let (path, _) = sources.iter().find(|(_, source)| **source == target)?;
    Some(format!("{path}{anchor}"))
}

/// Gives each heading the anchor that it has on GitHub, which the links in `docs/` rely on.
fn add_anchors(events: &mut [Event<'_>]) {
    let mut uses: HashMap<String, usize> = HashMap::new();
    let (mut heading_id, mut title) = (None, String::new());
    for event in events {
        match event {
            Event::Start(Tag::Heading { id, .. }) => (heading_id, title) = (Some(id), String::new()),
            Event::Text(text) | Event::Code(text) if heading_id.is_some() => title.push_str(text),
            Event::End(TagEnd::Heading(_)) => {
                title.retain(|character| character.is_alphanumeric() || " -_".contains(character));
                let mut anchor = title.to_lowercase().replace(' ', "-");
                let earlier = uses.entry(anchor.clone()).or_default();
                if *earlier > 0 {
                    anchor = format!("{anchor}-{earlier}");
                }
                *earlier += 1;
                *heading_id.take().expect("a heading starts before it ends") = Some(anchor.into());
            }
            _ => {}
        }
    }
}
