//! Checks that links between Markdown pages point to existing files and headings.

use std::collections::{BTreeMap, HashMap};
use std::path::{Component, Path, PathBuf};

use crate::support::{self, root};

/// Folders whose files refer to pages of the manual by path, in errors, templates and comments.
const SOURCES: [&str; 8] = [
    "benchmarks",
    "crates",
    "deploy",
    "helm",
    "proto",
    "test-support",
    "tests",
    "xtask",
];

#[test]
fn links_between_pages_are_valid() {
    let pages = pages();
    let mut broken = Vec::new();
    for (page, text) in &pages {
        let folder = page.parent().unwrap_or(Path::new(""));
        for link in links(text).filter(|link| !link.contains(':')) {
            let (path, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = match path {
                "" => page.clone(),
                path => normal(&folder.join(path)),
            };
            if !target_exists(&pages, &target, heading) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn pages_that_source_files_refer_to_exist() {
    let pages = pages();
    let mut broken = Vec::new();
    for file in SOURCES
        .iter()
        .flat_map(|folder| support::files(&root().join(folder), ""))
    {
        // An archived file names the pages of its own version.
        if file.iter().any(|part| part == "last-release") {
            continue;
        }
        let Ok(text) = std::fs::read_to_string(&file) else {
            continue;
        };
        for (path, heading) in named_pages(&text) {
            if !target_exists(&pages, Path::new(path), heading) {
                broken.push(format!("{}: {path}#{heading}", file.display()));
            }
        }
    }
    assert!(
        broken.is_empty(),
        "missing pages or headings:\n{}",
        broken.join("\n")
    );
}

/// All Markdown files by their path in the repository, without code blocks.
fn pages() -> BTreeMap<PathBuf, String> {
    let read = |file: PathBuf| {
        let text = std::fs::read_to_string(&file).unwrap();
        (file.strip_prefix(root()).unwrap().to_owned(), without_code(&text))
    };
    support::files(&root(), "md").into_iter().map(read).collect()
}

fn target_exists(pages: &BTreeMap<PathBuf, String>, target: &Path, heading: &str) -> bool {
    match pages.get(target) {
        Some(text) => heading.is_empty() || anchors(text).any(|anchor| anchor == heading),
        None => heading.is_empty() && root().join(target).exists(),
    }
}

/// The targets of Markdown links and images, and of images in HTML.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let markdown = text.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
    let html = text
        .split("src=\"")
        .skip(1)
        .filter_map(|rest| rest.split_once('"'));
    markdown.chain(html).map(|(link, _)| link)
}

/// References to pages by their path in the repository, each with its heading, if any.
fn named_pages(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let is_in_name = |character: char| character.is_ascii_alphanumeric() || "-_/.#".contains(character);
    text.match_indices("docs/").filter_map(move |(start, _)| {
        let name = text[start..].split(|character| !is_in_name(character)).next()?;
        let name = name.trim_end_matches('.');
        let (path, heading) = name.split_once('#').unwrap_or((name, ""));
        path.ends_with(".md").then_some((path, heading))
    })
}

/// The anchors that GitHub generates for the headings of a page. Repeated ones are numbered.
fn anchors(text: &str) -> impl Iterator<Item = String> {
    let mut seen: HashMap<String, usize> = HashMap::new();
    let headings = text.lines().filter(|line| line.starts_with('#'));
    headings.map(move |line| {
        let title = line.trim_start_matches('#').trim().to_lowercase();
        let kept = title
            .chars()
            .filter(|character| character.is_alphanumeric() || " -_".contains(*character));
        let anchor = kept.collect::<String>().replace(' ', "-");
        let before = seen.entry(anchor.clone()).or_default();
        *before += 1;
        match *before {
            1 => anchor,
            count => format!("{anchor}-{}", count - 1),
        }
    })
}

/// The text without fenced code blocks, where `#` does not start a heading.
fn without_code(text: &str) -> String {
    let mut is_code = false;
    let mut kept = String::new();
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        } else if !is_code {
            kept += line;
            kept.push('\n');
        }
    }
    kept
}

/// A path without `.` and `..`.
fn normal(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => {
                normal.pop();
            }
            part => normal.push(part),
        }
    }
    normal
}
