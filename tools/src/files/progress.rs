//! Progress of a transfer: a bar on a terminal, otherwise a line every 5 seconds.

use std::io::IsTerminal;
use std::path::Path;
use std::time::{Duration, Instant};

use anstream::eprintln;
use coronet_text::{escape_controls, format_bytes, format_count};
use indicatif::{ProgressBar, ProgressStyle};

use super::walk::walk_tree;

const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Used until the number of files is known.
const STYLE_WITHOUT_TOTAL: &str = "{spinner} {prefix} {human_pos} files  {msg}  {elapsed}";
const STYLE_WITH_TOTAL: &str =
    "{prefix} [{bar:30}] {percent} %  {human_pos} of {human_len} files  {msg}  {eta} left";

/// The number of files to transfer.
#[derive(Clone, Copy, Debug)]
pub enum Total<'a> {
    /// The files of this tree, counted in the background.
    Tree(&'a Path),
    Files(u64),
}

pub struct Progress {
    verb: &'static str,
    bar: Option<ProgressBar>,
    is_quiet: bool,
    started: Instant,
    last_line: Instant,
    files: u64,
    bytes: u64,
}

impl Progress {
    /// Each line starts with `verb`. With `is_quiet`, only notes are printed.
    pub fn new(verb: &'static str, is_quiet: bool, total: Total<'_>) -> Progress {
        let bar = (!is_quiet && std::io::stderr().is_terminal()).then(|| {
            let bar = ProgressBar::no_length();
            set_style(&bar, STYLE_WITHOUT_TOTAL);
            bar.set_prefix(verb);
            show_total_when_known(&bar, total);
            bar
        });
        let now = Instant::now();
        Progress { verb, bar, is_quiet, started: now, last_line: now, files: 0, bytes: 0 }
    }

    pub fn add_file(&mut self, bytes: u64) {
        self.files += 1;
        self.bytes += bytes;
        if let Some(bar) = &self.bar {
            bar.set_position(self.files);
            bar.set_message(self.format_amount());
        } else if !self.is_quiet && self.last_line.elapsed() >= LINE_INTERVAL {
            self.last_line = Instant::now();
            eprintln!(
                "{} {}  {}",
                self.verb,
                format_count(self.files, "file"),
                self.format_amount()
            );
        }
    }

    /// Prints a line above the bar.
    pub fn print_note(&self, line: &str) {
        let line = escape_controls(line.as_bytes());
        match &self.bar {
            Some(bar) => bar.suspend(|| eprintln!("{line}")),
            None => eprintln!("{line}"),
        }
    }

    /// Removes the bar and returns the elapsed seconds.
    pub fn finish(&self) -> f64 {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
        self.started.elapsed().as_secs_f64()
    }

    fn format_amount(&self) -> String {
        let rate = self.bytes as f64 / self.started.elapsed().as_secs_f64().max(1e-3);
        format!("{}  {}/s", format_bytes(self.bytes), format_bytes(rate as u64))
    }
}

fn set_style(bar: &ProgressBar, template: &str) {
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
}

fn show_total_when_known(bar: &ProgressBar, total: Total<'_>) {
    match total {
        Total::Files(files) => show_total(bar, files),
        Total::Tree(root) => {
            let bar = bar.clone();
            let root = root.to_owned();
            std::thread::spawn(move || {
                if let Some(files) = count_files(&root, || !bar.is_finished()) {
                    show_total(&bar, files);
                }
            });
        }
    }
}

fn show_total(bar: &ProgressBar, files: u64) {
    bar.set_length(files);
    set_style(bar, STYLE_WITH_TOTAL);
}

/// Returns `None` if `is_needed` returned false before the end.
fn count_files(root: &Path, is_needed: impl Fn() -> bool) -> Option<u64> {
    let mut files = 0;
    walk_tree(root, &mut |file| {
        files += u64::from(file.is_ok());
        is_needed()
    });
    is_needed().then_some(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_sets_length_of_bar() {
        for template in [STYLE_WITHOUT_TOTAL, STYLE_WITH_TOTAL] {
            ProgressStyle::with_template(template).unwrap();
        }
        let bar = ProgressBar::hidden();
        assert_eq!(bar.length(), None);
        show_total_when_known(&bar, Total::Files(7));
        assert_eq!(bar.length(), Some(7));
    }

    #[test]
    fn count_stops_when_not_needed() {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join("sub")).unwrap();
        for name in ["a", "b", "sub/c"] {
            std::fs::write(root.path().join(name), name).unwrap();
        }
        assert_eq!(count_files(root.path(), || true), Some(3));
        assert_eq!(count_files(root.path(), || false), None);
    }
}
