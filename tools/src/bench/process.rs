//! CPU time and disk writes of a process, read from `/proc`.

use std::fs;

use super::driver::BenchError;

/// CPU time of a process so far, user and system, all threads. The resolution is one clock tick,
/// usually 10 ms.
pub fn read_cpu_micros(pid: u32) -> Result<u64, BenchError> {
    let path = format!("/proc/{pid}/stat");
    let text = fs::read_to_string(&path)
        .map_err(|e| BenchError::io(format!("cannot read {path} (check --server-pid)"), e))?;
    parse_cpu_ticks(&text)
        .map(|cpu_ticks| cpu_ticks * 1_000_000 / rustix::param::clock_ticks_per_second().max(1))
        .ok_or_else(|| BenchError::Refused(format!("{path} has an unknown format: run on Linux")))
}

/// How long the calling thread has been ready to run without a CPU; 0 if the kernel does not tell.
pub(super) fn read_cpu_wait_micros() -> u64 {
    let text = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    text.split(' ').nth(1).and_then(|nanos| nanos.parse::<u64>().ok()).unwrap_or(0) / 1000
}

/// Bytes that a process has sent to devices, without pages that it deleted before their writeback.
/// `None` if it has ended, or belongs to another user.
pub(super) fn read_written_bytes(pid: u32) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    let find = |name| text.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok());
    Some(find("write_bytes: ")?.saturating_sub(find("cancelled_write_bytes: ")?))
}

/// User plus system ticks. The command name may contain spaces and parentheses, so fields are
/// counted from the last closing parenthesis.
fn parse_cpu_ticks(stat: &str) -> Option<u64> {
    let after_name = &stat[stat.rfind(')')? + 1..];
    let mut fields = after_name.split_ascii_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    user.checked_add(system)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parentheses_in_command_name_do_not_shift_fields() {
        let stat = "12 (a) b (c)) S 1 12 12 0 -1 4194560 5 6 7 8 70 30 0 0 20 0 1 0 9 10";
        assert_eq!(parse_cpu_ticks(stat), Some(100));
        assert_eq!(parse_cpu_ticks("12 (a) S 1"), None);
        assert_eq!(parse_cpu_ticks("no name"), None);
    }

    #[test]
    fn cpu_time_of_own_process_is_readable() {
        assert!(read_cpu_micros(std::process::id()).is_ok());
        assert!(read_cpu_micros(u32::MAX).is_err());
    }
}
