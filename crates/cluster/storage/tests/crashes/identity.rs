//! The identity and the lock of a data directory across power failures.

use std::path::Path;

use simulated_disk::SimulatedDisk;
use storage::{DataDir, Files, StorageError};

#[test]
fn a_lock_on_a_simulated_disk_is_released_by_a_crash() {
    let disk = SimulatedDisk::new(1);
    let files = Files::from(&disk);
    let first = DataDir::open_on(&files, Path::new("node")).unwrap();
    let identity = first.start_identity(16).unwrap();
    let refused = DataDir::open_on(&files, Path::new("node")).unwrap_err();

    disk.crash();
    let second = DataDir::open_on(&files, Path::new("node")).unwrap();
    drop(first);

    assert!(matches!(refused, StorageError::InUse { .. }));
    assert_eq!(second.start_identity(16).unwrap().node_id, identity.node_id);
    assert!(DataDir::open_on(&files, Path::new("node")).is_err());
}

#[test]
fn a_released_directory_is_renewed_once_despite_a_power_failure() {
    for step in 1.. {
        let disk = SimulatedDisk::new(step);
        let open = || DataDir::open_on(&Files::from(&disk), Path::new("/data")).unwrap();
        let data_dir = open();
        data_dir.start_identity(4).unwrap();
        let old = data_dir.adopt("cluster").unwrap();
        data_dir.write_text("log/1", "entries").unwrap();
        assert!(!data_dir.renew_if_released(4).unwrap());
        data_dir.release().unwrap();
        disk.fail_power_at(disk.operations() + step);
        let is_complete = data_dir.renew_if_released(4).is_ok();
        disk.crash();

        let data_dir = open();
        data_dir.renew_if_released(4).unwrap();
        let new = data_dir.start_identity(4).unwrap();
        assert!(
            new.node_id != old.node_id && new.cluster_id.is_none(),
            "step {step}"
        );
        assert_eq!(data_dir.read_text("log/1").unwrap(), None, "step {step}");
        assert!(!data_dir.renew_if_released(4).unwrap(), "step {step}");
        if is_complete {
            return;
        }
    }
}

#[test]
fn a_power_failure_leaves_the_old_id_with_its_log_or_a_new_id_without() {
    for step in 1.. {
        let disk = SimulatedDisk::new(step);
        let open = || DataDir::open_on(&Files::from(&disk), Path::new("/data")).unwrap();
        let data_dir = open();
        data_dir.start_identity(4).unwrap();
        let old = data_dir.adopt("cluster").unwrap();
        data_dir.write_text("log/1", "entries").unwrap();
        disk.fail_power_at(disk.operations() + step);
        let is_complete = data_dir.set_aside("a reason").is_ok();
        disk.crash();

        let data_dir = open();
        let now = data_dir.start_identity(4).unwrap();
        let has = |name| data_dir.read_text(name).unwrap().is_some();
        assert_eq!(now.node_id == old.node_id, has("log/1"), "step {step}");
        assert_ne!(has("log/1"), has("damaged/log/1"), "step {step}");
        assert_eq!(now.cluster_id, old.cluster_id);
        if is_complete {
            assert!(now.node_id != old.node_id && data_dir.has_set_aside());
            return;
        }
    }
}
