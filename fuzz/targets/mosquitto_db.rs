//! An arbitrary `mosquitto.db` is refused with a position in it, or has all messages that it refers
//! to.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| check(bytes));

fn check(bytes: &[u8]) {
    match import::mosquitto_db::read(bytes) {
        Ok(database) => {
            let exists = |id: &u64| database.messages.contains_key(id);
            assert!(database.retained.iter().all(exists));
            for client in database.clients.values() {
                assert!(client.unreleased.iter().all(exists));
                assert!(client.queue.iter().all(|delivery| exists(&delivery.message)));
            }
        }
        Err(damage) => assert!(damage.offset <= bytes.len()),
    }
}
