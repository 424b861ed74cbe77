//! The part of a bundle that describes this machine.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::process::Command;

use super::Bundle;

/// A bundle contains only the last 4 MiB of a longer log file.
const MAX_LOG_BYTES: u64 = 4 << 20;
const PROC_FILES: &[&str] = &["version", "cpuinfo", "meminfo", "loadavg", "vmstat", "diskstats"];
const JOURNAL_ARGS: &[&str] =
    &["--unit=coronet", "--lines=20000", "--output=short-iso-precise", "--no-pager"];
/// Lists the properties one by one, because `Environment` may hold secrets.
const UNIT_PROPERTIES: &str = "--property=ActiveState,Result,NRestarts,ExecMainStatus,MemoryCurrent,\
                               MemoryMax,CPUQuotaPerSecUSec,LimitNOFILE,LimitMEMLOCK,WatchdogUSec";

pub(super) fn collect_host(bundle: &mut Bundle, log_file: Option<&Path>) {
    for name in PROC_FILES {
        bundle.add_file(&format!("host/{name}.txt"), fs::read_to_string(format!("/proc/{name}")));
    }
    bundle.add_file("host/coronetd.txt", run_program("coronetd", &["--version"]));
    bundle.add_file("host/disks.txt", run_program("df", &["--local", "--print-type"]));
    let unit = run_program("systemctl", &["show", "coronet", UNIT_PROPERTIES]);
    bundle.add_file("host/unit.txt", unit);
    let log = log_file.map_or_else(|| run_program("journalctl", JOURNAL_ARGS), read_log_end);
    bundle.add_file("host/log.txt", log.map(|log| log.lines().map(redact_line).collect()));
}

fn run_program(program: &str, args: &[&str]) -> io::Result<String> {
    let output = Command::new(program).args(args).output();
    let output = output.map_err(|error| io::Error::other(format!("{program}: {error}")))?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        let cause = message.lines().next().unwrap_or("failed");
        return Err(io::Error::other(format!("{program}: {cause}")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns whole lines only: a line that is cut inside a key could not be redacted.
fn read_log_end(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(MAX_LOG_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(MAX_LOG_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let lines = text.split_inclusive('\n').skip(usize::from(start > 0));
    Ok(lines.filter(|line| line.ends_with('\n')).collect())
}

/// Removes everything from the first to the last quotation mark; the log has keys only there.
fn redact_line(line: &str) -> String {
    let Some((before, quoted)) = line.split_once('"') else { return format!("{line}\n") };
    let after = quoted.rsplit_once('"').map_or("", |(_, after)| after);
    format!("{before}\"...\"{after}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_removed_from_whole_and_cut_lines() {
        assert_eq!(redact_line(r#"get "a\"b" took 9 ms"#), "get \"...\" took 9 ms\n");
        assert_eq!(redact_line(r#"get "cut"#), "get \"...\"\n");
        let file = tempfile::NamedTempFile::new().unwrap();
        let key = "k".repeat(MAX_LOG_BYTES as usize);
        fs::write(&file, format!("get \"{key}\"\nready\nget \"a")).unwrap();
        assert_eq!(read_log_end(file.path()).unwrap(), "ready\n");
    }
}
