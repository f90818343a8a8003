//! Cache for responses of the authentication service. Its keys are hashes, so that it stores no
//! passwords.

use std::fmt;

use aws_lc_rs::hmac;

use super::AuthResponse;
use crate::RecentMap;

/// Keyed hash of a request, and the number of times that the cache had been cleared.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Key {
    hash: [u8; 32],
    epoch: u64,
}

struct CachedVerdict {
    answer: AuthResponse,
    /// Expiry in milliseconds since 1970.
    until_ms: u64,
}

/// Cache with a bounded number of responses. When it is full, the older half is dropped.
pub struct ResponseCache {
    secret: hmac::Key,
    allow_ms: u64,
    other_ms: u64,
    /// Number of times that the cache was cleared.
    epoch: u64,
    responses: RecentMap<[u8; 32], CachedVerdict>,
}

impl fmt::Debug for ResponseCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} responses", self.responses.len())
    }
}

impl ResponseCache {
    /// Creates a cache for `entries_max` responses; 0 disables it. Responses that allow a login are
    /// kept for `allow_ms`, others for `other_ms`.
    pub fn new(secret: [u8; 32], entries_max: usize, allow_ms: u64, other_ms: u64) -> Self {
        Self {
            secret: hmac::Key::new(hmac::HMAC_SHA256, &secret),
            allow_ms,
            other_ms,
            epoch: 0,
            responses: RecentMap::new(entries_max),
        }
    }

    /// The cache key of a request.
    pub fn key(&self, request: &[u8]) -> Key {
        let mut hash = [0; 32];
        hash.copy_from_slice(hmac::sign(&self.secret, request).as_ref());
        Key {
            hash,
            epoch: self.epoch,
        }
    }

    /// Returns the response to a request, unless it has expired.
    pub fn get(&self, key: &Key, now_ms: u64) -> Option<AuthResponse> {
        self.valid(key, now_ms).map(|kept| kept.answer.clone())
    }

    /// The time for which the response to a request stays valid. 0: there is none.
    pub fn left_ms(&self, key: &Key, now_ms: u64) -> u64 {
        self.valid(key, now_ms).map_or(0, |kept| kept.until_ms - now_ms)
    }

    fn valid(&self, key: &Key, now_ms: u64) -> Option<&CachedVerdict> {
        let kept = self.responses.get(&key.hash)?;
        (now_ms < kept.until_ms).then_some(kept)
    }

    /// Stores a response for the configured time, or until the expiry that it contains if that is
    /// earlier. It is not stored if the cache was cleared after `key` was created.
    pub fn put(&mut self, key: Key, answer: AuthResponse, now_ms: u64) {
        self.put_at_most(key, answer, now_ms, u64::MAX);
    }

    /// Like `put`, with a further limit for the time.
    pub fn put_at_most(&mut self, key: Key, answer: AuthResponse, now_ms: u64, keep_ms_max: u64) {
        let (keep_ms, end_ms) = match &answer {
            AuthResponse::Allow(allowed) => (self.allow_ms, allowed.expires_at_ms.unwrap_or(u64::MAX)),
            AuthResponse::Deny | AuthResponse::Refuse(_) | AuthResponse::Ignore => (self.other_ms, u64::MAX),
        };
        let until_ms = now_ms.saturating_add(keep_ms.min(keep_ms_max)).min(end_ms);
        if until_ms <= now_ms || key.epoch != self.epoch {
            return;
        }
        self.responses
            .insert(key.hash, CachedVerdict { answer, until_ms });
    }

    /// Removes all responses. Those to pending requests will not be stored.
    pub fn clear(&mut self) {
        self.epoch += 1;
        self.responses.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::super::Allowed;
    use super::*;

    fn cache(entries_max: usize) -> ResponseCache {
        ResponseCache::new([7; 32], entries_max, 60_000, 5_000)
    }

    #[test]
    fn responses_are_kept_at_most_until_they_expire() {
        let mut cache = cache(10);
        let short = Allowed {
            expires_at_ms: Some(2_000),
            ..Allowed::default()
        };
        let answers = [
            (AuthResponse::Allow(Box::default()), 61_000),
            (AuthResponse::Deny, 6_000),
            (AuthResponse::Ignore, 6_000),
            (AuthResponse::Allow(Box::new(short)), 2_000),
        ];
        for (number, (answer, end)) in answers.into_iter().enumerate() {
            let key = cache.key(&[number as u8]);
            cache.put(key, answer.clone(), 1_000);
            assert_eq!(cache.get(&key, end - 1), Some(answer));
            assert_eq!(cache.get(&key, end), None);
        }
        let key = cache.key(&[0]);
        cache.clear();
        assert_eq!(cache.get(&key, 1_000), None);
    }

    #[test]
    fn responses_to_requests_before_a_clear_are_not_stored() {
        let mut cache = cache(10);
        let asked_before = cache.key(b"who");
        cache.clear();
        cache.put(asked_before, AuthResponse::Deny, 0);
        let asked_after = cache.key(b"who");
        assert_eq!(cache.get(&asked_after, 0), None);
        cache.put(asked_after, AuthResponse::Deny, 0);
        assert_eq!(cache.get(&asked_after, 0), Some(AuthResponse::Deny));
    }

    #[test]
    fn a_full_cache_keeps_the_newest_responses() {
        let mut cache = cache(10);
        for number in 0..1000_u32 {
            let key = cache.key(&number.to_be_bytes());
            cache.put(key, AuthResponse::Deny, 0);
            assert!(cache.responses.len() <= 10);
            assert!(cache.get(&key, 0).is_some());
        }
        let mut none = ResponseCache::new([7; 32], 0, 1, 1);
        let key = none.key(b"a");
        none.put(key, AuthResponse::Deny, 0);
        assert_eq!(none.get(&key, 0), None);
    }

    #[test]
    fn keys_depend_on_the_secret_and_on_every_byte() {
        let (one, other) = (cache(1), ResponseCache::new([8; 32], 1, 1, 1));
        assert!(one.key(b"a") == one.key(b"a"));
        assert!(one.key(b"a") != one.key(b"b"));
        assert!(one.key(b"a") != other.key(b"a"));
    }
}
