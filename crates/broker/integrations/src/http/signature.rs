//! Ids and signatures of requests, as in Standard Webhooks.

use std::path::Path;

use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};

use crate::definition::{Mistake, mistake};
use crate::message::Message;
use crate::secrets;

/// The shortest key that the specification permits.
const KEY_BYTES_MIN: usize = 24;

pub(super) fn read_keys(file: &Path) -> Result<Vec<hmac::Key>, Mistake> {
    let lines = secrets::lines("secret_file", file)?
        .into_iter()
        .filter(|(_, line)| !line.starts_with('#'));
    let keys = lines.map(|(number, line)| {
        let advice = format!("write `whsec_` and at least {KEY_BYTES_MIN} random bytes in base64");
        parse_key(&line).ok_or_else(|| {
            (
                "secret_file",
                format!("{}, line {number}: not a key: {advice}", file.display()),
            )
        })
    });
    match keys.collect::<Result<Vec<_>, _>>()? {
        keys if keys.is_empty() => mistake("secret_file", format!("{} has no key", file.display())),
        keys => Ok(keys),
    }
}

fn parse_key(text: &str) -> Option<hmac::Key> {
    let bytes = STANDARD_NO_PAD
        .decode(text.strip_prefix("whsec_")?.trim_end_matches('='))
        .ok()?;
    (bytes.len() >= KEY_BYTES_MIN).then(|| hmac::Key::new(hmac::HMAC_SHA256, &bytes))
}

/// The value of `webhook-signature`, with one signature for each key.
pub(super) fn sign(keys: &[hmac::Key], id: &str, now_s: u64, body: &[u8]) -> String {
    let signatures = keys.iter().map(|key| {
        let mut context = hmac::Context::with_key(key);
        context.update(format!("{id}.{now_s}.").as_bytes());
        context.update(body);
        format!("v1,{}", STANDARD.encode(context.sign()))
    });
    signatures.collect::<Vec<_>>().join(" ")
}

/// The id of a batch. A retry with other messages has another one, so that a receiver does not take
/// it for a duplicate.
pub(super) fn batch_id<'a>(
    body: &[u8],
    mut messages: impl DoubleEndedIterator<Item = &'a Message>,
) -> String {
    let mut hash = digest::Context::new(&digest::SHA256);
    // A template may leave the ids out, so that two batches have the same body.
    for message in [messages.next(), messages.next_back()].into_iter().flatten() {
        hash.update(message.id().as_bytes());
    }
    hash.update(body);
    format!("batch_{}", URL_SAFE_NO_PAD.encode(&hash.finish().as_ref()[..18]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values are those of the test of the specification's reference libraries.
    #[test]
    fn signatures_match_the_reference_libraries() {
        let key = || parse_key("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").unwrap();
        let signed = sign(
            &[key(), key()],
            "msg_p5jXN8AQM9LWM0D4loKWxJek",
            1_614_265_330,
            br#"{"test": 2432232314}"#,
        );
        assert_eq!(
            signed,
            ["v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="; 2].join(" ")
        );
        assert!(
            parse_key("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").is_none() && parse_key("whsec_c2hvcnQ=").is_none()
        );
    }
}
