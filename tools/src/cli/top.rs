//! `top`: the status of a node, as its page shows it.

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use coronet_net::client::Client;
use coronet_net::report::{HEALTHY, NodeStatus, shorten_id};
use coronet_text::{escape_controls, format_bytes, format_count};
use unicode_width::UnicodeWidthStr;

use super::{print, print_json, print_raw};
use crate::common::args::parse_whole_seconds;
use crate::common::exit::{CliError, Exit};

/// Moves the cursor to the top left, erases the screen, and cuts long lines instead of wrapping
/// them.
const START_SCREEN: &str = "\x1b[H\x1b[J\x1b[?7l";
const END_SCREEN: &str = "\x1b[?7h";

#[derive(Debug, Args)]
pub struct TopArgs {
    /// Print the status once. This is the default if the output is not a terminal.
    #[arg(long)]
    pub once: bool,
    /// Refresh after this time.
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = |text: &str| parse_whole_seconds(text, 1..=u64::MAX))]
    pub interval: u64,
    /// Show this many keys and slow requests in each list.
    #[arg(long, value_name = "N", default_value_t = 3)]
    pub rows: usize,
    /// Print the status once, as JSON.
    #[arg(long)]
    pub json: bool,
}

pub async fn watch_node(client: &Client, args: &TopArgs) -> Result<Exit, CliError> {
    if args.json {
        return print_json(&client.node_status().await?).map(|()| Exit::Ok);
    }
    if args.once || !std::io::stdout().is_terminal() {
        let text = format_status(&client.node_status().await?, args.rows);
        return print(text.as_bytes()).map(|()| Exit::Ok);
    }
    loop {
        let text = match client.node_status().await {
            Ok(status) => format_status(&status, args.rows),
            Err(error) => format!("{error}\nretrying; ctrl-c quits\n"),
        };
        let text = escape_controls(text.as_bytes());
        print_raw(format!("{START_SCREEN}{text}{END_SCREEN}").as_bytes())?;
        tokio::time::sleep(Duration::from_secs(args.interval)).await;
    }
}

fn format_status(status: &NodeStatus, rows: usize) -> String {
    [format_summary(status), format_members(status), format_load(status), format_keys(status, rows)]
        .concat()
}

fn format_summary(status: &NodeStatus) -> String {
    let NodeStatus { ring, repair, .. } = status;
    let equal = match repair.lag_seconds {
        _ if repair.incomplete_partitions > 0 => {
            format!("REBUILDING, {} left", format_count(repair.incomplete_partitions, "partition"))
        }
        Some(seconds) => format!("replicas equal as of {seconds} s ago"),
        None => "not known to be equal yet".to_owned(),
    };
    format!(
        "node    {}, {}, up {} s, data cores {}, connections {}\n\
         ring    {} partitions, {} moving, N = {}, epoch {}\n\
         repair  {equal}, round at {} %, {} repaired, {}\n",
        shorten_id(&status.node),
        if status.readiness == HEALTHY { "ready" } else { &status.readiness },
        status.uptime_seconds,
        status.data_cores,
        status.connections,
        ring.partitions,
        ring.moving_partitions,
        ring.replicas,
        ring.epoch,
        repair.progress_percent,
        format_count(repair.keys_repaired, "key"),
        format_bytes(repair.bytes)
    )
}

fn format_members(status: &NodeStatus) -> String {
    let members = status.members.iter().map(|member| {
        let hints = status.hints.iter().find(|hints| hints.target == member.node);
        [
            format!("{} {}", shorten_id(&member.node), member.address),
            member.rack.clone(),
            if member.reachable { "up" } else { "unreachable" }.to_owned(),
            member.partitions.to_string(),
            hints.map_or("0".to_owned(), |of| format!("{} for {} s", of.hints, of.age_seconds)),
        ]
    });
    format_table(["NODE", "RACK", "STATE", "PARTITIONS", "HINTS"], members)
}

fn format_load(status: &NodeStatus) -> String {
    let requests = status.requests.iter().filter(|op| op.total > 0).map(|op| {
        [
            op.op.clone(),
            format!("{:.1}", op.per_second),
            format_micros(op.p50_micros),
            format_micros(op.p99_micros),
            op.errors.to_string(),
        ]
    });
    let keyspaces = status.keyspaces.iter().map(|keyspace| {
        let size = format_bytes(keyspace.memtable_bytes + keyspace.table_bytes);
        let debt = format_bytes(keyspace.compaction_debt_bytes);
        [keyspace.name.clone(), size.to_string(), debt.to_string()]
    });
    format_table(["REQUESTS", "PER S", "P50", "P99", "ERRORS"], requests)
        + &format_table(["KEYSPACE", "SIZE", "COMPACTION DEBT"], keyspaces)
}

fn format_keys(status: &NodeStatus, rows: usize) -> String {
    let mut text = String::new();
    for (title, keys) in [("MOST READ", &status.most_read), ("MOST WRITTEN", &status.most_written)]
    {
        let keys = keys.iter().take(rows).map(|hot| {
            let rate = format!("{:.1}", hot.per_second);
            [shorten_key(&hot.key), hot.keyspace.clone(), rate, format_micros(hot.p99_micros)]
        });
        text += &format_table([title, "KEYSPACE", "PER S", "P99"], keys);
    }
    let values =
        status.largest_values.iter().take(rows).map(|value| {
            [shorten_key(&value.key), value.keyspace.clone(), format_bytes(value.bytes)]
        });
    text += &format_table(["LARGEST VALUES", "KEYSPACE", "SIZE"], values);
    let slow = status.slow_requests.iter().take(rows).map(|slow| {
        [
            format!("{} {}", slow.op, shorten_key(&slow.key)),
            slow.keyspace.clone(),
            slow.result.clone(),
            format_micros(slow.micros),
            format!("{} s", slow.age_seconds),
        ]
    });
    text + &format_table(["SLOW REQUESTS", "KEYSPACE", "RESULT", "TOOK", "AGO"], slow)
}

fn format_micros(micros: u64) -> String {
    match micros {
        0 => "-".to_owned(),
        1..1000 => format!("{micros} us"),
        1000..1_000_000 => format!("{:.1} ms", micros as f64 / 1e3),
        _ => format!("{:.1} s", micros as f64 / 1e6),
    }
}

/// Leaves out the middle of a long key, so that its row fits 80 columns. JSON has the full key.
fn shorten_key(key: &str) -> String {
    const COLUMNS_PER_END: usize = 19;
    if key.width() <= 2 * COLUMNS_PER_END + 1 {
        return key.to_owned();
    }
    let cuts = || key.char_indices().map(|(at, _)| key.split_at(at));
    let start = cuts().map(|(start, _)| start).rfind(|start| start.width() <= COLUMNS_PER_END);
    let end = cuts().map(|(_, end)| end).find(|end| end.width() <= COLUMNS_PER_END);
    format!("{}…{}", start.unwrap_or_default(), end.unwrap_or_default())
}

/// The first column is aligned left, the others right. Empty without rows.
fn format_table<const N: usize>(
    heads: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let lines: Vec<_> = std::iter::once(heads.map(str::to_owned)).chain(rows).collect();
    if lines.len() == 1 {
        return String::new();
    }
    let widths: [usize; N] = std::array::from_fn(|column| {
        let min_width = if column == 0 { 26 } else { 9 };
        lines.iter().map(|cells| cells[column].width()).fold(min_width, usize::max)
    });
    let mut text = String::new();
    for cells in &lines {
        let pad = |column: usize| " ".repeat(widths[column] - cells[column].width());
        text += &format!("\n{}{}", cells[0], pad(0));
        for (column, cell) in cells.iter().enumerate().skip(1) {
            text += &format!("  {}{cell}", pad(column));
        }
    }
    text + "\n"
}
