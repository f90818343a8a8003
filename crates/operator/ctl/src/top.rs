//! `flotilla ctl top`: the clients and topics with the most traffic.

use std::process::ExitCode;

use api::{Ranking, Top, TopOrder, TopQuery, routes};
use clap::Args;
use terminal::{cell, span, table};

use super::Ctl;
use super::list::print_notes;

/// A longer name would make all rows of its table too wide. JSON has it in full.
const NAME_CHARACTERS_MAX: usize = 100;

#[derive(Debug, Args)]
pub(crate) struct TopFlags {
    /// The measure to sort by.
    #[arg(long, value_name = "MEASURE", default_value = "messages", value_parser = ["messages", "bytes"])]
    by: String,
    /// Whole minutes to count. The present one is added.
    #[arg(long, value_name = "COUNT", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=15))]
    minutes: u32,
    /// Entries in each ranking.
    #[arg(long, value_name = "COUNT", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
}

pub(super) fn show(ctl: &Ctl<'_>, flags: &TopFlags) -> anyhow::Result<ExitCode> {
    let query = TopQuery {
        minutes: Some(flags.minutes),
        by: if flags.by == "bytes" {
            TopOrder::Bytes
        } else {
            TopOrder::Messages
        },
        limit: Some(flags.limit.into()),
    };
    let top = ctl.show(routes::top(&query), |top: &Top| {
        format!(
            "in the last {}: {} messages with {} bytes were published, and {} with {} bytes sent\n\
             The rankings of a busy cluster are estimates.\n\n{}\n{}\n{}",
            span(Some(top.period_s)),
            top.publishers.messages,
            top.publishers.bytes,
            top.receivers.messages,
            top.receivers.bytes,
            ranking_table("PUBLISHER", &top.publishers),
            ranking_table("TOPIC", &top.topics),
            ranking_table("RECEIVER", &top.receivers),
        )
    })?;
    print_notes(&top.notes);
    Ok(ExitCode::SUCCESS)
}

fn ranking_table(title: &str, ranking: &Ranking) -> String {
    let share = |part: u64, total: u64| format!("{:.0} %", 100.0 * part as f64 / total.max(1) as f64);
    let rows = ranking.items.iter().map(|one| {
        [
            if one.name.is_empty() {
                "(HTTP API)".to_owned()
            } else {
                shortened(&one.name)
            },
            cell(&one.messages),
            share(one.messages, ranking.messages),
            cell(&one.bytes),
            share(one.bytes, ranking.bytes),
        ]
    });
    table([title, "MESSAGES", "SHARE", "BYTES", "SHARE"], rows.collect())
}

fn shortened(name: &String) -> String {
    let mut text = cell(name);
    if let Some((end, _)) = text.char_indices().nth(NAME_CHARACTERS_MAX) {
        text.replace_range(end.., "…");
    }
    text
}
