//! The state store gives disk space back after records were removed, and loses nothing meanwhile.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use storage::{Files, Kv, SharedKv, SledKv};

const MIB: u64 = 1 << 20;
const CACHE: u64 = 8 << 20;
const TREES: u64 = 4;
/// Set for the process that is killed: the directory of its store.
const VICTIM: &str = "FLOTILLA_SHRINK_VICTIM";
/// Set if the victim replaces its store in two steps instead of one.
const BROKEN: &str = "FLOTILLA_SHRINK_BROKEN";

type Records = BTreeMap<(u64, Vec<u8>), Vec<u8>>;

fn open(path: &Path) -> SharedKv {
    Files::Real.open_kv(path, CACHE).unwrap()
}

/// Writes many records to each tree, and removes all but a few of them.
fn fill_and_empty(kv: &dyn Kv) {
    let key = |number: u32| number.to_be_bytes().to_vec();
    for tree in 0..TREES {
        for part in 0..20 {
            let numbers = part * 100..part * 100 + 100;
            let writes = numbers.map(|number| (key(number), Some(vec![tree as u8; 4_000])));
            kv.apply_batch(tree, writes.collect()).unwrap();
        }
        kv.checkpoint().unwrap();
    }
    for tree in 0..TREES {
        let gone = (0..2_000).filter(|number| number % 100 != 0);
        let writes = gone.map(|number| (key(number), None));
        kv.apply_batch(tree, writes.collect()).unwrap();
    }
    kv.checkpoint().unwrap();
}

fn records(kv: &dyn Kv) -> Records {
    let mut records = Records::new();
    for tree in 0..TREES {
        kv.range(tree, &[], &mut |key, value| {
            records.insert((tree, key.to_vec()), value.to_vec());
            ControlFlow::Continue(())
        })
        .unwrap();
    }
    records
}

#[test]
fn a_store_shrinks_after_its_records_were_removed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let kv = open(&path);
    fill_and_empty(kv.as_ref());
    let before = records(kv.as_ref());
    assert_eq!(before.len(), 80);
    let full = kv.size_on_disk().unwrap();
    assert!(full > 24 * MIB, "{full}");

    kv.shrink().unwrap();

    let shrunk = kv.size_on_disk().unwrap();
    assert!(shrunk < 4 * MIB, "{shrunk}");
    assert_eq!(records(kv.as_ref()), before);
    assert!(!path.with_extension("copy").exists());
    kv.apply_batch(9, vec![(b"later".to_vec(), Some(b"kept".to_vec()))])
        .unwrap();
    kv.checkpoint().unwrap();
    drop(kv);
    // Versions that do not shrink it open it in this way.
    let kv = SledKv::open(&path, CACHE).unwrap();
    assert_eq!(records(&kv), before);
    assert_eq!(kv.get(9, b"later").unwrap().unwrap(), b"kept");
}

#[test]
fn a_store_that_is_never_copied_does_not_shrink() {
    let dir = tempfile::tempdir().unwrap();
    let kv = SledKv::open(dir.path(), CACHE).unwrap();
    fill_and_empty(&kv);
    kv.shrink().unwrap();
    assert!(kv.size_on_disk().unwrap() > 24 * MIB);
}

#[test]
fn a_store_in_use_keeps_its_records() {
    let dir = tempfile::tempdir().unwrap();
    let kv = open(&dir.path().join("state"));
    for key in 0..600_u32 {
        let write = (key.to_be_bytes().to_vec(), Some(vec![1; 60_000]));
        kv.apply_batch(u64::from(key % 2), vec![write]).unwrap();
    }
    kv.checkpoint().unwrap();
    let before = records(kv.as_ref());
    kv.shrink().unwrap();
    assert!(records(kv.as_ref()) == before);
    assert!(!dir.path().join("state.copy").exists());
}

#[test]
fn reads_and_writes_go_on_while_the_store_shrinks() {
    let dir = tempfile::tempdir().unwrap();
    let kv = open(&dir.path().join("state"));
    fill_and_empty(kv.as_ref());
    let ended = AtomicBool::new(false);
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut written = 0_u32;
            while !ended.load(Ordering::Relaxed) {
                let write = (written.to_be_bytes().to_vec(), Some(vec![7]));
                kv.apply_batch(9, vec![write]).unwrap();
                written += 1;
            }
            written
        });
        let reader = scope.spawn(|| {
            while !ended.load(Ordering::Relaxed) {
                assert!(kv.get(1, &100_u32.to_be_bytes()).unwrap().is_some());
            }
        });
        kv.shrink().unwrap();
        ended.store(true, Ordering::Relaxed);
        reader.join().unwrap();
        writer.join().unwrap()
    });
    for key in 0..written {
        assert!(
            kv.get(9, &key.to_be_bytes()).unwrap().is_some(),
            "{key} of {written}"
        );
    }
}

#[test]
fn what_is_left_of_a_copy_is_removed_at_the_next_start() {
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("state.copy");
    drop(SledKv::open(&copy, CACHE).unwrap());
    drop(open(&dir.path().join("state")));
    assert!(!copy.exists());
}

/// The process that is killed in the next test. It shrinks its store again and again.
#[test]
fn victim() {
    let Some(path) = std::env::var_os(VICTIM) else {
        return;
    };
    let path = Path::new(&path);
    if std::env::var_os(BROKEN).is_some() {
        std::fs::rename(path, path.with_extension("old")).unwrap();
        loop {
            // The copy would get the name next.
            std::thread::park();
        }
    }
    let kv = open(path);
    loop {
        fill_and_empty(kv.as_ref());
        std::fs::write(path.with_extension("filled"), "").unwrap();
        kv.shrink().unwrap();
    }
}

struct Victim(Child);

impl Drop for Victim {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start_victim(path: &Path, is_broken: bool) -> Victim {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "shrink::victim"]).env(VICTIM, path);
    if is_broken {
        command.env(BROKEN, "");
    }
    Victim(command.stdout(std::process::Stdio::null()).spawn().unwrap())
}

/// Whether the records that are never removed are in the store. It is opened as after a crash.
fn is_complete(path: &Path) -> bool {
    if !path.join("db").exists() {
        return false;
    }
    let kv = open(path);
    let keys = (0..2_000_u32).step_by(100).map(u32::to_be_bytes);
    keys.into_iter().all(|key| {
        let value = kv.get(TREES - 1, &key).unwrap();
        value.is_some_and(|value| value == vec![TREES as u8 - 1; 4_000])
    })
}

fn wait_for(condition: impl Fn() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < Duration::from_secs(60), "waited in vain");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_kill_while_the_store_shrinks_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let filled = path.with_extension("filled");
    let copy = path.with_extension("copy");
    for round in 0..8_u64 {
        let victim = start_victim(&path, false);
        wait_for(|| filled.exists() && copy.exists());
        // The moment of the kill wanders over the copy, the swap and the removal of the old store.
        let begun = Instant::now();
        wait_for(|| begun.elapsed() > Duration::from_millis(round * 20));
        drop(victim);
        assert!(is_complete(&path), "round {round}");
        let _ = std::fs::remove_file(&filled);
    }
}

#[test]
fn a_kill_between_two_steps_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    let kv = open(&path);
    fill_and_empty(kv.as_ref());
    drop(kv);
    let victim = start_victim(&path, true);
    wait_for(|| !path.join("db").exists());
    drop(victim);
    assert!(!is_complete(&path));
}
