//! `coronet sim load`: prints latency and traffic of a simulated cluster under load.

use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::value_parser;
use coronet_net::Quorum;
use coronet_net::text_file::read_text;
use coronet_server::config::{Config, Resources};

use crate::load::{self, Options, Pace, RedisLoad, Report, Storage, Window};
use crate::print_line;
use coronet_sim_cluster::service_times::{DiskTimes, ServiceTimes};
use coronet_tools::common::args::{parse_quorum, parse_size};
use coronet_tools::common::exit::{CliError, Exit};

/// Round figures like those of [`ServiceTimes::default`], for `--cache` without `--costs`.
const DISK_TIMES: DiskTimes = DiskTimes { disk_read: 15.0, table_kib: 1.5 };

#[derive(Debug, clap::Args)]
pub struct LoadArgs {
    /// Read the cost model from this output of perf/model/run.py. Defaults to round figures.
    #[arg(long, value_name = "FILE")]
    costs: Option<PathBuf>,
    /// Simulate this many nodes.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..=250))]
    nodes: u8,
    /// Spread the nodes over this many racks.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u8).range(1..))]
    racks: u8,
    /// Give each node this many data cores.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..=256))]
    data_cores: u16,
    /// Give each node this many control cores with a CPU of their own; with 0, one shares the CPU
    /// of a data core.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(0..=16))]
    control_cores: u8,
    /// Give each node this many CPUs, divided as coronetd divides them by default.
    #[arg(long, value_parser = value_parser!(u8).range(1..=80))]
    #[arg(conflicts_with_all = ["data_cores", "control_cores", "shared"])]
    cpus: Option<u8>,
    /// Run the control cores on the CPUs of the first data cores.
    #[arg(long)]
    shared: bool,
    /// Divide the keys into this many partitions. Defaults to 1024.
    #[arg(long, value_parser = parse_partitions)]
    partitions: Option<u32>,
    /// Give each data core a cache of this size. Defaults to 256MiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    cache: Option<usize>,
    /// Give each data core a memtable of this size, and scale its tree to that.
    #[arg(long, value_name = "SIZE", value_parser = parse_memory)]
    memtable: Option<usize>,
    /// Let the disk of each node transfer this many megabytes per second. Defaults to no limit.
    #[arg(long, value_name = "MB", value_parser = value_parser!(u32).range(1..))]
    disk_bandwidth: Option<u32>,
    /// Open this many client connections to each data core.
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u16).range(1..=1000))]
    connections: u16,
    /// Send this many requests per second at random times (open loop).
    #[arg(long, value_parser = value_parser!(u32).range(1..=100_000_000))]
    rate: Option<u32>,
    /// Keep this many requests in flight per connection (closed loop).
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u16).range(1..=1000))]
    #[arg(conflicts_with = "rate")]
    depth: u16,
    /// Use this many keys.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..))]
    keys: u32,
    /// Start without values instead of writing every key first.
    #[arg(long)]
    empty: bool,
    /// Set the percentage of reads; the rest are durable writes.
    #[arg(long, default_value_t = 90, value_parser = value_parser!(u8).range(0..=100))]
    read_percent: u8,
    /// Set the value size in bytes.
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u16).range(1..))]
    value_size: u16,
    /// Set how many replicas must respond to a read.
    #[arg(long, value_name = "N|quorum|all", default_value = "quorum", value_parser = parse_quorum)]
    r: Quorum,
    /// Set how many replicas must store a write.
    #[arg(long, value_name = "N|quorum|all", default_value = "quorum", value_parser = parse_quorum)]
    w: Quorum,
    /// Make the keyspace linearizable, so that each write is a round.
    #[arg(long)]
    linearizable: bool,
    /// Send the commands of Redis clients, in pipelines of --depth commands. Only for `perf/counts`:
    /// the cost model has no price for these commands, so rates and latencies are too good.
    #[arg(long, hide = true, conflicts_with_all = ["rate", "failures", "join", "r", "w"])]
    redis: Option<RedisLoad>,
    /// Measure each window for this many simulated milliseconds.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(1..=600_000))]
    millis: u32,
    /// Run the load for this many simulated milliseconds before the first window.
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u32).range(..=600_000))]
    aging_millis: u32,
    /// Cut the power of a node, then of its rack, and restore it; measure each stage.
    #[arg(long)]
    failures: bool,
    /// Let this many further nodes join under the load; measure until their change has ended.
    #[arg(long, value_name = "NODES", conflicts_with = "failures")]
    #[arg(value_parser = value_parser!(u8).range(1..=250))]
    join: Option<u8>,
    /// Run this seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Print one line of JSON per window.
    #[arg(long)]
    json: bool,
}

impl LoadArgs {
    fn to_options(&self) -> Result<Options, CliError> {
        let (data_cores, control_cores, is_control_shared) = match self.cpus {
            Some(cpus) => choose_default_cores(self.nodes, cpus)?,
            None => (self.data_cores, self.control_cores, self.shared),
        };
        if is_control_shared && u16::from(control_cores) > data_cores {
            return Err(CliError::usage(format!(
                "{control_cores} shared control cores need as many data cores, but there are \
                 {data_cores}: raise --data-cores"
            )));
        }
        let (service_times, times) = match &self.costs {
            Some(path) => read_costs(path)?,
            None => (ServiceTimes::default(), self.cache.map(|_| DISK_TIMES).unwrap_or_default()),
        };
        let storage = Storage {
            times,
            bandwidth: self
                .disk_bandwidth
                .and_then(|it| NonZeroU64::new(u64::from(it) * 1_000_000)),
            cache_bytes: self.cache,
            memtable_bytes: self.memtable,
        };
        Ok(Options {
            seed: self.seed,
            nodes: self.nodes.into(),
            racks: self.racks.into(),
            data_cores,
            control_cores,
            service_times,
            connections: self.connections.into(),
            pace: self.rate.map_or(Pace::Depth(self.depth.into()), |rate| Pace::Rate(rate.into())),
            keys: self.keys.into(),
            has_fill: !self.empty,
            read_percent: self.read_percent.into(),
            value_bytes: self.value_size.into(),
            r: self.r,
            w: self.w,
            is_linearizable: self.linearizable,
            redis: self.redis,
            window: Duration::from_millis(self.millis.into()),
            has_failures: self.failures,
            is_control_shared,
            joining: self.join.map_or(0, usize::from),
            partitions: self.partitions,
            replicas: None,
            storage,
            aging: Duration::from_millis(self.aging_millis.into()),
        })
    }

    fn print_window(&self, report: &Report) -> Result<(), CliError> {
        match self.json {
            true => print_line(&serde_json::json!(report).to_string()),
            false => print_line(&report.window.format_row()),
        }
    }
}

/// Returns the numbers of data and control cores, and whether they share threads.
fn choose_default_cores(nodes: u8, cpus: u8) -> Result<(u16, u8, bool), CliError> {
    let machine = Resources::with_cpus(cpus.into());
    let mut config = if nodes > 1 { Config::for_cluster_node() } else { Config::default() };
    config.fit_to(&machine).map_err(CliError::usage)?;
    let control = &config.control_cores;
    let data_cores = config.data_cores.choose_cpus(&machine.cpus, control).len() as u16; // at most 80
    Ok((data_cores, control.count(), control.own_cpus().is_empty()))
}

fn parse_memory(text: &str) -> Result<usize, String> {
    let bytes = Some(parse_size(text)?).filter(|bytes| (128 << 10..=1 << 30).contains(bytes));
    bytes.ok_or_else(|| "use a size from 128KiB to 1GiB".to_owned())
}

fn parse_partitions(text: &str) -> Result<u32, String> {
    let is_valid = |count: &u32| count.is_power_of_two() && (256..=32_768).contains(count);
    let count = text.parse().ok().filter(is_valid);
    count.ok_or_else(|| "use a power of two from 256 to 32768".to_owned())
}

fn read_costs(path: &Path) -> Result<(ServiceTimes, DiskTimes), CliError> {
    let name = path.display();
    let text = read_text(path).map_err(|e| CliError::local(format!("cannot read {name}"), &e))?;
    load::parse_costs(&text).map_err(|reason| {
        CliError::usage(format!(
            "{name} is no cost model: {reason}; fit one with perf/model/run.py"
        ))
    })
}

pub fn run(args: &LoadArgs) -> Result<Exit, CliError> {
    let options = args.to_options()?;
    if options.nodes + options.joining > 250 {
        return Err(CliError::usage("--nodes and --join exceed 250 nodes in all: lower one"));
    }
    if !args.json {
        print_line(Window::TABLE_HEAD)?;
    }
    let mut printed = Ok(());
    let simulated = load::run(&options, |window| {
        if printed.is_ok() {
            printed = args.print_window(&window);
        }
    });
    simulated.map_err(|error| {
        CliError::new(Exit::Data, format!("{error}: check --r and --w, or try another --seed"))
    })?;
    printed.map(|()| Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(text: &str) -> Result<(ServiceTimes, DiskTimes), CliError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        read_costs(file.path())
    }

    #[test]
    fn cpus_are_divided_as_by_the_server() {
        assert_eq!(choose_default_cores(3, 2).unwrap(), (2, 1, true));
        assert_eq!(choose_default_cores(3, 16).unwrap(), (12, 4, false));
        assert_eq!(choose_default_cores(1, 16).unwrap(), (16, 1, true));
    }

    #[test]
    fn partitions_are_a_power_of_two_within_the_limits() {
        let parsed = ["4096", "1000", "128", "65536", ""].map(|it| parse_partitions(it).ok());
        assert_eq!(parsed, [Some(4096), None, None, None, None]);
    }

    #[test]
    fn costs_with_a_missing_or_negative_time_are_refused() {
        let rest = r#""write": 1, "written_kib": 1, "rpc": 1, "client_segment": 1,
            "peer_segment": 1, "wire_kib": 1, "wakeup": 1, "sync": 1"#;
        assert_eq!(read_text(&format!(r#"{{"read": 2, {rest}}}"#)).unwrap().0.read, 2.0);
        let with_disk =
            |price| read_text(&format!(r#"{{"read": 2, "disk_read": {price}, {rest}}}"#));
        assert_eq!(with_disk(3).unwrap().1, DiskTimes { disk_read: 3.0, table_kib: 0.0 });
        assert!(with_disk(-3).is_err());
        assert!(read_text(&format!(r#"{{"read": -2, {rest}}}"#)).is_err());
        assert!(read_text(&format!("{{{rest}}}")).is_err());
    }
}
