//! Arguments of `coronet sim`, and the command that repeats a run.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use coronet_probe::Bug;

use crate::load_args::LoadArgs;
use coronet_sim_cluster::cluster::Options;
use coronet_sim_cluster::cluster::fault::Fault;
use coronet_sim_cluster::cluster::operations::StepSelection;

use coronet_tools::common::args::parse_whole_seconds;

#[derive(Debug, Subcommand)]
pub enum SimCommand {
    /// Measure latency and traffic of up to 250 simulated nodes whose work takes time.
    Load(LoadArgs),
    /// Answer `coronet prove` with the highest rate of a slice of its cluster. Both are JSON.
    #[command(hide = true)]
    Predict { slice: String },
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct SimArgs {
    #[command(subcommand)]
    pub command: Option<SimCommand>,
    /// Run this seed.
    #[arg(long, value_name = "N", conflicts_with = "seeds")]
    pub seed: Option<u64>,
    /// Run these seeds, without the last one. Defaults to all seeds from 0.
    #[arg(long, value_name = "A..B", value_parser = parse_range)]
    pub seeds: Option<Range<u64>>,
    /// Stop after this many minutes.
    #[arg(long, value_name = "M")]
    pub minutes: Option<f64>,
    /// Simulate this many nodes, 1 to 9. Defaults to a random number per seed.
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u8).range(1..=9))]
    pub nodes: Option<u8>,
    /// Inject exactly these kinds of faults, separated by commas. Defaults to a random choice per
    /// seed.
    #[arg(long, value_name = "LIST", value_enum, value_delimiter = ',')]
    pub faults: Option<Vec<Fault>>,
    /// Inject only the planned faults with these ids.
    #[arg(long, value_name = "LIST", value_delimiter = ',', num_args = 0..)]
    pub fault_ids: Option<Vec<u64>>,
    /// Simulate this many clients. Defaults to a random number per seed. With 0, only applications
    /// run: they use RESP, HTTP and the client library.
    #[arg(long, value_name = "K")]
    pub clients: Option<u64>,
    /// Use at most this many keys.
    #[arg(long, value_name = "K", value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: Option<u64>,
    /// Inject faults for this many simulated seconds, such as 8 or 1.25. Defaults to a random time
    /// per seed.
    #[arg(long, value_name = "S", value_parser = parse_millis)]
    pub seconds: Option<u64>,
    /// Run only these steps of the clients: 1.4,2.7-9 are step 4 of client 1 and steps 7 to 9 of
    /// client 2; 1.4@2.5 starts 2.5 simulated seconds after the start of the run.
    #[arg(long, value_name = "LIST", num_args = 0..=1, default_missing_value = "")]
    pub operations: Option<StepSelection>,
    /// Turn off anti-entropy, which repairs what hints and reads have missed.
    #[arg(long)]
    pub without_anti_entropy: bool,
    /// Use the cluster as a queue, with long outages and restored disks; check that deleted keys
    /// never return.
    #[arg(long, group = "long_run", conflicts_with = "without_anti_entropy")]
    pub queue: bool,
    /// Run all workloads for some 40 minutes per seed: bursts of faults, with quiet spans between.
    #[arg(long, group = "long_run", conflicts_with = "without_anti_entropy")]
    pub soak: bool,
    /// Move large values and many hints over links of limited bandwidth; check that no request
    /// fails.
    #[arg(long, conflicts_with_all = [
        "long_run", "nodes", "faults", "fault_ids", "clients", "keys", "seconds", "operations",
        "feed", "data_types", "backups", "gossip_only", "minimize",
    ])]
    pub bulk: bool,
    /// Follow the change feed; check that it misses no acknowledged write.
    #[arg(long)]
    pub feed: bool,
    /// Also mutate data types, with retries; check that each mutation counts once.
    #[arg(long, conflicts_with_all = ["queue", "without_anti_entropy"])]
    pub data_types: bool,
    /// Also take backups and restore them; check the restored values.
    #[arg(long, conflicts_with = "queue")]
    pub backups: bool,
    /// Set `cluster.repair_interval` of the nodes.
    #[arg(long, value_name = "SECONDS", value_parser = |text: &str| parse_whole_seconds(text, 3..=3600))]
    pub repair_interval: Option<u64>,
    /// Set `cluster.stale_after` of the nodes, and take some away for longer.
    #[arg(long, value_name = "SECONDS", requires = "queue", value_parser = |text: &str| parse_whole_seconds(text, 1..=3600))]
    pub stale_after: Option<u64>,
    /// Simulate two regions with their relays, and cut them apart at times.
    #[arg(long, requires = "long_run")]
    pub regions: bool,
    /// Simulate this many nodes without data: only gossip, failure detection and placement.
    #[arg(long, value_name = "NODES", value_parser = clap::value_parser!(u16).range(1..=2000))]
    pub gossip_only: Option<u16>,
    /// Minimize every failing run, with up to 500 more runs.
    #[arg(long)]
    pub minimize: bool,
    /// Write the events of every failing run, or of the run of --seed, to this directory, as text
    /// and as an HTML page.
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Inject a seeded bug that the checks must find; --all-bugs lists them.
    #[cfg(debug_assertions)]
    #[arg(long, value_name = "NAME", value_parser = parse_bug)]
    pub bug: Option<Bug>,
    /// Find every seeded bug from seed 0 on, and print the seeds and checkers that find it.
    #[cfg(debug_assertions)]
    #[arg(long)]
    pub all_bugs: bool,
    /// Print one line per seed.
    #[arg(long, short)]
    pub verbose: bool,
}

fn parse_range(text: &str) -> Result<Range<u64>, String> {
    let expected = || format!("{text:?} is not a range such as 10..20");
    let (from, to) = text.split_once("..").ok_or_else(expected)?;
    let number = |text: &str| text.parse::<u64>().map_err(|_| expected());
    let range = Some(number(from)?..number(to)?).filter(|range| !range.is_empty());
    range.ok_or_else(|| format!("{text} has no seed: use an end above the start"))
}

/// Parses seconds, returns milliseconds.
fn parse_millis(text: &str) -> Result<u64, String> {
    let time = coronet_text::parse_seconds(text);
    time.and_then(|time| u64::try_from(time.as_millis()).ok()).ok_or_else(|| {
        format!(
            "{text:?} is not a number of seconds, or out of range: use 0 to 10^16, such as 1.25"
        )
    })
}

#[cfg(debug_assertions)]
fn parse_bug(name: &str) -> Result<Bug, String> {
    let known = || Bug::ALL.iter().map(|bug| bug.name()).collect::<Vec<_>>().join(", ");
    Bug::from_name(name).ok_or_else(|| format!("unknown bug {name:?}: use one of {}", known()))
}

impl SimArgs {
    /// Builds without debug assertions have no seeded bugs.
    pub(super) fn bug(&self) -> Option<Bug> {
        #[cfg(debug_assertions)]
        return self.bug;
        #[cfg(not(debug_assertions))]
        None
    }

    pub(super) fn seeds(&self) -> Range<u64> {
        match (self.seed, &self.seeds) {
            (Some(seed), _) => seed..seed.saturating_add(1),
            (None, Some(seeds)) => seeds.clone(),
            (None, None) => 0..u64::MAX,
        }
    }

    pub(super) fn time_limit(&self) -> Option<Duration> {
        Duration::try_from_secs_f64(self.minutes?.max(0.0) * 60.0).ok()
    }

    pub(super) fn to_options(&self) -> Options {
        Options {
            nodes: self.nodes.map(usize::from),
            faults: self.faults.clone(),
            fault_ids: self.fault_ids.as_ref().map(|list| list.iter().copied().collect()),
            clients: self.clients,
            keys: self.keys,
            millis: self.seconds,
            operations: self.operations.clone(),
            without_anti_entropy: self.without_anti_entropy,
            is_queue: self.queue,
            is_soak: self.soak,
            is_bulk: self.bulk,
            has_feed: self.feed,
            has_data_types: self.data_types,
            repair_interval: self.repair_interval,
            has_backups: self.backups,
            stale_after: self.stale_after,
            has_regions: self.regions,
            record: false,
            bug: self.bug(),
        }
    }
}

/// The command that repeats a run.
pub(super) fn format_command(seed: u64, options: &Options) -> String {
    let mut text = format!("coronet sim --seed {seed}");
    let mut add = |name: &str, value: Option<String>| {
        if let Some(value) = value {
            let space = if value.is_empty() { "" } else { " " };
            text.push_str(&format!(" --{name}{space}{value}"));
        }
    };
    let names = |faults: &Vec<Fault>| {
        let names = faults.iter().filter_map(ValueEnum::to_possible_value);
        names.map(|name| name.get_name().to_owned()).collect::<Vec<_>>().join(",")
    };
    let numbers =
        |list: &BTreeSet<u64>| list.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    add("nodes", options.nodes.map(|nodes| nodes.to_string()));
    add("faults", options.faults.as_ref().map(names));
    add("clients", options.clients.map(|clients| clients.to_string()));
    add("keys", options.keys.map(|keys| keys.to_string()));
    add("seconds", options.millis.map(|millis| (millis as f64 / 1e3).to_string()));
    add("fault-ids", options.fault_ids.as_ref().map(numbers));
    add("operations", options.operations.as_ref().map(StepSelection::to_string));
    add("without-anti-entropy", options.without_anti_entropy.then(String::new));
    add("queue", options.is_queue.then(String::new));
    add("soak", options.is_soak.then(String::new));
    add("bulk", options.is_bulk.then(String::new));
    add("feed", options.has_feed.then(String::new));
    add("data-types", options.has_data_types.then(String::new));
    add("regions", options.has_regions.then(String::new));
    add("stale-after", options.stale_after.map(|seconds| seconds.to_string()));
    add("repair-interval", options.repair_interval.map(|seconds| seconds.to_string()));
    add("backups", options.has_backups.then(String::new));
    add("bug", options.bug.map(|bug| bug.to_string()));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeat_command_has_all_options() {
        let options = Options {
            nodes: Some(3),
            faults: Some(vec![Fault::Kill, Fault::EmptyDisk]),
            fault_ids: Some(BTreeSet::from([2, 5])),
            millis: Some(4_250),
            operations: Some(StepSelection([((1, 3), None)].into())),
            ..Options::default()
        };
        assert_eq!(
            format_command(7, &options),
            "coronet sim --seed 7 --nodes 3 --faults kill,empty-disk --seconds 4.25 --fault-ids 2,5 \
             --operations 1.3"
        );
    }

    #[test]
    fn range_parses_only_with_two_numbers() {
        assert_eq!(parse_range("10..20"), Ok(10..20));
        assert!(parse_range("10").is_err());
        assert!(parse_range("a..b").is_err());
    }
}
