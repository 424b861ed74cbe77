//! Reads values of settings, from TOML types or from the text that environment and flags provide.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use coronet_text::{parse_duration, parse_size};
use toml::Value;

use crate::node::MAX_CONTROL_CORES;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DataCores {
    /// One data core on each CPU that this process may use, except those of control cores.
    All,
    /// A fixed number of data cores, on the first free CPUs.
    Count(usize),
    /// One data core on each listed CPU.
    Cpus(Vec<usize>),
}

impl DataCores {
    /// Requested number of cores, whether available or not; 1 for [`Self::All`].
    pub fn requested(&self) -> usize {
        match self {
            DataCores::All => 1,
            DataCores::Count(count) => *count,
            DataCores::Cpus(cpus) => cpus.len(),
        }
    }

    /// Chooses CPUs out of `available`, except those of control cores.
    pub fn choose_cpus(&self, available: &[usize], control: &ControlCores) -> Vec<usize> {
        let free = available.iter().copied().filter(|cpu| !control.own_cpus().contains(cpu));
        match self {
            DataCores::All => free.take(MAX_DATA_CORES).collect(),
            DataCores::Count(count) => free.take(*count).collect(),
            DataCores::Cpus(cpus) => cpus.clone(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControlCores {
    /// This many control cores share the executors of the first data cores.
    Shared(u8),
    /// One control core with its own executor on each listed CPU.
    Cpus(Vec<usize>),
}

impl ControlCores {
    pub fn count(&self) -> u8 {
        match self {
            ControlCores::Shared(count) => *count,
            ControlCores::Cpus(cpus) => u8::try_from(cpus.len()).unwrap_or(u8::MAX),
        }
    }

    pub fn own_cpus(&self) -> &[usize] {
        match self {
            ControlCores::Shared(_) => &[],
            ControlCores::Cpus(cpus) => cpus,
        }
    }
}

pub(super) const MAX_DATA_CORES: usize = 256;

/// Accepts a number of bytes, or text such as `64 MiB`.
pub(super) fn read_size(value: &Value) -> Result<u64, String> {
    let expected = || "must be a size such as 67108864 or \"64 MiB\"".to_owned();
    match value {
        Value::Integer(bytes) => u64::try_from(*bytes).map_err(|_| expected()),
        Value::String(text) => parse_size(text).ok_or_else(expected),
        _ => Err(expected()),
    }
}

/// A bare port and `localhost` mean 127.0.0.1. Other names are refused, so that no resolver decides
/// who can reach a node.
pub fn parse_listen_address(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim().to_ascii_lowercase();
    if let Ok(port) = text.strip_prefix("localhost:").unwrap_or(&text).parse::<u16>() {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    text.parse().map_err(|_| {
        "must be a port, or localhost or an IP address with a port, such as \"127.0.0.1:4720\""
            .to_owned()
    })
}

/// Accepts text such as `50 ms`, `10 s`, `5 min`, or `0`.
pub(super) fn read_duration(value: &Value) -> Result<Duration, String> {
    let expected = || "must be a duration such as \"50 ms\", \"10 s\" or \"5 min\"".to_owned();
    match value {
        Value::Integer(0) => Ok(Duration::ZERO),
        Value::String(text) => parse_duration(text).ok_or_else(expected),
        _ => Err(expected()),
    }
}

pub(super) fn read_count(value: &Value, low: u64, high: u64) -> Result<u64, String> {
    let number = match value {
        Value::Integer(number) => u64::try_from(*number).ok(),
        Value::String(text) => text.trim().parse().ok(),
        _ => None,
    };
    number
        .filter(|number| (low..=high).contains(number))
        .ok_or_else(|| format!("must be a number from {low} to {high}"))
}

pub(super) fn read_boolean(value: &Value) -> Result<bool, String> {
    match read_word(value).as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err("must be true or false".to_owned()),
    }
}

/// The value in lower case, whether it is in quotes or not.
pub(super) fn read_word(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), |text| text.trim().to_ascii_lowercase())
}

pub(super) fn read_text(value: &Value) -> Result<&str, String> {
    value
        .as_str()
        .filter(|text| !text.is_empty())
        .ok_or_else(|| "must be non-empty text, in quotes in a file".to_owned())
}

/// Accepts `"all"`, a number of cores, or a list of CPUs (`[0, 1]`, `"0-3,6"`).
pub(super) fn read_data_cores(value: &Value) -> Result<DataCores, String> {
    let expected =
        || "must be \"all\", a number of cores such as 2, or CPUs such as [0, 1] or \"0-3,6\"";
    let cpus = match value {
        Value::Integer(count) => return check_core_count(usize::try_from(*count).ok()),
        Value::Array(items) => read_cpus(items).ok_or_else(expected)?,
        _ if read_word(value) == "all" => return Ok(DataCores::All),
        Value::String(text) => {
            if let Ok(count) = text.trim().parse::<usize>() {
                return check_core_count(Some(count));
            }
            parse_cpus(text).ok_or_else(expected)?
        }
        _ => return Err(expected().to_owned()),
    };
    check_cpus(cpus, MAX_DATA_CORES).map(DataCores::Cpus)
}

fn read_cpus(items: &[Value]) -> Option<Vec<usize>> {
    items.iter().map(|item| usize::try_from(item.as_integer()?).ok()).collect()
}

fn check_cpus(cpus: Vec<usize>, max: usize) -> Result<Vec<usize>, String> {
    if cpus.is_empty() || cpus.len() > max {
        return Err(format!("must list 1 to {max} CPUs"));
    }
    let mut sorted = cpus.clone();
    sorted.sort_unstable();
    sorted.dedup();
    if sorted.len() != cpus.len() {
        return Err("must not list a CPU twice".to_owned());
    }
    Ok(cpus)
}

fn check_core_count(count: Option<usize>) -> Result<DataCores, String> {
    count
        .filter(|count| (1..=MAX_DATA_CORES).contains(count))
        .map(DataCores::Count)
        .ok_or_else(|| format!("must be 1 to {MAX_DATA_CORES} cores"))
}

fn parse_cpus(text: &str) -> Option<Vec<usize>> {
    let mut cpus = Vec::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first: usize = first.trim().parse().ok()?;
        let last: usize = last.trim().parse().ok()?;
        if first > last || last - first > MAX_DATA_CORES {
            return None;
        }
        cpus.extend(first..=last);
    }
    Some(cpus)
}

/// Accepts `"shared"`, `"shared:4"`, a CPU, or a list of CPUs.
pub(super) fn read_control_cores(value: &Value) -> Result<ControlCores, String> {
    if let Some(count) = read_word(value).strip_prefix("shared:") {
        let count =
            count.trim().parse().ok().filter(|count| (1..=MAX_CONTROL_CORES).contains(count));
        let expected = || format!("must be shared:1 to shared:{MAX_CONTROL_CORES}");
        return count.map(ControlCores::Shared).ok_or_else(expected);
    }
    let cpus = match value {
        _ if read_word(value) == "shared" => return Ok(ControlCores::Shared(1)),
        Value::String(text) => parse_cpus(text),
        Value::Array(items) => read_cpus(items),
        cpu => read_cpus(std::slice::from_ref(cpu)),
    };
    let cpus = cpus.ok_or("must be CPUs such as 2 or \"2-3\", \"shared\", or \"shared:COUNT\"")?;
    check_cpus(cpus, MAX_CONTROL_CORES.into()).map(ControlCores::Cpus)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_core_cpu_is_not_a_data_core() {
        let available = [0, 1, 2, 3];
        assert_eq!(DataCores::All.choose_cpus(&available, &ControlCores::Cpus(vec![2])), [0, 1, 3]);
        assert_eq!(
            DataCores::Count(2).choose_cpus(&available, &ControlCores::Cpus(vec![0])),
            [1, 2]
        );
        assert_eq!(
            DataCores::Count(9).choose_cpus(&available, &ControlCores::Shared(1)),
            available
        );
    }

    #[test]
    fn control_cores_are_shared_or_listed() {
        let read = |text: &str| read_control_cores(&Value::String(text.to_owned()));
        assert_eq!(read("shared:3"), Ok(ControlCores::Shared(3)));
        assert_eq!(read("3"), Ok(ControlCores::Cpus(vec![3])));
        assert_eq!(read("2-3"), Ok(ControlCores::Cpus(vec![2, 3])));
        for invalid in ["shared:0", "shared:17", "0-16", "1,1", ""] {
            assert!(read(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn cpu_lists_accept_ranges() {
        let read = |text: &str| read_data_cores(&Value::String(text.to_owned()));
        assert_eq!(read("0-2,5"), Ok(DataCores::Cpus(vec![0, 1, 2, 5])));
        assert_eq!(read("3"), Ok(DataCores::Count(3)));
        assert_eq!(read("all"), Ok(DataCores::All));
        assert!(read("2-0").is_err());
        assert!(read("0-99999999").is_err());
        assert!(read("a").is_err());
        assert!(read("0,0").is_err());
    }
}
