//! Absolute paths of a container that also exist on the host.

use tempfile::TempDir;

use super::{Findings, Output, Severity, import_in};

/// Names and texts of files.
type Tree<'a> = &'a [(&'a str, &'a str)];

fn folder_with(files: Tree<'_>) -> TempDir {
    let folder = TempDir::new().unwrap();
    for (name, text) in files {
        let path = folder.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    folder
}

/// Imports one line, in which `{host}` and `{beside}` stand for two folders.
fn import_line(line: &str, host: Tree<'_>, beside: Tree<'_>) -> (Output, Findings) {
    let host = folder_with(host);
    let beside = folder_with(beside);
    let line = line
        .replace("{host}", host.path().to_str().unwrap())
        .replace("{beside}", beside.path().to_str().unwrap());
    std::fs::write(beside.path().join("mosquitto.conf"), line).unwrap();
    import_in(&beside)
}

#[test]
fn the_included_folder_beside_the_main_file_is_preferred() {
    let absent: Tree<'_> = &[];
    let empty: Tree<'_> = &[("config/conf.d/README", "")];
    let open: Tree<'_> = &[("config/conf.d/a.conf", "allow_anonymous true")];
    let closed: Tree<'_> = &[("config/conf.d/a.conf", "allow_anonymous false")];
    for (host, beside, severity) in [
        (absent, closed, Severity::Note),
        (empty, closed, Severity::Note),
        (closed, absent, Severity::Note),
        (open, closed, Severity::Warning),
        (empty, absent, Severity::Error),
        (closed, empty, Severity::Error),
    ] {
        let (output, findings) = import_line("include_dir {host}/config/conf.d", host, beside);
        assert_eq!(findings.worst(), Some(severity), "{findings}");
        if severity != Severity::Error {
            assert_eq!(output.listeners[0].get("allow_anonymous"), Some("false"));
            assert!(findings.to_string().contains("config/conf.d: 1"), "{findings}");
        }
    }
    let (_, findings) = import_line("include_dir {beside}/config/conf.d", absent, empty);
    assert_eq!(findings.worst(), Some(Severity::Note), "{findings}");
}

#[test]
fn two_different_candidates_for_users_or_rules_are_an_error() {
    for line in ["password_file {host}/list", "acl_file {host}/list"] {
        for (text, is_error) in [("# one", false), ("# other", true)] {
            let (_, findings) = import_line(line, &[("list", "# one")], &[("list", text)]);
            assert_eq!(findings.worst() == Some(Severity::Error), is_error, "{findings}");
        }
    }
}

#[test]
fn missing_files_are_found_in_folders_beside_the_main_file() {
    let beside: Tree<'_> = &[("auth/list", "# empty"), ("list", "invalid")];
    for line in ["password_file {host}/auth/list", "acl_file {host}/auth/list"] {
        let (_, findings) = import_line(line, &[], beside);
        assert_eq!(findings.worst(), None, "{findings}");
    }
}

#[test]
fn an_included_file_includes_nothing() {
    let beside: Tree<'_> = &[
        ("a/a.conf", "allow_anonymous false\ninclude_dir b"),
        ("b/b.conf", "allow_anonymous true"),
    ];
    let (output, findings) = import_line("include_dir a", &[], beside);
    assert_eq!(findings.worst(), Some(Severity::Note), "{findings}");
    assert_eq!(output.listeners[0].get("allow_anonymous"), Some("false"));
}
