//! One configuration, and its keyspace settings.

use std::time::Duration;

use coronet_lsm::{CompactionPolicy, FifoPolicy, LastLevel, LevelShape, Options, TreePolicy};
use coronet_text::format_size_setting;
use serde::{Deserialize, Serialize};

use crate::common::quote_word;

pub const MIN_MEMTABLE_BYTES: u64 = 64 << 10;
/// Size of SSTables with default settings, and of memtables on a node with up to 2 GiB per core.
pub const FULL_SIZE_BYTES: u64 = 64 << 20;
/// Flushes that are compacted together. Half the default, so that little data gives a deep tree.
const LEVEL0_RUNS: u32 = 2;
/// Data size in memtables. Fills the last level to between 2/3 and 4/5 at fanouts of 3, 4 and 8.
const MEMTABLES_OF_DATA: u64 = 72;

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
    pub(super) fn build_variants(&self, is_quick: bool) -> Vec<Tuning> {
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

    pub(super) fn of_policy(text: &str, tuning: &Tuning, base: &Tuning) -> Configuration {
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

    pub(super) fn of_new_keyspace(base: &Tuning) -> Configuration {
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
    pub(super) fn with_values_apart(base: &Tuning) -> Configuration {
        let mut configuration = Configuration::of_new_keyspace(base);
        configuration.name = "values apart".to_owned();
        configuration.tuning.blob_threshold = 512;
        configuration
    }

    pub fn is_default(&self) -> bool {
        self.name == Strategy::Default.name()
    }

    /// Levels have the same capacities under all other strategies, as theory assumes.
    pub(super) fn to_policy(&self, time_scale: f64) -> CompactionPolicy {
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
        format_settings(keyspace, self.to_settings(time_scale))
    }

    /// The default and a given policy leave their sizes to the node, whose memtable may be larger.
    pub fn format_production_command(&self, keyspace: &str) -> String {
        let mut settings = self.to_full_size().to_settings(1.0);
        let default = (self.strategy == Strategy::Default).then_some("bounded");
        if let Some(policy) = self.policy.as_deref().or(default) {
            settings.retain(|(name, _)| !["compaction", "memtable"].contains(name));
            settings.insert(0, ("compaction", policy.to_owned()));
        }
        format_settings(keyspace, settings)
    }

    pub fn has_blobs(&self) -> bool {
        self.tuning.blob_threshold > 0
    }

    /// The same shape with the default sizes of a node.
    pub(super) fn to_full_size(&self) -> Configuration {
        let mut scaled = self.clone();
        scaled.tuning.memtable_bytes = FULL_SIZE_BYTES;
        scaled.tuning.table_bytes = FULL_SIZE_BYTES;
        scaled
    }
}

fn format_settings(keyspace: &str, settings: Vec<(&str, String)>) -> String {
    let flag = |(name, value): (&str, String)| {
        format!(" --{} {}", name.replace('_', "-"), quote_word(&value))
    };
    let flags: String = settings.into_iter().map(flag).collect();
    format!("coronet keyspace set {}{flags}", quote_word(keyspace))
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
