//! Logs the progress of a conversion.

use std::path::Path;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_lsm::migrate::{Converter, OldEntry};
use coronet_text::format_count;

use crate::node::NodeEnv;
use crate::node::shard::migrate::convert_value;

const LOG_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Progress<'a, E: NodeEnv> {
    env: &'a E,
    on_progress: &'a dyn Fn(),
    total_bytes: u64,
    converted_bytes: u64,
    indexed_keys: u64,
    started_at: Nanos,
    /// Wall clock at the start, microseconds since the Unix epoch.
    started_micros: u64,
    logged_at: Nanos,
}

impl<'a, E: NodeEnv> Progress<'a, E> {
    pub(super) fn start(
        env: &'a E,
        dir: &Path,
        total_bytes: u64,
        on_progress: &'a dyn Fn(),
    ) -> Self {
        env.log(&format!(
            "coronetd: converting {}, which release 57a38a05 wrote: {} MiB; the node serves \
             afterwards; if it is stopped, the next start begins again",
            dir.display(),
            to_mib(total_bytes)
        ));
        Progress {
            env,
            on_progress,
            total_bytes,
            converted_bytes: 0,
            indexed_keys: 0,
            started_at: env.now(),
            started_micros: env.wall_micros(),
            logged_at: env.now(),
        }
    }

    pub(super) fn env(&self) -> &'a E {
        self.env
    }

    pub(super) fn record_indexed(&mut self, keys: u64) {
        self.indexed_keys += keys;
        self.log_if_due();
    }

    pub(super) fn report_core(&mut self, core: u16, cores: u16) {
        self.log(&format!("; {} of {} done", core + 1, format_count(cores, "data core")));
    }

    pub(super) fn finish(self) {
        let seconds = self.env.now().since(self.started_at).as_secs();
        let keys = self.indexed_keys;
        self.env.log(&format!(
            "coronetd: converted the data directory: {} in {seconds} s",
            format_count(keys, "key")
        ));
    }

    fn log_if_due(&mut self) {
        if self.env.now().since(self.logged_at) >= LOG_INTERVAL {
            self.log("");
        }
    }

    fn log(&mut self, remark: &str) {
        self.logged_at = self.env.now();
        (self.on_progress)();
        self.env.log(&format!(
            "coronetd: converting: {} of {} MiB rewritten, {} keys indexed{remark}",
            to_mib(self.converted_bytes),
            to_mib(self.total_bytes),
            self.indexed_keys
        ));
    }
}

impl<E: NodeEnv> Converter for Progress<'_, E> {
    fn convert_value(&mut self, entry: OldEntry<'_>, into: &mut Vec<u8>) -> Result<(), String> {
        convert_value(entry, self.started_micros, into)
    }

    fn record_progress(&mut self, bytes: u64) {
        self.converted_bytes += bytes;
        self.log_if_due();
    }
}

/// Rounds up.
pub(super) fn to_mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}
