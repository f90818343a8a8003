//! Tags: hashes of the objects that operators change. A command with `if_tag` takes effect only if
//! its object has that tag. The API shows them as entity tags (RFC 9110 section 8.8.3).
//!
//! A tag follows from the content, so all replicas agree on it. Log entries contain tags,
//! so the fields of a tag may change only with a new protocol.

use cluster_proto::{Ban, Publication, Stream};

use crate::access::AccessState;
use crate::placement::Fnv;

/// The tag of an object that does not exist.
pub const ABSENT: u64 = 0;
/// The value of `if_tag` that accepts any object that exists.
pub const ANY: u64 = 1;
/// The reason for refusing a command whose condition does not hold.
pub const CHANGED: &str =
    "nothing was changed: it was created, changed or deleted meanwhile, so read it again";

/// Whether an object with the tag `present` fulfils the condition of a command.
pub fn holds(if_tag: Option<u64>, present: u64) -> bool {
    if_tag.is_none_or(|tag| tag == present || (tag == ANY && present != ABSENT))
}

/// The tag of the rules. They are absent while they are switched off.
pub fn of_rules(text: Option<&str>) -> u64 {
    text.map_or(ABSENT, |text| hash(&[], [text]))
}

/// The tag of a user with its groups and claims. Of a password, it covers the stamp and not the
/// hash, since readers of the tag could otherwise test guesses.
pub fn of_user(state: &AccessState, name: &str) -> u64 {
    let Some(user) = state.users().get(name) else {
        return ABSENT;
    };
    let mut parts = vec![hash(&[user.password_stamp], user.groups())];
    for claim in state.claims().of(name) {
        let values = claim.to_vec().into_iter();
        parts.push(hash(&[], [claim.name()]));
        parts.extend(values.map(|(value, since_ms)| hash(&[since_ms], [claim.name(), &value])));
    }
    // The order of claims may differ between a replica and one that has restored a snapshot.
    parts[1..].sort_unstable();
    hash(&parts, [name])
}

/// The tag of a ban.
pub fn of_ban(ban: &Ban) -> u64 {
    hash(&[ban.since_ms, ban.until_ms.unwrap_or(0)], [&ban.reason])
}

/// The tag of the settings of a stream or group. Its messages and members do not count.
pub fn of_stream(stream: &Stream) -> u64 {
    let settings = [
        stream.id,
        stream.shards.len() as u64,
        stream.is_declared.into(),
        stream.keep_for_ms,
        stream.bytes_max,
        stream.deliveries_max.into(),
        stream.raises_qos_0.into(),
        stream.in_flight_max.into(),
    ];
    hash(&settings, &stream.filters)
}

/// The tag of a retained message. It stays if a device publishes the same value again.
pub fn of_retained(message: &Publication) -> u64 {
    let content = [
        &message.payload[..],
        &message.properties[..],
        message.publisher.as_bytes(),
    ];
    hash(&[message.qos.into()], content)
}

fn hash(numbers: &[u64], parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> u64 {
    let mut digest = Fnv::default();
    for number in numbers {
        digest.update(&number.to_le_bytes());
    }
    for part in parts {
        digest.update(&(part.as_ref().len() as u64).to_le_bytes());
        digest.update(part.as_ref());
    }
    digest.finish().max(ANY + 1)
}
