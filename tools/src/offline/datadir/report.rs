//! The output of `coronet datadir verify`: a line for each file, and totals for each directory.

use std::path::{Path, PathBuf};

use anstream::eprintln;
use coronet_lsm::inspect::Finding;
use coronet_text::{format_bytes, format_count};
use serde::Serialize;

use crate::common::exit::Exit;
use crate::offline::Output;

pub struct Report {
    out: Output,
    is_json: bool,
    totals: Totals,
}

/// Counts of one directory given on the command line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
struct Totals {
    files: u64,
    bytes: u64,
    /// Files without damage.
    ok: u64,
    /// Files that no engine reads, such as leftovers of a crash.
    unused: u64,
    /// Files with damage, or that could not be read.
    damaged: u64,
    /// Expected files and directories that do not exist.
    missing: u64,
    /// Files and directories that Coronet did not create.
    unknown: u64,
    /// Data directories, engines and single files of another release; in no other count.
    unchecked: u64,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Line<'a> {
    File { file: String, state: &'static str, what: &'a str, bytes: u64 },
    Damage { file: String, offset: Option<u64>, damage: &'a str },
    Directory { directory: String, ok: bool, totals: Totals },
}

impl Report {
    pub fn new(is_json: bool) -> Self {
        Report { out: Output::new(is_json), is_json, totals: Totals::default() }
    }

    /// Records a file that was read; it is damaged if there are findings.
    pub fn add_file(&mut self, file: &Path, bytes: usize, what: &str, findings: &[Finding]) {
        self.count_file(bytes as u64);
        if findings.is_empty() {
            self.totals.ok += 1;
            return self.print_file(file, "ok", what, bytes as u64);
        }
        self.totals.damaged += 1;
        findings
            .iter()
            .for_each(|Finding { offset, what }| self.print_damage(file, Some(*offset), what));
    }

    /// Records a file that no engine reads. `verify` does not read it either.
    pub fn add_unused(&mut self, file: &Path, why: &str) {
        let bytes = std::fs::metadata(file).map_or(0, |found| found.len());
        self.count_file(bytes);
        self.totals.unused += 1;
        self.print_file(file, "unused", why, bytes);
    }

    pub fn add_unreadable(&mut self, file: &Path, error: &std::io::Error) {
        self.count_file(0);
        self.totals.damaged += 1;
        self.print_damage(file, None, &format!("{error}; check its permissions and the disk"));
    }

    pub fn add_missing(&mut self, path: &Path, why: &str) {
        self.totals.missing += 1;
        self.print_damage(path, None, why);
    }

    pub fn add_unknown(&mut self, path: &Path) {
        self.totals.unknown += 1;
        self.print_damage(
            path,
            None,
            "is not a file of Coronet: move it out of the data directory",
        );
    }

    /// Records a directory whose `file` has another format version.
    pub fn add_unchecked(&mut self, file: &Path, version: &Finding) {
        self.totals.unchecked += 1;
        let what = format!("{}; the files of its directory are not checked", version.what);
        self.print_damage(file, Some(version.offset), &what);
    }

    pub fn add_unchecked_file(&mut self, file: &Path, version: &Finding) {
        self.totals.unchecked += 1;
        let what = format!("{}; the file is not checked", version.what);
        self.print_damage(file, Some(version.offset), &what);
    }

    /// Prints and resets the totals.
    pub fn finish_dir(&mut self, dir: &Path) -> Exit {
        let totals = std::mem::take(&mut self.totals);
        let ok = totals.count_findings() + totals.unchecked == 0;
        let directory = dir.display().to_string();
        let text = format!("{directory}: {}", totals.format_text());
        let line = Line::Directory { directory, ok, totals };
        self.out.print(&line, || text);
        if ok { Exit::Ok } else { Exit::Data }
    }

    pub fn into_output(self) -> Output {
        self.out
    }

    fn count_file(&mut self, bytes: u64) {
        self.totals.files += 1;
        self.totals.bytes += bytes;
    }

    fn print_file(&mut self, file: &Path, state: &'static str, what: &str, bytes: u64) {
        let file = file.display().to_string();
        let text = format!("{file}: {state}, {what}");
        self.out.print(&Line::File { file, state, what, bytes }, || text);
        self.out.flush(); // a large directory takes minutes: show the progress
    }

    fn print_damage(&mut self, file: &Path, offset: Option<u64>, what: &str) {
        let name = file.display();
        if self.is_json {
            let line = Line::Damage { file: name.to_string(), offset, damage: what };
            self.out.print(&line, String::new);
        } else if let Some(offset) = offset {
            eprintln!("coronet: {name} at offset {offset}: {what}");
        } else {
            eprintln!("coronet: {name}: {what}");
        }
    }
}

impl Totals {
    fn count_findings(&self) -> u64 {
        self.damaged + self.missing + self.unknown
    }

    fn format_text(&self) -> String {
        let Totals { files, bytes, ok: intact, unused, damaged, missing, unknown, unchecked } =
            self;
        let verdict = match (self.count_findings(), unchecked) {
            (0, 0) => "ok",
            (0, _) => "NOT checked in full",
            _ => "NOT ok",
        };
        let other_release = match unchecked {
            0 => String::new(),
            _ => format!("; {unchecked} files or directories of another release"),
        };
        format!(
            "{verdict}: {}, {}: {intact} intact, {unused} unused, {damaged} \
             damaged, {missing} missing, {unknown} unknown{other_release}",
            format_count(files, "file"),
            format_bytes(*bytes)
        )
    }
}

/// Returns the paths in a directory, sorted by name.
pub fn list_entries(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        paths.push(entry?.path());
    }
    paths.sort();
    Ok(paths)
}
