//! The names that release 57a38a05 gave to the counters of STATS and ADMIN.

use coronet_net::codec::StatsReply;

/// Always 0: a read loads a filter that is not in memory, so none is left out.
const FILTERS_LEFT_OUT: &str = "engine.filters_left_out_bytes";

/// Each old name and its successor. `prefix` ends with a dot, or is empty for a result of ADMIN.
fn list_renamed(prefix: &str) -> &'static [(&'static str, &'static str)] {
    match prefix.split('.').next().unwrap_or_default() {
        "engine" => &[
            ("bottom_bytes", "last_level_bytes"),
            ("cache_row_bytes", "row_cache_bytes"),
            ("delayed_micros", "write_delay_micros"),
            ("frozen_memtables", "immutable_memtables"),
            ("gets_from_rows", "row_cache_hits"),
            ("log_batches", "wal_writes"),
            ("log_bytes", "wal_bytes"),
            ("log_fill_bytes", "wal_preallocated_bytes"),
            ("log_segments", "wal_segments"),
            ("log_syncs", "wal_syncs"),
            ("logical_bytes", "user_bytes"),
            ("lost_ranges", "quarantined_ranges"),
            ("paced_bytes_per_second", "compaction_limit_bytes_per_second"),
            ("paced_micros", "compaction_paced_micros"),
            ("refused_blocks", "unreadable_blocks_quarantined"),
            ("refused_tables", "unreadable_tables"),
            ("scrub_left_bytes", "scrub_remaining_bytes"),
            ("stalled_micros", "write_stall_micros"),
            ("trash_files", "obsolete_files"),
        ],
        "keyspace" => &[("logical_bytes", "user_bytes"), ("lost_ranges", "quarantined_ranges")],
        "node" => &[
            ("connections_overdue", "connections_timed_out"),
            ("gets_waited", "gets_from_disk"),
            ("new_names", "incarnation_renewals"),
            ("retries_recognised", "retries_deduplicated"),
        ],
        "cluster" => &[
            ("answers_unexpected", "late_responses"),
            ("asks_in_flight", "rpcs_in_flight"),
            ("replicas_asked", "replicas_configured"),
        ],
        "" => &[("scrub_passes_begun", "scrub_passes_started")],
        _ => &[],
    }
}

/// Splits after the last dot.
fn split_name(counter: &str) -> (&str, &str) {
    counter.split_at(counter.rfind('.').map_or(0, |dot| dot + 1))
}

/// Whether a node reports this counter only for programs of release 57a38a05.
pub fn is_old_counter(counter: &str) -> bool {
    let (prefix, name) = split_name(counter);
    counter == FILTERS_LEFT_OUT || list_renamed(prefix).iter().any(|(old, _)| *old == name)
}

fn find_old_counter((counter, value): (&str, u64)) -> Option<(String, u64)> {
    if counter == "engine.table_memory_bytes" {
        return Some((FILTERS_LEFT_OUT.to_owned(), 0));
    }
    let (prefix, name) = split_name(counter);
    let (old, _) = list_renamed(prefix).iter().find(|(_, successor)| *successor == name)?;
    Some((format!("{prefix}{old}"), value))
}

/// Writes the body of a reply: `counters`, then the renamed ones under their old names.
pub(in crate::node) fn write_counters<'a>(
    body: &mut Vec<u8>,
    counters: impl Iterator<Item = (&'a str, u64)>,
) {
    let mut all: Vec<(&str, u64)> = counters.collect();
    let old: Vec<_> = all.iter().copied().filter_map(find_old_counter).collect();
    all.extend(old.iter().map(|(name, value)| (name.as_str(), *value)));
    StatsReply::write(body, all);
}
