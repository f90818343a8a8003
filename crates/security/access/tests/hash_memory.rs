//! Measures the resident memory of password hashing with the system's allocator. This file has one
//! test, so that nothing else allocates in its process.

use access::password::{ArgonCost, PasswordHash, release_idle_memory};

fn resident_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
}

#[test]
fn logins_share_one_buffer_that_is_freed_when_idle() {
    let before = resident_mib();
    let hash = PasswordHash::argon2id(b"secret", [1; 16], ArgonCost::default());
    // Each login leaves allocations behind, as a connection does.
    let mut connections = Vec::new();
    for _ in 0..20 {
        assert!(hash.verify(b"secret"));
        connections.push([32, 200, 4096].map(|bytes| vec![1_u8; bytes]));
    }
    let busy = resident_mib().saturating_sub(before);
    assert!(busy < 30, "{busy} MiB after the logins");

    release_idle_memory();
    release_idle_memory();
    let idle = resident_mib().saturating_sub(before);
    assert!(idle < 10, "{idle} MiB when idle");
    std::hint::black_box(connections);
}
