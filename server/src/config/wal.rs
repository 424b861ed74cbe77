//! The setting `write.wal_segment`, and the sizes of the WAL that follow from it.

use coronet_lsm::Options;
use toml::Value;

use super::Config;
use super::setting::Setting;
use super::value::read_size;

/// Each segment is an open file.
const MAX_SEGMENTS: u64 = 64;
/// A smaller WAL would force flushes before a memtable is full.
const MIN_WAL_MEMTABLES: u64 = 4;

pub(super) const SEGMENT: Setting =
    Setting::new("write.wal_segment", set_segment_bytes).default("32 MiB").help(
        "Size of a WAL file. Each data core prepares 5, of which 3 are the reserve for a full \
             disk. Lower it only for tests: a full disk may then need an operator to free space.",
    );

fn set_segment_bytes(config: &mut Config, value: &Value) -> Result<(), String> {
    let bytes = read_size(value)?;
    if !(1_000_000..=32 << 20).contains(&bytes) {
        return Err("must be from 1 MB to 32 MiB".to_owned());
    }
    config.wal_segment_bytes = bytes.next_multiple_of(4096);
    Ok(())
}

/// The engine's defaults, with the sizes of the WAL.
pub(crate) fn build_wal_options(config: &Config) -> Options {
    let defaults = Options::default();
    let wanted = defaults.max_wal_bytes.max(MIN_WAL_MEMTABLES * config.memtable_bytes);
    let max_wal_bytes = wanted.min(MAX_SEGMENTS * config.wal_segment_bytes);
    Options { wal_segment_bytes: config.wal_segment_bytes, max_wal_bytes, ..defaults }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_is_aligned_and_bounds_the_wal() {
        let sizes = |options: Options| (options.wal_segment_bytes, options.max_wal_bytes);
        let mut config = Config::default();
        assert_eq!(sizes(build_wal_options(&config)), sizes(Options::default()));
        config.memtable_bytes = 256 << 20;
        assert_eq!(sizes(build_wal_options(&config)), (32 << 20, 1 << 30));
        for (value, bytes) in [("1mb".into(), 1_003_520), (Value::Integer(2 << 20), 2 << 20)] {
            config.set(SEGMENT.name, &value, "test").unwrap();
            assert_eq!(sizes(build_wal_options(&config)), (bytes, 64 * bytes));
        }
        for value in ["4 KiB", "33 MiB", "large"] {
            assert!(config.set(SEGMENT.name, &value.into(), "test").is_err(), "{value}");
        }
    }
}
