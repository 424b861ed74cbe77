//! Progress in keys: a live line on a terminal, otherwise a line every 5 seconds.

use std::fmt::Display;
use std::time::{Duration, Instant};

use anstream::eprintln;
use indicatif::{HumanCount, ProgressBar};

const LINE_INTERVAL: Duration = Duration::from_secs(5);

pub struct Progress {
    verb: &'static str,
    bar: ProgressBar,
    is_quiet: bool,
    has_notes: bool,
    last_line: Instant,
}

impl Progress {
    pub fn new(verb: &'static str, is_quiet: bool) -> Progress {
        let bar = if is_quiet { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
        Progress { verb, bar, is_quiet, has_notes: true, last_line: Instant::now() }
    }

    pub fn hide_notes(&mut self) {
        self.has_notes = false;
    }

    /// Its position and length give the percentage.
    pub fn bar(&self) -> &ProgressBar {
        &self.bar
    }

    pub fn show(&mut self, keys: u64) {
        let rate = HumanCount((keys as f64 / self.seconds().max(1e-3)) as u64);
        let percent =
            self.bar.length().and_then(|all| (100 * self.bar.position()).checked_div(all));
        let percent = percent.map(|it| format!(", {} % read", it.min(100))).unwrap_or_default();
        let text = format!("{} {}, {rate} per second{percent}", self.verb, format_keys(keys));
        if !self.bar.is_hidden() {
            self.bar.set_message(text);
        } else if !self.is_quiet && self.last_line.elapsed() >= LINE_INTERVAL {
            self.last_line = Instant::now();
            eprintln!("{text}");
        }
    }

    pub fn print_note(&self, note: impl Display) {
        if self.has_notes {
            self.bar.suspend(|| eprintln!("coronet: {note}"));
        }
    }

    pub fn seconds(&self) -> f64 {
        self.bar.elapsed().as_secs_f64()
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

pub fn format_keys(count: u64) -> String {
    format!("{} {}", HumanCount(count), if count == 1 { "key" } else { "keys" })
}
