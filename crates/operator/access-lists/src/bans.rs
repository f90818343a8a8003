//! Checks bans, and reads them from files.

use access::Cidr;
use anyhow::{Context, anyhow, bail, ensure};
use api::BanRequest;
use cluster_proto::{Ban, BanKind};
use cluster_state::access::{BANS_MAX, refusal};
use config::TimeSpan;

use super::check_text;
use crate::rows::{self, Row};

const COLUMNS: [&str; 6] = ["kind", "value", "reason", "duration", "since", "until"];
const VALUE_BYTES_MAX: usize = 1024;
const REASON_BYTES_MAX: usize = 256;
/// A hundred years.
const DURATION_S_MAX: u64 = 100 * 365 * 86_400;
/// Times with ten digits: from 2001 to 2286. Other numbers are milliseconds, durations, or the
/// dates of a spreadsheet.
const UNIX_TIMES: std::ops::Range<u64> = 1_000_000_000..10_000_000_000;

/// The name of a kind in the API and in files.
pub fn kind_name(kind: BanKind) -> &'static str {
    match kind {
        BanKind::Client => "client",
        BanKind::User => "user",
        BanKind::Address => "address",
        BanKind::Tenant => "tenant",
        BanKind::Token => "token",
        BanKind::Fingerprint => "fingerprint",
    }
}

/// Checks a request, and makes the ban that begins now.
pub fn checked(request: &BanRequest, now_ms: u64) -> anyhow::Result<Ban> {
    let is_named = |kind: &BanKind| kind_name(*kind).eq_ignore_ascii_case(&request.kind);
    let mut kinds = (0..).map_while(|number: i32| BanKind::try_from(number).ok());
    let Some(kind) = kinds.find(is_named) else {
        bail!(
            "{:?} is not a kind of ban: write client, user, address, fingerprint, tenant or token",
            request.kind
        );
    };
    // Clients choose their ids, so any character can be banned.
    ensure!(
        (1..=VALUE_BYTES_MAX).contains(&request.value.len()),
        "the value must have 1 to {VALUE_BYTES_MAX} bytes"
    );
    let reason = request.reason.trim();
    if !reason.is_empty() {
        check_text("reason", reason, REASON_BYTES_MAX)?;
    }
    ensure!(
        request
            .duration_s
            .is_none_or(|seconds| (1..=DURATION_S_MAX).contains(&seconds)),
        "the duration must be between a second and 100 years: leave it out for a ban without end"
    );
    Ok(Ban {
        kind: kind.into(),
        value: match kind {
            BanKind::Address => request.value.trim().parse::<Cidr>()?.canonical(),
            BanKind::Fingerprint => fingerprint(&request.value)?,
            _ => request.value.clone(),
        },
        reason: reason.to_owned(),
        since_ms: now_ms,
        until_ms: request.duration_s.map(|seconds| now_ms + seconds * 1000),
    })
}

/// Also takes OpenSSL's form, with capitals and colons.
fn fingerprint(text: &str) -> anyhow::Result<String> {
    let digits = text.trim().to_ascii_lowercase().replace(':', "");
    ensure!(
        digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()),
        "a fingerprint is a SHA-256 of 64 hexadecimal digits, as `flotilla ctl clients show` prints it"
    );
    Ok(digits)
}

/// Reads and checks the bans in a table. `visit` also gets the row of each.
pub fn read(
    text: &str,
    skipped: &[String],
    now_ms: u64,
    mut visit: impl FnMut(Ban, &Row),
) -> anyhow::Result<()> {
    let mut count = 0;
    rows::for_each_checked(text, &["kind"], &COLUMNS, skipped, |row| {
        count += 1;
        ensure!(count <= BANS_MAX, refusal::TOO_MANY_BANS);
        from_row(&row, now_ms).map(|ban| visit(ban, &row))
    })
}

fn from_row(row: &Row, now_ms: u64) -> anyhow::Result<Ban> {
    row.check_intact("value")?;
    let text = |column| row.get(column).unwrap_or_default().to_owned();
    let duration = row.filled("duration").map(str::parse::<TimeSpan>).transpose();
    let request = BanRequest {
        kind: text("kind"),
        value: text("value"),
        reason: text("reason"),
        duration_s: duration
            .map_err(|error| anyhow!("`duration`: {error}"))?
            .map(|span| span.get().as_secs()),
    };
    let ban = checked(&request, now_ms)?;
    let until_ms = time_ms(row, "until")?;
    ensure!(
        ban.until_ms.and(until_ms).is_none(),
        "give either `duration` or `until`"
    );
    Ok(Ban {
        since_ms: time_ms(row, "since")?.unwrap_or(now_ms),
        until_ms: until_ms.or(ban.until_ms),
        ..ban
    })
}

fn time_ms(row: &Row, column: &str) -> anyhow::Result<Option<u64>> {
    let Some(text) = row.filled(column) else {
        return Ok(None);
    };
    let seconds = text.parse().ok().filter(|seconds| UNIX_TIMES.contains(seconds));
    let seconds: u64 = seconds
        .with_context(|| format!("`{column}` is {text:?}: write seconds since 1970, as `date +%s` does"))?;
    Ok(Some(seconds * 1000))
}
