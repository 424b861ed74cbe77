//! `coronet stats`: the counters of a node as a page of tables, a list or JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use coronet_net::client::Client;
use coronet_net::codec::StatsReply;
use coronet_ring::KeyspaceId;
use coronet_text::format_count;

use super::options::StatsArgs;
use super::{print, print_json};
use crate::bench::amplification::Amplification;
use crate::bench::server_side::{Counters, Storage};
use crate::common::exit::{CliError, Exit};

const ESTIMATE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// After 1 s the last estimates are shown.
const MAX_ESTIMATE_POLLS: usize = 20;

pub async fn print_stats(client: &Client, args: &StatsArgs) -> Result<Exit, CliError> {
    let stats = read_with_estimates(client).await?;
    if args.json {
        let counters: BTreeMap<_, _> =
            stats.counters.iter().map(|(name, value)| (name, value)).collect();
        print_json(&counters)?;
    } else if args.all {
        print(format_counters(&stats).as_bytes())?;
    } else {
        let keyspaces = client.keyspaces().await?;
        let names = keyspaces.into_iter().flat_map(|keyspace| {
            let feed = (keyspace.id.feed_id().0, format!("({} feed)", keyspace.name));
            [feed, (keyspace.id.0, keyspace.name)]
        });
        let names = names.collect();
        let mut out = String::new();
        // Writing to a String cannot fail.
        let _ = Page { stats: &stats, names: &names, out: &mut out }.write_page();
        print(out.as_bytes())?;
    }
    Ok(Exit::Ok)
}

/// A reading starts the estimates of the live bytes that are out of date; a later one has them.
async fn read_with_estimates(client: &Client) -> Result<StatsReply, CliError> {
    let mut stats = client.stats().await?;
    for _ in 0..MAX_ESTIMATE_POLLS {
        if stats.get("usage.running_estimates").unwrap_or(0) == 0 {
            break;
        }
        tokio::time::sleep(ESTIMATE_POLL_INTERVAL).await;
        stats = client.stats().await?;
    }
    Ok(stats)
}

/// One line per counter, in the server's order.
fn format_counters(stats: &StatsReply) -> String {
    let width = stats.counters.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let mut table = String::new();
    for (name, value) in &stats.counters {
        // Writing to a String cannot fail.
        let _ = writeln!(table, "{name:<width$} {value:>20}");
    }
    table
}

/// Labels of the keyspaces in which nodes store their own records, by id.
const INTERNAL_KEYSPACES: [(u32, &str); 6] = [
    (1, "(hints)"),
    (2, "(markers)"),
    (3, "(garbage)"),
    (4, "(actors)"),
    (5, "(registers)"),
    (6, "(repair-log)"),
];

/// Column title and counter.
const LEVEL_COLUMNS: [(&str, &str); 7] = [
    ("SSTables", "tables"),
    ("runs", "runs"),
    ("MiB", "bytes"),
    ("MiB written", "written_bytes"),
    ("MiB compacted", "read_bytes"),
    ("probed", "probes"),
    ("filtered", "filter_skips"),
];

/// Column title and counter.
const KEYSPACE_COLUMNS: [(&str, &str); 8] = [
    ("entries", "entries_written"),
    ("MiB of clients", "client_bytes"),
    ("MiB flushed", "flush_bytes"),
    ("MiB compacted", "compaction_write_bytes"),
    ("write amp", "write_amplification_percent"),
    ("MiB", "table_bytes"),
    ("space amp", "space_amplification_percent"),
    ("read amp", "read_amplification_percent"),
];

struct Page<'a> {
    stats: &'a StatsReply,
    /// Keyspace names by id.
    names: &'a BTreeMap<u32, String>,
    out: &'a mut String,
}

impl Page<'_> {
    fn get(&self, name: &str) -> u64 {
        self.stats.get(name).unwrap_or(0)
    }

    fn format_node_counter(&self, name: &str) -> String {
        let count = self.get(&format!("node.{name}"));
        let words = name.replace('_', " ");
        words.strip_suffix('s').map_or(format!("{count} {words}"), |noun| format_count(count, noun))
    }

    fn write_page(mut self) -> std::fmt::Result {
        let node = [
            "connections",
            "requests",
            "puts",
            "gets",
            "deletes",
            "mutations",
            "multi_gets",
            "lists",
        ];
        let counts: Vec<_> = node.iter().map(|name| self.format_node_counter(name)).collect();
        writeln!(self.out, "node        {}", counts.join(", "))?;
        let problems = ["protocol_errors", "deadline_exceeded", "in_doubt", "stuck_cores"]
            .map(|name| self.format_node_counter(name));
        writeln!(self.out, "problems    {}", problems.join(", "))?;
        let now = Counters::new(self.stats.counters.iter().cloned());
        if let Some(storage) = Storage::between(&Counters::default(), &now) {
            storage.write_text(self.out)?;
        }
        if let Some(usage) = now.read_usage() {
            let amplification = Amplification::of_node(&usage);
            amplification.write_text(self.out, "writes", "since the start of the node")?;
            amplification.write_reads_and_space(self.out)?;
        }
        self.write_damage()?;
        let levels = self.list_numbers("engine.level", |rest| rest.split_once('_').map(|(n, _)| n));
        let levels: Vec<_> = levels
            .into_iter()
            .filter(|n| self.is_level_used(*n))
            .map(|n| (n, n.to_string()))
            .collect();
        self.write_table("level", &levels, &LEVEL_COLUMNS, |n, name| {
            format!("engine.level{n}_{name}")
        })?;
        let keyspaces =
            self.list_numbers("keyspace.", |rest| rest.split_once('.').map(|(id, _)| id));
        let keyspaces: Vec<_> =
            keyspaces.into_iter().map(|id| (id, self.label_keyspace(id))).collect();
        self.write_table("keyspace", &keyspaces, &KEYSPACE_COLUMNS, |id, name| {
            format!("keyspace.{id}.{name}")
        })
    }

    fn is_level_used(&self, level: u32) -> bool {
        self.get(&format!("engine.level{level}_written_bytes")) > 0
            || self.get(&format!("engine.level{level}_bytes")) > 0
    }

    fn write_damage(&mut self) -> std::fmt::Result {
        let quarantined = self.get("engine.quarantined_ranges");
        let blocks = self.get("engine.damaged_blocks");
        let tables = self.get("engine.damaged_tables");
        let passes = self.get("engine.scrub_passes");
        let unreadable = self.get("engine.unreadable_blocks");
        let rewritten = self.get("engine.rewritten_tables");
        let skipped = self.get("engine.unreadable_tables");
        let quarantined_blocks = self.get("engine.unreadable_blocks_quarantined");
        let read = format_mebibytes(self.get("engine.scrub_bytes"));
        let left = format_mebibytes(self.get("engine.scrub_remaining_bytes"));
        writeln!(
            self.out,
            "damage      {} quarantined; {} and \
             {} found damaged; {} rewritten",
            format_count(quarantined, "key range"),
            format_count(blocks, "block"),
            format_count(tables, "SSTable"),
            format_count(rewritten, "SSTable")
        )?;
        writeln!(
            self.out,
            "unreadable  {} found by the scrub; {} skipped by \
             compaction, {} quarantined",
            format_count(unreadable, "block"),
            format_count(skipped, "SSTable"),
            format_count(quarantined_blocks, "block")
        )?;
        writeln!(
            self.out,
            "scrub       {}, {read} MiB read, {left} MiB left",
            format_count(passes, "pass")
        )
    }

    /// Labels are in parentheses, which no name has.
    fn label_keyspace(&self, id: u32) -> String {
        match (self.names.get(&id), INTERNAL_KEYSPACES.iter().find(|(known, _)| *known == id)) {
            (Some(name), _) => name.clone(),
            (None, Some((_, label))) => (*label).to_owned(),
            (None, None) if id < KeyspaceId::FIRST_NAMED.0 => format!("(internal-{id})"),
            (None, None) => format!("(dropped-{})", KeyspaceId(id)),
        }
    }

    /// The numbers after `prefix` in counter names, ascending.
    fn list_numbers(&self, prefix: &str, number: impl Fn(&str) -> Option<&str>) -> Vec<u32> {
        let names = self.stats.counters.iter().filter_map(|(name, _)| name.strip_prefix(prefix));
        let numbers: BTreeSet<u32> = names.filter_map(|rest| number(rest)?.parse().ok()).collect();
        numbers.into_iter().collect()
    }

    fn write_table(
        &mut self,
        title: &str,
        rows: &[(u32, String)],
        columns: &[(&str, &str)],
        counter: impl Fn(u32, &str) -> String,
    ) -> std::fmt::Result {
        if rows.is_empty() {
            return Ok(());
        }
        let width = rows.iter().map(|(_, name)| name.len() + 2).max().unwrap_or(0).max(10);
        write!(self.out, "{title:<width$}")?;
        for (head, _) in columns {
            write!(self.out, "  {head:>11}")?;
        }
        writeln!(self.out)?;
        for (row, title) in rows {
            write!(self.out, "  {title:<0$}", width - 2)?;
            for (head, name) in columns {
                let value = self.get(&counter(*row, name));
                let text = match *head {
                    head if head.starts_with("MiB") => format_mebibytes(value),
                    _ if name.ends_with("_percent") && value == 0 => "-".to_owned(),
                    _ if name.ends_with("_percent") => format!("{:.2}", value as f64 / 100.0),
                    _ => value.to_string(),
                };
                write!(self.out, "  {text:>width$}", width = head.len().max(11))?;
            }
            writeln!(self.out)?;
        }
        Ok(())
    }
}

fn format_mebibytes(bytes: u64) -> String {
    format!("{:.1}", bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_reply(counters: &[(&str, u64)]) -> StatsReply {
        let counters = counters.iter().map(|(name, value)| ((*name).to_owned(), *value));
        StatsReply { counters: counters.collect() }
    }

    #[test]
    fn all_prints_one_line_per_counter() {
        let table = format_counters(&build_reply(&[("a", 1), ("long.name", u64::MAX)]));
        let lines: Vec<Vec<&str>> =
            table.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines, [vec!["a", "1"], vec!["long.name", "18446744073709551615"]]);
    }

    #[test]
    fn page_shows_levels_in_use_and_every_keyspace() {
        let stats = build_reply(&[
            ("node.puts", 12),
            ("engine.user_bytes", 1 << 20),
            ("engine.wal_bytes", 3 << 20),
            ("usage.client_bytes", 1 << 19),
            ("usage.wal_bytes", 3 << 20),
            ("engine.level0_written_bytes", 0),
            ("engine.level0_bytes", 0),
            ("engine.level1_tables", 4),
            ("engine.level1_written_bytes", 2 << 20),
            ("engine.quarantined_ranges", 3),
            ("keyspace.0.entries_written", 7),
            ("keyspace.12.write_amplification_percent", 250),
            ("latency.put.upto_127_micros", 12),
        ]);
        let mut out = String::new();
        let names = BTreeMap::from([(0, "default".to_owned())]);
        Page { stats: &stats, names: &names, out: &mut out }.write_page().unwrap();
        let rows: Vec<Vec<&str>> =
            out.lines().map(|line| line.split_whitespace().collect()).collect();
        assert!(rows.contains(&vec!["1", "4", "0", "0.0", "2.0", "0.0", "0", "0"]), "{out}");
        assert!(!rows.iter().any(|row| row[..] == ["0", "0", "0", "0.0", "0.0", "0.0", "0", "0"]));
        let first = ["default", "7", "0.0", "0.0", "0.0", "-", "0.0", "-", "-"];
        assert!(rows.iter().any(|row| row[..] == first), "{out}");
        let twelfth = ["(internal-12)", "0", "0.0", "0.0", "0.0", "2.50", "0.0", "-", "-"];
        assert!(rows.iter().any(|row| row[..] == twelfth), "{out}");
        for part in ["12 puts", "write amplification 6.00", "p99 127", "3 key ranges"] {
            assert!(out.contains(part), "{part} is not in\n{out}");
        }
    }
}
