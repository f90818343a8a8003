//! Searches a log for a secret in every encoding in which it could appear.

use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};

/// Checks that the log contains none of these secrets, and that the search would find each of them.
pub(crate) fn ensure_none(log: &str, secrets: &[String]) -> Result<()> {
    let last: String = log
        .lines()
        .rev()
        .take(50)
        .map(|line| format!("{line}\n"))
        .collect();
    for secret in secrets {
        let line = leak(log, secret);
        ensure!(line.is_none(), "the log contains `{secret}`: {line:?}");
        for line in written_by_a_broken_broker(secret) {
            ensure!(leak(&format!("{last}{line}\n"), secret) == Some(&line), "{line}");
        }
    }
    Ok(())
}

/// The log line that contains a secret.
pub(crate) fn leak<'a>(log: &'a str, secret: &str) -> Option<&'a str> {
    // `str::find` is not optimized here, and would take minutes for a log at the level `trace`.
    let found = forms(secret)
        .iter()
        .find_map(|form| memchr::memmem::find(log.as_bytes(), form.as_bytes()))?;
    let (before, after) = log.split_at(found);
    let begin = before.rfind('\n').map_or(0, |end| end + 1);
    let end = found + after.find('\n').unwrap_or(after.len());
    Some(&log[begin..end])
}

/// Search strings for a secret: for each encoding a part that appears wherever the secret stands in
/// a longer text.
fn forms(secret: &str) -> Vec<String> {
    let each = |form: fn(u8) -> String, between: &str| {
        let written: Vec<String> = secret.bytes().map(form).collect();
        written.join(between)
    };
    let mut forms = vec![
        secret.to_owned(),
        secret.escape_debug().to_string(),
        secret.escape_default().to_string(),
        secret.as_bytes().escape_ascii().to_string(),
        as_in_json(secret),
        each(|byte| byte.to_string(), ", "),
        each(|byte| byte.to_string(), ","),
    ];
    for between in ["", " ", ":", ", "] {
        forms.push(each(|byte| format!("{byte:02x}"), between));
        forms.push(each(|byte| format!("{byte:02X}"), between));
    }
    for before in 0..3 {
        forms.extend([&STANDARD, &URL_SAFE].map(|engine| within_base64(engine, secret, before)));
    }
    forms
}

/// The part of a secret in base64 that does not depend on its neighbours, if `before` bytes precede
/// it in a group of three.
fn within_base64(engine: &impl Engine, secret: &str, before: usize) -> String {
    let bytes = [&vec![0; before], secret.as_bytes()].concat();
    let written = engine.encode(&bytes);
    // Each base64 character has six bits: those at both ends are shared with neighbouring bytes.
    let (first, last) = ((before * 8).div_ceil(6), bytes.len() * 8 / 6);
    written[first..last].to_owned()
}

/// Log lines of a broker that leaks a secret, one for each encoding.
pub(crate) fn written_by_a_broken_broker(secret: &str) -> Vec<String> {
    let packet = [
        "\u{4}MQTT\u{5}anna".as_bytes(),
        secret.as_bytes(),
        &b"\x00\x07topic"[..],
    ]
    .concat();
    vec![
        format!("DEBUG login password={secret}"),
        format!("DEBUG login password={secret:?}"),
        format!("DEBUG packet=b\"{}\"", packet.escape_ascii()),
        format!("DEBUG packet={packet:?}"),
        format!("DEBUG packet={packet:02x?}"),
        format!("DEBUG packet={packet:02X?}"),
        format!(
            "DEBUG packet={}",
            packet
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect::<String>()
        ),
        format!("DEBUG packet={}", STANDARD.encode(&packet)),
        format!(
            "DEBUG authorization=Basic {}",
            STANDARD.encode(format!("anna:{secret}"))
        ),
        format!(
            "DEBUG authorization=Basic {}",
            STANDARD.encode(format!("carla:{secret}"))
        ),
        format!("DEBUG token={}", URL_SAFE.encode(format!("x{secret}"))),
        format!(
            "{{\"level\": \"DEBUG\", \"password\": \"{}\"}}",
            as_in_json(secret)
        ),
    ]
}

fn as_in_json(secret: &str) -> String {
    secret.replace('\\', "\\\\").replace('"', "\\\"")
}

#[test]
fn a_secret_is_found_in_every_encoding() {
    for secret in [
        "planted-password-4711",
        "planted \"pass\\wört\" 4711",
        "pl~~~??>>anted/4711",
    ] {
        for line in written_by_a_broken_broker(secret) {
            let log = format!("INFO it starts\n{line}\nINFO it goes on");
            assert_eq!(leak(&log, secret), Some(line.as_str()), "{secret}");
        }
        let good = "INFO login client_id=\"planted\" password=*** 4711\nDEBUG packet=cGxhbnRlZA== bytes=21";
        assert_eq!(leak(good, secret), None);
    }
}
