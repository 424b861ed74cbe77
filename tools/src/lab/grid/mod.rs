//! The configurations to compare, and their keyspace settings.

use clap::ValueEnum;
use coronet_lsm::{CompactionPolicy, FifoPolicy, LastLevel, LevelShape, Options, TreePolicy};
use coronet_net::text::{format_millis_setting, format_size_setting};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use coronet_server::node::normalize_policy;

use super::LabError;
use super::args::GridArgs;
use crate::common::quote_word;

pub const MIN_MEMTABLE_BYTES: u64 = 64 << 10;
/// Size of memtables and SSTables on a node with default settings.
pub const FULL_SIZE_BYTES: u64 = 64 << 20;
/// Flushes that are compacted together. Half the default, so that little data gives a deep tree.
const LEVEL0_RUNS: u32 = 2;
/// Data size in memtables. Fills the last level to between 2/3 and 4/5 at fanouts of 3, 4 and 8.
const MEMTABLES_OF_DATA: u64 = 72;
const MAX_CONFIGURATIONS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Strategy {
    Leveled,
    #[value(alias = "lazy_leveled")]
    LazyLeveled,
    Tiered,
    /// Lazy-leveled, with at most half of the last level above it.
    Bounded,
    /// The settings of a new keyspace, with the lab's memtable.
    Default,
    /// This many sorted runs in every level.
    #[value(skip)]
    Runs(u32),
    /// These two have their parameters in [`Configuration::policy`].
    #[value(skip)]
    Fifo,
    #[value(skip)]
    Given,
}

impl Strategy {
    pub const NAMED: [Strategy; 3] = [Strategy::Leveled, Strategy::LazyLeveled, Strategy::Tiered];

    pub fn name(self) -> String {
        match self {
            Strategy::Leveled => "leveled".to_owned(),
            Strategy::LazyLeveled => "lazy-leveled".to_owned(),
            Strategy::Tiered => "tiered".to_owned(),
            Strategy::Bounded => "bounded".to_owned(),
            Strategy::Default => "default".to_owned(),
            Strategy::Runs(runs) => format!("{runs} runs per level"),
            Strategy::Fifo => "fifo".to_owned(),
            Strategy::Given => "given policies".to_owned(),
        }
    }

    /// Maximum number of sorted runs in each upper level, and the last level.
    pub fn max_runs(self, fanout: u32) -> (u32, LastLevel) {
        let tiered = fanout.saturating_sub(1);
        match self {
            Strategy::Leveled => (1, LastLevel::Runs(1)),
            Strategy::LazyLeveled => (tiered, LastLevel::Runs(1)),
            Strategy::Tiered => (tiered, LastLevel::Runs(tiered)),
            Strategy::Bounded => (tiered, LastLevel::Bounded),
            Strategy::Default | Strategy::Fifo | Strategy::Given => {
                (default_tree().levels[0].runs, default_tree().last)
            }
            Strategy::Runs(runs) => (runs, LastLevel::Runs(runs)),
        }
    }

    /// Flushes that are compacted together.
    pub fn level0_runs(self) -> u32 {
        if self == Strategy::Default { default_tree().level0_runs } else { LEVEL0_RUNS }
    }
}

/// The policy of a new keyspace.
pub fn default_policy() -> CompactionPolicy {
    CompactionPolicy::bounded()
}

fn default_tree() -> TreePolicy {
    let CompactionPolicy::Tree(tree) = default_policy() else {
        unreachable!("the default policy drops no data");
    };
    tree
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// Strategy, fanout, and what else differs from the base configuration.
    pub name: String,
    pub strategy: Strategy,
    pub fanout: u32,
    pub tuning: Tuning,
    /// As production would have it. The lab scales its sizes and times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
}

/// The parameters besides the shape of the tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tuning {
    pub memtable_bytes: u64,
    pub table_bytes: u64,
    pub filter_bits: u32,
    pub compression: String,
    /// Minimum size of a blob in bytes; 0 disables blobs.
    pub blob_threshold: u64,
}

impl Tuning {
    /// Sizes are proportional to the data, so that the tree has as many levels as a large one.
    pub fn base(data_bytes: u64) -> Tuning {
        let share = (data_bytes / MEMTABLES_OF_DATA).next_multiple_of(16 << 10);
        let memtable_bytes = share.clamp(MIN_MEMTABLE_BYTES, FULL_SIZE_BYTES);
        Tuning {
            memtable_bytes,
            table_bytes: (memtable_bytes * 4).min(FULL_SIZE_BYTES),
            filter_bits: 10,
            compression: "none".to_owned(),
            blob_threshold: 0,
        }
    }

    /// Each variant differs from `self` in one parameter.
    fn build_variants(&self, is_quick: bool) -> Vec<Tuning> {
        let mut variants = vec![
            Tuning { filter_bits: 4, ..self.clone() },
            Tuning { memtable_bytes: self.memtable_bytes * 4, ..self.clone() },
            Tuning { table_bytes: self.table_bytes * 4, ..self.clone() },
            Tuning { compression: "lz4".to_owned(), ..self.clone() },
        ];
        if !is_quick {
            variants.extend([
                Tuning { filter_bits: 16, ..self.clone() },
                Tuning { memtable_bytes: self.memtable_bytes * 2, ..self.clone() },
                Tuning { table_bytes: self.table_bytes / 4, ..self.clone() },
                Tuning { compression: "zstd".to_owned(), ..self.clone() },
            ]);
        }
        variants
    }

    fn format_blob_threshold(&self) -> String {
        if self.blob_threshold == 0 {
            "off".to_owned()
        } else {
            format_size_setting(self.blob_threshold)
        }
    }

    fn format_labels(&self) -> [String; 5] {
        [
            format!("memtable {}", format_size_setting(self.memtable_bytes)),
            format!("table {}", format_size_setting(self.table_bytes)),
            format!("{} filter bits", self.filter_bits),
            self.compression.clone(),
            format!("blobs from {}", self.format_blob_threshold()),
        ]
    }

    pub fn list_differences(&self, base: &Tuning) -> Vec<String> {
        let base = base.format_labels();
        self.format_labels().into_iter().filter(|label| !base.contains(label)).collect()
    }
}

impl Configuration {
    pub fn new(strategy: Strategy, fanout: u32, tuning: &Tuning, base: &Tuning) -> Configuration {
        if strategy == Strategy::Default {
            return Configuration::of_new_keyspace(base);
        }
        let mut parts = vec![format!("{} T={fanout}", strategy.name())];
        parts.extend(tuning.list_differences(base));
        Configuration {
            name: parts.join(", "),
            strategy,
            fanout,
            tuning: tuning.clone(),
            policy: None,
        }
    }

    fn of_policy(text: &str, tuning: &Tuning, base: &Tuning) -> Configuration {
        let strategy = if text.starts_with("fifo") { Strategy::Fifo } else { Strategy::Given };
        let name = [vec![text.to_owned()], tuning.list_differences(base)].concat().join(", ");
        Configuration {
            name,
            strategy,
            fanout: 0,
            tuning: tuning.clone(),
            policy: Some(text.to_owned()),
        }
    }

    fn of_new_keyspace(base: &Tuning) -> Configuration {
        let options = Options::default();
        let tuning = Tuning {
            table_bytes: base.memtable_bytes,
            filter_bits: options.filter_bits_per_key,
            compression: "lz4".to_owned(),
            blob_threshold: options.blob_threshold as u64,
            ..base.clone()
        };
        let name = Strategy::Default.name();
        let fanout = default_tree().levels[0].fanout;
        Configuration { name, strategy: Strategy::Default, fanout, tuning, policy: None }
    }

    /// The default, with all but tiny values in blob files.
    fn with_values_apart(base: &Tuning) -> Configuration {
        let mut configuration = Configuration::of_new_keyspace(base);
        configuration.name = "values apart".to_owned();
        configuration.tuning.blob_threshold = 512;
        configuration
    }

    pub(super) fn is_default(&self) -> bool {
        self.name == Strategy::Default.name()
    }

    /// Levels have the same capacities under all other strategies, as theory assumes.
    fn to_policy(&self, time_scale: f64) -> CompactionPolicy {
        if let Some(Ok(policy)) = self.policy.as_deref().map(str::parse) {
            return scale_policy(
                policy,
                self.tuning.memtable_bytes as f64 / FULL_SIZE_BYTES as f64,
                time_scale,
            );
        }
        if self.strategy == Strategy::Default {
            let full = default_tree();
            let level1_bytes = full.level1_bytes / FULL_SIZE_BYTES * self.tuning.memtable_bytes;
            let table_bytes = self.tuning.table_bytes;
            return CompactionPolicy::Tree(TreePolicy { level1_bytes, table_bytes, ..full });
        }
        let (runs, last) = self.strategy.max_runs(self.fanout);
        let batch_bytes = self.tuning.memtable_bytes * u64::from(LEVEL0_RUNS);
        CompactionPolicy::Tree(TreePolicy {
            level0_runs: LEVEL0_RUNS,
            level1_bytes: batch_bytes * u64::from(self.fanout.saturating_sub(1)),
            table_bytes: self.tuning.table_bytes,
            levels: vec![LevelShape { fanout: self.fanout, runs }],
            last,
        })
    }

    pub fn to_settings(&self, time_scale: f64) -> Vec<(&'static str, String)> {
        vec![
            ("compaction", self.to_policy(time_scale).to_string()),
            ("memtable", format_size_setting(self.tuning.memtable_bytes)),
            ("filter_bits", self.tuning.filter_bits.to_string()),
            ("compression", self.tuning.compression.clone()),
            ("blob_threshold", self.tuning.format_blob_threshold()),
        ]
    }

    pub fn format_command(&self, keyspace: &str, time_scale: f64) -> String {
        let flag = |(name, value): (&str, String)| {
            format!(" --{} {}", name.replace('_', "-"), quote_word(&value))
        };
        let flags: String = self.to_settings(time_scale).into_iter().map(flag).collect();
        format!("coronet keyspace set {}{flags}", quote_word(keyspace))
    }

    pub fn has_blobs(&self) -> bool {
        self.tuning.blob_threshold > 0
    }

    /// The same shape with the default sizes of a node.
    pub fn to_full_size(&self) -> Configuration {
        let mut scaled = self.clone();
        scaled.tuning.memtable_bytes = FULL_SIZE_BYTES;
        scaled.tuning.table_bytes = FULL_SIZE_BYTES;
        scaled
    }
}

fn scale_policy(policy: CompactionPolicy, size_scale: f64, time_scale: f64) -> CompactionPolicy {
    let size = |bytes: u64| (bytes as f64 * size_scale).ceil() as u64;
    let time = |it: Duration| {
        Duration::from_millis(((it.as_millis() as f64 * time_scale).round() as u64).max(1))
    };
    match policy {
        CompactionPolicy::Tree(tree) => CompactionPolicy::Tree(TreePolicy {
            level1_bytes: size(tree.level1_bytes),
            table_bytes: size(tree.table_bytes),
            ..tree
        }),
        CompactionPolicy::Fifo(FifoPolicy { ttl, max_bytes, window }) => {
            CompactionPolicy::Fifo(FifoPolicy {
                ttl: ttl.map(time),
                max_bytes: max_bytes.map(size),
                window: window.map(time),
            })
        }
    }
}

fn format_fifo(lifetime_millis: u64) -> String {
    format!("fifo(ttl={})", format_millis_setting(lifetime_millis))
}

/// Splits at the commas outside parentheses.
fn split_list(list: &str) -> impl Iterator<Item = &str> {
    let mut is_inside = false;
    let is_separator = move |c: char| {
        is_inside = c == '(' || (is_inside && c != ')');
        c == ',' && !is_inside
    };
    list.split(is_separator).map(str::trim)
}

/// A strategy of the lab, or the text of a policy.
fn parse_strategy(
    text: &str,
    lifetime_millis: Option<u64>,
) -> Result<(Strategy, Option<String>), String> {
    if let Ok(strategy) = Strategy::from_str(text, true) {
        return Ok((strategy, None));
    }
    let text = text.to_ascii_lowercase().replace("lazy-", "lazy_");
    let no_lifetime = || {
        format!("{text} needs values that expire: add --lifetime, or use a workload that has one")
    };
    let given = if text == "fifo" {
        format_fifo(lifetime_millis.ok_or_else(no_lifetime)?)
    } else {
        text.clone()
    };
    let given = normalize_policy(&given);
    match given.parse::<CompactionPolicy>()?.ttl() {
        Some(_) if lifetime_millis.is_none() => Err(no_lifetime()),
        _ => Ok((Strategy::Given, Some(given))),
    }
}

/// `lifetime_millis` is that of the values in production.
pub fn build_grid(
    args: &GridArgs,
    data_bytes: u64,
    lifetime_millis: Option<u64>,
    is_quick: bool,
) -> Result<Vec<Configuration>, LabError> {
    let base = Tuning::base(data_bytes);
    if *args == GridArgs::default() {
        Ok(build_preset(&base, lifetime_millis, is_quick))
    } else {
        build_combinations(args, &base, lifetime_millis)
    }
}

fn build_preset(base: &Tuning, lifetime_millis: Option<u64>, is_quick: bool) -> Vec<Configuration> {
    let fanouts: &[u32] = if is_quick { &[4, 8] } else { &[3, 4, 6, 8, 10] };
    let runs: &[u32] = if is_quick { &[3] } else { &[2, 3, 5] };
    let tuned: &[Strategy] = if is_quick { &[Strategy::LazyLeveled] } else { &Strategy::NAMED };
    let mut grid = vec![Configuration::of_new_keyspace(base)];
    for &fanout in fanouts {
        grid.extend(Strategy::NAMED.map(|named| Configuration::new(named, fanout, base, base)));
    }
    grid.extend(runs.iter().map(|&runs| Configuration::new(Strategy::Runs(runs), 8, base, base)));
    for tuning in base.build_variants(is_quick) {
        grid.extend(tuned.iter().map(|&strategy| Configuration::new(strategy, 4, &tuning, base)));
    }
    grid.push(Configuration::with_values_apart(base));
    if let Some(fifo) = lifetime_millis.map(format_fifo) {
        let compressed = Tuning { compression: "lz4".to_owned(), ..base.clone() };
        let tunings =
            [base.clone(), compressed.clone(), Tuning { blob_threshold: 512, ..compressed }];
        grid.extend(tunings.map(|tuning| Configuration::of_policy(&fifo, &tuning, base)));
    }
    grid
}

fn build_combinations(
    args: &GridArgs,
    base: &Tuning,
    lifetime_millis: Option<u64>,
) -> Result<Vec<Configuration>, LabError> {
    let texts = args.strategy.iter().flat_map(|list| split_list(list));
    let strategies: Result<Vec<_>, _> =
        texts.map(|text| parse_strategy(text, lifetime_millis)).collect();
    let mut strategies = strategies.map_err(LabError::Strategy)?;
    strategies.extend(args.runs.iter().map(|runs| (Strategy::Runs(*runs), None)));
    if strategies.is_empty() {
        strategies.extend(Strategy::NAMED.map(|named| (named, None)));
    }
    let mut grid = vec![Configuration::new(Strategy::Leveled, 4, base, base)];
    vary_field(&mut grid, &args.memtable, |c| &mut c.tuning.memtable_bytes)?;
    vary_field(&mut grid, &args.table, |c| &mut c.tuning.table_bytes)?;
    vary_field(&mut grid, &args.filter_bits, |c| &mut c.tuning.filter_bits)?;
    vary_field(&mut grid, &args.compression, |c| &mut c.tuning.compression)?;
    vary_field(&mut grid, &args.blob_threshold, |c| &mut c.tuning.blob_threshold)?;
    vary_field(&mut grid, &args.fanout, |c| &mut c.fanout)?;
    let count = (grid.len() * strategies.len()) as u64;
    LabError::check_limit("the number of configurations", count, MAX_CONFIGURATIONS)?;
    let mut named = Vec::new();
    for Configuration { fanout, tuning, .. } in &grid {
        for (strategy, policy) in &strategies {
            let configuration = match policy {
                Some(text) => Configuration::of_policy(text, tuning, base),
                None => Configuration::new(*strategy, *fanout, tuning, base),
            };
            // The default and a given policy ignore some parameters.
            if !named.contains(&configuration) {
                named.push(configuration);
            }
        }
    }
    Ok(named)
}

/// Replaces each configuration by one per distinct value, if there are any.
fn vary_field<T: Clone>(
    grid: &mut Vec<Configuration>,
    values: &[T],
    field: fn(&mut Configuration) -> &mut T,
) -> Result<(), LabError> {
    let count = (grid.len() * values.len()) as u64;
    LabError::check_limit("the number of configurations", count, MAX_CONFIGURATIONS)?;
    if values.is_empty() {
        return Ok(());
    }
    for mut configuration in std::mem::take(grid) {
        for value in values {
            *field(&mut configuration) = value.clone();
            if !grid.contains(&configuration) {
                grid.push(configuration.clone());
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_of_every_preset_parse_to_its_policy() {
        for data_bytes in [1, 32 << 20, 1 << 40] {
            for configuration in
                build_grid(&GridArgs::default(), data_bytes, Some(60_000), false).unwrap()
            {
                assert_eq!(
                    configuration.to_settings(0.3)[0].1.parse(),
                    Ok(configuration.to_policy(0.3))
                );
            }
        }
    }

    #[test]
    fn default_at_full_size_is_the_policy_of_a_new_keyspace() {
        let strategy = vec!["default".to_owned()];
        let args = GridArgs { strategy, fanout: vec![3, 5], ..Default::default() };
        let [default] = &build_grid(&args, 20 << 20, None, true).unwrap()[..] else { panic!() };
        assert_eq!(default.to_full_size().to_policy(1.0), default_policy());
        assert!(build_grid(&GridArgs::default(), 20 << 20, None, true).unwrap().contains(default));
    }

    #[test]
    fn presets_offer_values_apart_with_the_default_policy() {
        for is_quick in [false, true] {
            let grid = build_grid(&GridArgs::default(), 20 << 20, None, is_quick).unwrap();
            let apart = grid.iter().find(|it| it.name == "values apart").unwrap().to_full_size();
            assert_eq!(apart.to_policy(1.0), default_policy());
            assert!(apart.format_command("a", 1.0).ends_with("--blob-threshold 512"));
            assert_eq!(grid.iter().filter(|it| it.is_default()).count(), 1);
        }
    }

    #[test]
    fn policy_with_parameters_is_scaled_for_the_lab_but_not_for_production() {
        let strategy = vec!["FIFO, Tiered(fanout=6, level1=1.5GiB),bounded".to_owned()];
        let args = GridArgs { strategy, ..Default::default() };
        assert!(
            build_grid(&args, 72 << 20, None, true).unwrap_err().to_string().contains("--lifetime")
        );
        let [fifo, tiered, _] = &build_grid(&args, 72 << 20, Some(3_600_000), true).unwrap()[..]
        else {
            panic!()
        };
        assert_eq!(fifo.to_policy(0.01).to_string(), "fifo(ttl=36s,window=3600ms)");
        assert_eq!(fifo.to_full_size().to_policy(1.0).to_string(), "fifo(ttl=1h,window=6m)");
        assert_eq!(
            tiered.to_policy(1.0).to_string(),
            "tiered(fanout=6,level0=4,level1=24MiB,table=1MiB)"
        );
    }

    #[test]
    fn lists_give_each_combination_once_and_within_a_limit() {
        let fanout = vec![4, 6, 4];
        let args =
            GridArgs { runs: vec![2], fanout, filter_bits: vec![10, 5], ..Default::default() };
        let names: Vec<_> =
            build_grid(&args, 1, None, false).unwrap().into_iter().map(|c| c.name).collect();
        let ends = ["4", "6", "4, 5 filter bits", "6, 5 filter bits"];
        assert_eq!(names, ends.map(|end| format!("2 runs per level T={end}")));
        let huge = GridArgs { runs: (1..50).collect(), fanout: (2..50).collect(), ..args };
        assert!(build_grid(&huge, 1, None, false).is_err());
    }
}
