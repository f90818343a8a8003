//! Tests of `import mosquitto --db`.

use std::path::Path;

use super::{flotilla, text};

/// A file that Mosquitto wrote, with unfinished QoS 2 exchanges.
const DATABASE: &[u8] = include_bytes!("../../../../fuzz/seeds/mosquitto_db/sessions");

fn folder_with(database: &[u8]) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let conf = "port 1884\nbind_address 127.0.0.1\nallow_anonymous true\n";
    std::fs::write(folder.path().join("m.conf"), conf).unwrap();
    std::fs::write(folder.path().join("m.db"), database).unwrap();
    folder
}

/// Runs a command in a folder, checks its exit code, and returns its standard error.
fn run(folder: &Path, line: &str, code: i32) -> String {
    let arguments: Vec<_> = line.split(' ').collect();
    let output = flotilla(&arguments).current_dir(folder).output().unwrap();
    let errors = text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{line}: {errors}");
    errors
}

#[test]
fn damaged_database_or_unfinished_exchange_writes_nothing() {
    let cut = &DATABASE[..DATABASE.len() - 1];
    for (database, expected) in [(cut, "m.db: byte "), (DATABASE, "--unfinished-qos2")] {
        let folder = folder_with(database);
        let errors = run(
            folder.path(),
            "import mosquitto --conf m.conf --db m.db --out out",
            2,
        );
        assert!(errors.contains(expected), "{errors}");
        assert!(!folder.path().join("out").exists());
    }
}

#[test]
fn backup_joins_an_imported_configuration_and_is_never_overwritten() {
    let temporary = folder_with(DATABASE);
    let folder = temporary.path();
    run(folder, "import mosquitto --conf m.conf --out out", 0);
    let import = "import mosquitto --db m.db --unfinished-qos2 --out out";
    let errors = run(folder, import, 0);
    assert!(errors.contains("ctl restore out/backup.jsonl"), "{errors}");
    run(folder, "ctl restore out/backup.jsonl --dry-run", 0);
    let backup = std::fs::read(folder.join("out/backup.jsonl")).unwrap();
    assert!(run(folder, import, 1).contains("exists already"));
    assert_eq!(std::fs::read(folder.join("out/backup.jsonl")).unwrap(), backup);
}
