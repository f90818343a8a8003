//! Estimates the time that imported users need to log in after a restart, when the nodes remember
//! no password.

use std::hint::black_box;
use std::time::{Duration, Instant};

use access::password::{ArgonCost, PasswordHash};
use api::UserRequest;

/// Smaller imports get no estimate.
const USERS_MIN: usize = 1000;
/// Number of hashes that are timed.
const SAMPLES: usize = 7;
/// A hash that takes less is not what limits the logins.
const SLOW_HASH: Duration = Duration::from_millis(1);

/// The advice for a large import with slow hashes.
pub(super) fn note(users: &[UserRequest], fast_hash: bool) -> Option<String> {
    if users.len() < USERS_MIN {
        return None;
    }
    let samples = users.iter().step_by(users.len().div_ceil(SAMPLES));
    let mut times: Vec<Duration> = samples.map(|user| hash_time(user, fast_hash)).collect();
    times.sort_unstable();
    let each = times[times.len() / 2];
    if each < SLOW_HASH {
        return None;
    }
    let time = match each.mul_f64(users.len() as f64).as_secs() {
        seconds @ ..120 => format!("{seconds} seconds"),
        seconds => format!("{} minutes", seconds / 60),
    };
    Some(format!(
        "after a restart, these {} users need about {time} to log in, divided by the cores of all nodes \
         ({} ms for each hash on this machine). For devices with long random passwords, use --fast-hash",
        users.len(),
        each.as_millis()
    ))
}

fn hash_time(user: &UserRequest, fast_hash: bool) -> Duration {
    let begun = Instant::now();
    let stored = user
        .password_hash
        .as_deref()
        .and_then(|hashes| hashes.split(' ').next());
    if let Some(Ok(hash)) = stored.map(PasswordHash::parse) {
        black_box(hash.verify(b"sample"));
    } else if user.password.is_some() && !fast_hash {
        black_box(PasswordHash::argon2id(b"sample", [0; 16], ArgonCost::default()));
    }
    begun.elapsed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_slow_hashes_get_the_note() {
        let rows: String = (0..USERS_MIN)
            .map(|number| format!("d{number},secret\n"))
            .collect();
        let users = access_lists::users::read(&format!("name,password\n{rows}"), &[], false).unwrap();
        let text = note(&users, false).unwrap();
        assert!(
            text.contains("1000 users") && text.contains("--fast-hash"),
            "{text}"
        );
        assert_eq!(note(&users, true), None);
        assert_eq!(note(&users[1..], false), None);
    }
}
