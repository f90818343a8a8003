//! Tests of the atomic replacement of files.

use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use text_file::{NewFileMode, StagedFile};

/// An empty folder, and the path of a file in it.
fn folder() -> (TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("file");
    (folder, path)
}

fn stage(path: &Path) -> StagedFile {
    StagedFile::create(path, NewFileMode::Private).unwrap()
}

fn replace(path: &Path, text: &str) {
    stage(path).finish(text).unwrap().commit().unwrap();
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap()
}

fn count(folder: &TempDir) -> usize {
    fs::read_dir(folder.path()).unwrap().count()
}

#[test]
fn old_version_stays_until_the_commit() {
    let (folder, path) = folder();
    replace(&path, "old");
    stage(&path).write_all(b"a part").unwrap();
    drop(stage(&path).finish("complete").unwrap());
    assert_eq!((read(&path).as_str(), count(&folder)), ("old", 1));
    replace(&path, "new");
    assert_eq!((read(&path).as_str(), count(&folder)), ("new", 1));
}

#[test]
fn new_file_gets_the_requested_mode() {
    for (mode, bits) in [(NewFileMode::Private, 0o600), (NewFileMode::Public, 0o644)] {
        let (_folder, path) = folder();
        StagedFile::create(&path, mode)
            .unwrap()
            .finish("")
            .unwrap()
            .commit()
            .unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, bits);
    }
}

#[test]
fn existing_file_keeps_its_mode_and_owner() {
    let (_folder, path) = folder();
    fs::write(&path, "old").unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
    // Only root can do this. For other users, the test covers the mode.
    chown(&path, Some(1234), Some(5678)).ok();
    let access = || {
        fs::metadata(&path)
            .map(|file| (file.mode(), file.uid(), file.gid()))
            .unwrap()
    };
    let before = access();
    replace(&path, "new");
    assert_eq!(access(), before);
}

#[test]
fn links_are_followed_even_to_a_missing_file() {
    let (folder, path) = folder();
    let link = folder.path().join("link");
    symlink("file", folder.path().join("between")).unwrap();
    symlink("between", &link).unwrap();
    for text in ["created", "replaced"] {
        replace(&link, text);
        assert_eq!(read(&path), text);
        assert!(link.is_symlink());
    }
}

#[test]
fn pipe_is_written_directly() {
    let (_folder, path) = folder();
    assert!(
        std::process::Command::new("mkfifo")
            .arg(&path)
            .status()
            .unwrap()
            .success()
    );
    let reader = std::thread::spawn({
        let path = path.clone();
        move || read(&path)
    });
    replace(&path, "text");
    assert!(fs::metadata(&path).unwrap().file_type().is_fifo());
    assert_eq!(reader.join().unwrap(), "text");
}

#[test]
fn redirected_descriptor_is_written_directly() {
    let (_folder, path) = folder();
    fs::write(&path, "first ").unwrap();
    let output = File::options().append(true).open(&path).unwrap();
    replace(Path::new(&format!("/dev/fd/{}", output.as_raw_fd())), "second");
    assert_eq!(read(&path), "first second");
}

#[test]
fn new_file_does_not_replace_one_that_appeared_meanwhile() {
    let (folder, path) = folder();
    let synced = stage(&path).finish("mine").unwrap();
    fs::write(&path, "theirs").unwrap();
    assert_eq!(synced.commit_new().unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert_eq!((read(&path).as_str(), count(&folder)), ("theirs", 1));
}
