//! The setting `write.wal_segment`. Its value is only in [`Config::overrides`], because a further
//! field would break literals of `Config`.

use coronet_lsm::Options;
use toml::Value;

use super::Config;
use super::setting::Setting;
use super::value::read_size;

/// Each segment is an open file.
const MAX_SEGMENTS: u64 = 64;

pub(super) const SEGMENT: Setting =
    Setting::new("write.wal_segment", |_, value| read_segment_bytes(value).map(drop))
        .default("32 MiB")
        .help(
            "Size of a WAL file. Each data core prepares 5, of which 3 are the reserve for a full \
             disk. Lower it only for tests: a full disk may then need an operator to free space.",
        );

fn read_segment_bytes(value: &Value) -> Result<u64, String> {
    let bytes = read_size(value)?;
    if !(1_000_000..=32 << 20).contains(&bytes) {
        return Err("must be from 1 MB to 32 MiB".to_owned());
    }
    Ok(bytes.next_multiple_of(4096))
}

/// The engine's defaults, with the sizes of the WAL.
pub(crate) fn build_wal_options(config: &Config) -> Options {
    let mut options = Options::default();
    if let Ok(bytes) = read_segment_bytes(&config.find_value(&SEGMENT).into()) {
        options.wal_segment_bytes = bytes;
        options.max_wal_bytes = options.max_wal_bytes.min(MAX_SEGMENTS * bytes);
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_is_aligned_and_bounds_the_wal() {
        let sizes = |options: Options| (options.wal_segment_bytes, options.max_wal_bytes);
        let mut config = Config::default();
        assert_eq!(sizes(build_wal_options(&config)), sizes(Options::default()));
        for (value, bytes) in [("1mb".into(), 1_003_520), (Value::Integer(2 << 20), 2 << 20)] {
            config.set(SEGMENT.name, &value, "test").unwrap();
            assert_eq!(sizes(build_wal_options(&config)), (bytes, 64 * bytes));
        }
        for value in ["4 KiB", "33 MiB", "large"] {
            assert!(config.set(SEGMENT.name, &value.into(), "test").is_err(), "{value}");
        }
    }
}
