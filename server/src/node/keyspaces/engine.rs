//! The engine options of a keyspace definition.

use std::time::Duration;

use coronet_lsm::stats::LEVELS;
use coronet_lsm::{Codec, CompactionPolicy, FifoPolicy};
use coronet_text::{
    format_millis_setting, format_size_setting, parse_duration, parse_lifetime, parse_size,
};

use super::fifo::Dating;

/// Option: compaction policy in the syntax of `coronet_lsm`.
pub(super) const COMPACTION: &str = "compaction";
/// Option that the node adds to a FIFO policy: since when the keyspace gives
/// its values an expiry, in milliseconds since the Unix epoch. Without it, the policy is *inherited*:
/// no value lasts, and the size limit holds for each core.
pub(super) const FIFO_SINCE: &str = "fifo_since";
/// A size limit drops whole memtables, so one has at most 1/20 of it.
const MEMTABLES_PER_LIMIT: u64 = 20;
/// Option: one codec, or one per level from level 0, separated by `/`; the last one applies to all
/// further levels.
const COMPRESSION: &str = "compression";
/// Option: size from which objects are stored in blob files, or `off`.
const BLOB_THRESHOLD: &str = "blob_threshold";
/// Below 128 bytes, the position and framing of a blob take about as much space as the object.
const MIN_BLOB_THRESHOLD: usize = 128;
/// Option: size of the filters of new SSTables, in bits per key.
const FILTER_BITS: &str = "filter_bits";
const MAX_FILTER_BITS: u32 = 32;
/// Option: size at which a core flushes the memtable, if less than the node's `memory.memtable`.
const MEMTABLE: &str = "memtable";
const MIN_MEMTABLE_BYTES: usize = 64 << 10;
/// Option: size of the change feed on each node, or `off`.
const FEED: &str = "feed";
const MIN_FEED_BYTES: u64 = 1 << 20;
/// Option: lifetime of a key after its newest write, such as `90s` or `30d`.
const TTL: &str = "ttl";
/// Option: length of the key prefixes that are added to the filters, in bytes.
const FILTER_PREFIX: &str = "filter_prefix";
const MAX_USER_PREFIX_BYTES: u32 = 256;
/// Option: a proposer decides all requests. A definition has it as [`YES`], or not at all.
pub const LINEARIZABLE: &str = "linearizable";
pub const YES: &str = "yes";
/// Engine keys begin with the partition.
const PARTITION_BYTES: u32 = 2;

/// `None` means the default of the node.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct EngineSettings {
    pub policy: Option<CompactionPolicy>,
    /// Otherwise level 1 grows with the memtable.
    pub names_level1: bool,
    pub fifo_since: Option<u64>,
    /// One codec per level; applies to SSTables written from now on.
    pub compression: Option<[Codec; LEVELS]>,
    /// Bytes of the stored object; 0 turns blobs off.
    pub blob_threshold: Option<usize>,
    /// Bits per key; applies to SSTables written from now on.
    pub filter_bits: Option<u32>,
    pub memtable_bytes: Option<usize>,
    /// Size of the change feed on this node; `None` if the keyspace has none.
    pub feed_bytes: Option<u64>,
    /// Lifetime of a key after its newest write: the shorter one of the option and the policy.
    pub ttl: Option<Duration>,
    /// Set under FIFO with a time to live.
    pub dating: Option<Dating>,
    /// Prefix length in the filters, in bytes of the user key; 0 turns prefix filters off.
    pub filter_prefix: Option<u32>,
    pub is_linearizable: bool,
}

impl EngineSettings {
    /// The prefix length in bytes of the engine key.
    pub fn filter_prefix_bytes(&self) -> Option<u32> {
        self.filter_prefix.map(|bytes| if bytes > 0 { PARTITION_BYTES + bytes } else { 0 })
    }

    /// Whether each replica drops its oldest data on its own.
    pub fn has_size_limit(&self) -> bool {
        self.policy.as_ref().is_some_and(|policy| policy.max_bytes().is_some())
    }

    /// The policy of one among so many cores.
    fn to_core_policy(&self, cores: u16) -> Option<CompactionPolicy> {
        let sharers = if self.fifo_since.is_some() { cores.into() } else { 1 };
        self.policy.clone().map(|policy| policy.map_max_bytes(|max| max / sharers))
    }

    /// Like [`Self::to_core_policy`], for a node whose memtables have this size.
    pub fn fit_policy(&self, cores: u16, node_memtable_bytes: usize) -> Option<CompactionPolicy> {
        let policy = self.to_core_policy(cores)?;
        let memtable_bytes = self.memtable_bytes.unwrap_or(usize::MAX).min(node_memtable_bytes);
        Some(if self.names_level1 { policy } else { policy.fit_to_memtable(memtable_bytes as u64) })
    }

    pub fn choose_memtable_bytes(&self, cores: u16) -> Option<usize> {
        let limit = self.to_core_policy(cores).and_then(|policy| policy.max_bytes());
        let by_limit =
            limit.map(|max| ((max / MEMTABLES_PER_LIMIT) as usize).max(MIN_MEMTABLE_BYTES));
        self.memtable_bytes.into_iter().chain(by_limit).min()
    }

    /// The error names the invalid option and the valid values.
    pub fn parse(options: &[(String, String)]) -> Result<Self, String> {
        let mut settings = EngineSettings::default();
        for (name, value) in options {
            match name.as_str() {
                COMPACTION => {
                    let policy: CompactionPolicy = value.parse()?;
                    policy.validate()?;
                    settings.policy = Some(policy);
                    settings.names_level1 = value.contains("level1");
                }
                FIFO_SINCE => settings.fifo_since = value.parse().ok(),
                COMPRESSION => settings.compression = Some(parse_codecs(value)?),
                BLOB_THRESHOLD => settings.blob_threshold = Some(parse_blob_threshold(value)?),
                FILTER_BITS => settings.filter_bits = Some(parse_filter_bits(value)?),
                MEMTABLE => settings.memtable_bytes = Some(parse_memtable_bytes(value)?),
                // The level `available`, which does not concern the engine.
                "r" | "w" => {}
                LINEARIZABLE if value == YES => settings.is_linearizable = true,
                LINEARIZABLE => return Err(format!("{LINEARIZABLE} is `{value}`, use yes or no")),
                FEED => settings.feed_bytes = parse_feed_bytes(value)?,
                TTL => settings.ttl = Some(parse_ttl(value)?),
                FILTER_PREFIX => settings.filter_prefix = Some(parse_prefix_bytes(value)?),
                _ => {
                    return Err(format!(
                        "unknown setting `{name}`, use n, r, w, conflicts, {COMPACTION}, \
                         {COMPRESSION}, {BLOB_THRESHOLD}, {FILTER_BITS}, {FILTER_PREFIX}, \
                         {FEED}, {LINEARIZABLE}, {MEMTABLE} or {TTL}"
                    ));
                }
            }
        }
        if let Some(CompactionPolicy::Fifo(FifoPolicy { ttl: Some(ttl), window, .. })) =
            settings.policy
        {
            settings.ttl = Some(settings.ttl.map_or(ttl, |own| own.min(ttl)));
            let max_age = ttl.saturating_add(window.unwrap_or_default());
            settings.dating =
                Some(Dating { since: settings.fifo_since.unwrap_or(u64::MAX), max_age });
        }
        Ok(settings)
    }
}

fn parse_filter_bits(text: &str) -> Result<u32, String> {
    let bits = text.parse().ok().filter(|bits| (1..=MAX_FILTER_BITS).contains(bits));
    bits.ok_or_else(|| format!("{FILTER_BITS} is `{text}`, use 1 to {MAX_FILTER_BITS}"))
}

fn parse_memtable_bytes(text: &str) -> Result<usize, String> {
    let bytes = parse_size(text).and_then(|bytes| usize::try_from(bytes).ok());
    bytes.filter(|bytes| *bytes >= MIN_MEMTABLE_BYTES).ok_or_else(|| {
        format!("{MEMTABLE} is `{text}`, use a size of at least {}KiB", MIN_MEMTABLE_BYTES >> 10)
    })
}

fn parse_feed_bytes(text: &str) -> Result<Option<u64>, String> {
    match parse_size(text).filter(|bytes| *bytes >= MIN_FEED_BYTES) {
        None if text != "off" => Err(format!(
            "{FEED} is `{text}`, use off or a size of at least {}MiB",
            MIN_FEED_BYTES >> 20
        )),
        bytes => Ok(bytes),
    }
}

fn parse_codecs(text: &str) -> Result<[Codec; LEVELS], String> {
    let parsed: Result<Vec<Codec>, String> = text.split('/').map(str::parse).collect();
    let parsed = parsed?;
    let Some(last) = parsed.last().filter(|_| parsed.len() <= LEVELS) else {
        return Err(format!("{COMPRESSION} lists {} levels, use at most {LEVELS}", parsed.len()));
    };
    let mut codecs = [*last; LEVELS];
    codecs[..parsed.len()].copy_from_slice(&parsed);
    Ok(codecs)
}

fn parse_blob_threshold(text: &str) -> Result<usize, String> {
    let bytes = if text == "off" { Some(0) } else { parse_size(text) };
    let bytes = bytes.and_then(|bytes| usize::try_from(bytes).ok());
    bytes.filter(|bytes| *bytes == 0 || *bytes >= MIN_BLOB_THRESHOLD).ok_or_else(|| {
        format!(
            "{BLOB_THRESHOLD} is `{text}`, use off or a size of at least {MIN_BLOB_THRESHOLD} \
             bytes, such as 16KiB"
        )
    })
}

fn parse_prefix_bytes(text: &str) -> Result<u32, String> {
    let bytes = text.parse().ok().filter(|bytes| *bytes <= MAX_USER_PREFIX_BYTES);
    bytes.ok_or_else(|| {
        format!(
            "{FILTER_PREFIX} is `{text}`, use a number of bytes from 0 (off) to \
             {MAX_USER_PREFIX_BYTES}"
        )
    })
}

const _: () =
    assert!(MAX_USER_PREFIX_BYTES + PARTITION_BYTES <= coronet_lsm::MAX_FILTER_PREFIX_BYTES);

fn parse_ttl(text: &str) -> Result<Duration, String> {
    let ttl = parse_duration(text).and_then(to_millis).map(Duration::from_millis);
    ttl.ok_or_else(|| format!("{TTL} is `{text}`, use a number above 0 with ms, s, m, h or d"))
}

fn to_millis(time: Duration) -> Option<u64> {
    u64::try_from(time.as_millis()).ok().filter(|millis| *millis > 0)
}

/// Nodes of other releases read a definition too, so it has only whole numbers with these units.
/// `None` if the value is stored as it was typed, or is invalid.
pub(super) fn to_stored_value(name: &str, value: &str) -> Option<String> {
    const SIZE_UNITS: [&str; 15] =
        ["", "B", "kB", "KB", "MB", "GB", "TB", "K", "M", "G", "T", "KiB", "MiB", "GiB", "TiB"];
    const TIME_UNITS: [&str; 5] = ["ms", "s", "m", "h", "d"];
    let is_digit = |c: char| c.is_ascii_digit();
    let size_unit = value.trim().trim_start_matches(is_digit).trim();
    match name {
        BLOB_THRESHOLD | FEED | MEMTABLE if !SIZE_UNITS.contains(&size_unit) => {
            parse_size(value).map(format_size_setting)
        }
        TTL if !TIME_UNITS.contains(&value.trim_start_matches(is_digit)) => to_stored_time(value),
        COMPACTION if value.parse::<CompactionPolicy>().is_err() => to_stored_policy(value),
        LINEARIZABLE => match value.trim().to_ascii_lowercase().as_str() {
            "yes" | "true" | "on" => Some(YES.to_owned()),
            "no" | "false" | "off" => Some(String::new()),
            _ => None,
        },
        _ => None,
    }
}

/// A policy as a user has typed it, in the syntax of the engine.
pub fn normalize_policy(text: &str) -> String {
    to_stored_value(COMPACTION, text).unwrap_or_else(|| text.to_owned())
}

/// A bare number counts seconds, as in `put --ttl`.
fn to_stored_time(text: &str) -> Option<String> {
    parse_lifetime(text).and_then(to_millis).map(format_millis_setting)
}

fn to_stored_policy(text: &str) -> Option<String> {
    let (policy, parameters) = text.trim().strip_suffix(')')?.split_once('(')?;
    let parameters = parameters.split(',').map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        let value = match name.trim() {
            "level1" | "table" | "max" => format_size_setting(parse_size(value)?),
            "ttl" | "window" => to_stored_time(value)?,
            _ => value.trim().to_owned(),
        };
        Some(format!("{}={value}", name.trim()))
    });
    Some(format!("{}({})", policy.trim(), parameters.collect::<Option<Vec<_>>>()?.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_option(name: &str, value: &str) -> Result<EngineSettings, String> {
        EngineSettings::parse(&[(name.to_owned(), value.to_owned())])
    }

    /// The stored values are those of release d0825069.
    #[test]
    fn every_spelling_is_stored_as_before() {
        let store = |name, typed: &str| {
            let stored = to_stored_value(name, typed).unwrap_or(typed.to_owned());
            parse_option(name, &stored).map(|_| stored)
        };
        for (name, typed, stored) in [
            (FEED, "1.5 GiB", "1536MiB"),
            (FEED, "512Mi", "512MiB"),
            (FEED, "256mb", "256MB"),
            (MEMTABLE, "64 MiB", "64 MiB"),
            (TTL, "3600", "1h"),
            (TTL, "50 ms", "50ms"),
            (TTL, "1.5h", "90m"),
            (TTL, "1h 30m", "90m"),
            (TTL, "2 days", "2d"),
            (TTL, "90S", "90s"),
            (COMPACTION, "fifo(ttl=1.5h, max=2gb)", "fifo(ttl=90m,max=2GB)"),
        ] {
            assert_eq!(store(name, typed).as_deref(), Ok(stored));
        }
        // The definitions of the stored samples, and the examples of the manual.
        for (name, values) in [
            (COMPACTION, "fifo(ttl=86400s) tiered(fanout=6) bounded fifo(ttl=7d,max=100GiB)"),
            (TTL, "365000d 1h 90s 12h 30d 120s 5ms"),
            (FEED, "1MiB 1024KiB 2048K 1GB off"),
            (BLOB_THRESHOLD, "4096 4KiB 4kB off"),
        ] {
            values
                .split(' ')
                .for_each(|value| assert_eq!(store(name, value).as_deref(), Ok(value)));
        }
        for typed in ["500us", "0", "5M", "1.5", "-1s"] {
            assert!(store(TTL, typed).is_err(), "{typed}");
        }
    }

    #[test]
    fn size_limit_is_shared_by_the_cores_unless_an_earlier_release_has_stored_it() {
        let stored = parse_option(COMPACTION, "fifo(max=80MiB)").unwrap();
        let new = EngineSettings { fifo_since: Some(0), ..stored.clone() };
        for (settings, mebibytes) in [(stored, 80), (new, 20)] {
            assert_eq!(settings.to_core_policy(4).unwrap().max_bytes(), Some(mebibytes << 20));
            assert_eq!(settings.choose_memtable_bytes(4), Some((mebibytes as usize / 20) << 20));
        }
    }

    #[test]
    fn level_1_follows_the_memtable_unless_the_policy_names_it() {
        for (policy, memtable_mib, level1_mib) in
            [("bounded", 64, 768), ("bounded", 256, 3072), ("bounded(level1=1GiB)", 256, 1024)]
        {
            let fitted =
                parse_option(COMPACTION, policy).unwrap().fit_policy(1, memtable_mib << 20);
            assert_eq!(fitted.unwrap().tree().unwrap().level1_bytes, level1_mib << 20);
        }
    }

    #[test]
    fn valid_options_parse_and_invalid_ones_fail() {
        let policy = parse_option("compaction", "tiered(fanout=6)").unwrap().policy.unwrap();
        assert!(policy.to_string().starts_with("tiered(fanout=6"), "{policy}");
        let codecs = parse_option("compression", "none/lz4/zstd").unwrap().compression.unwrap();
        assert_eq!(codecs[..3], [Codec::None, Codec::Lz4, Codec::Zstd]);
        assert!(codecs[3..].iter().all(|codec| *codec == Codec::Zstd));
        assert_eq!(parse_option("filter_bits", "16").unwrap().filter_bits, Some(16));
        assert_eq!(parse_option("memtable", "2MiB").unwrap().memtable_bytes, Some(2 << 20));
        for (text, seconds) in [("90s", 90), ("2m", 120), ("1h", 3600), ("1d", 86_400)] {
            assert_eq!(parse_option("ttl", text).unwrap().ttl, Some(Duration::from_secs(seconds)));
        }
        assert_eq!(parse_option("ttl", "5ms").unwrap().ttl, Some(Duration::from_millis(5)));
        for (text, bytes) in [("off", 0), ("0", 0), ("512", 512), ("4KiB", 4096)] {
            assert_eq!(parse_option("blob_threshold", text).unwrap().blob_threshold, Some(bytes));
        }
        for (name, value) in [
            ("compaction", ""),
            ("compaction", "tired"),
            ("compression", ""),
            ("compression", "none/none/none/none/none/none/none/none/none"),
            ("blob_threshold", "16"),
            ("blob_threshold", "on"),
            ("filter_bits", "0"),
            ("filter_bits", "33"),
            ("memtable", "63KiB"),
            ("feed", "1023KiB"),
            ("ttl", "0s"),
            ("ttl", "5"),
            ("ttl", "s"),
            ("ttl", "99999999999999999999d"),
            ("ttl", "18446744073709551615d"),
            ("filter_prefix", "257"),
            ("filter_prefix", "-1"),
            ("filter_prefix", "x"),
            ("tll", "5s"),
        ] {
            let error = parse_option(name, value).unwrap_err();
            assert!(!error.is_empty(), "{name}={value}");
        }
        for (text, engine) in [("0", 0), ("4", 6), ("256", 258)] {
            let settings = parse_option("filter_prefix", text).unwrap();
            assert_eq!(settings.filter_prefix_bytes(), Some(engine));
        }
        assert_eq!(EngineSettings::parse(&[]), Ok(EngineSettings::default()));
    }
}
