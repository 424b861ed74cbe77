//! Policies as text: `leveled`, `tiered(fanout=6)`, `fifo(ttl=7d,window=12h)`.
//!
//! Operators write this text, and the manifest stores it. Printing names every parameter, so that a
//! stored policy does not change when a preset does.

use super::policy::{CompactionPolicy, FifoPolicy, LastLevel, LevelShape, TreePolicy};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

const TREE_PARAMETERS: &str = "fanout, level0, level1 or table; tree also has runs and last";
const POLICY_NAMES: &str = "bounded, leveled, tiered, lazy_leveled, tree or fifo";

pub(super) fn print_tree(tree: &TreePolicy, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let fanout = tree.shape(1).fanout;
    match fanout.saturating_sub(1) {
        _ if is_uniform(tree, 1, LastLevel::Runs(1)) => write!(f, "leveled(fanout={fanout}")?,
        k if is_uniform(tree, k, LastLevel::Runs(k)) => write!(f, "tiered(fanout={fanout}")?,
        k if is_uniform(tree, k, LastLevel::Runs(1)) => write!(f, "lazy_leveled(fanout={fanout}")?,
        k if is_uniform(tree, k, LastLevel::Bounded) => write!(f, "bounded(fanout={fanout}")?,
        _ => {
            let list = |value: fn(&LevelShape) -> u32| {
                let values: Vec<_> = tree.levels.iter().map(|s| value(s).to_string()).collect();
                values.join("/")
            };
            let fanouts = list(|shape| shape.fanout);
            let runs = list(|shape| shape.runs);
            let last = if tree.last == LastLevel::Bounded { 0 } else { tree.last.runs() };
            write!(f, "tree(fanout={fanouts},runs={runs},last={last}")?;
        }
    }
    let level1 = print_size(tree.level1_bytes);
    let table = print_size(tree.table_bytes);
    write!(f, ",level0={},level1={level1},table={table})", tree.level0_runs)
}

fn is_uniform(tree: &TreePolicy, runs: u32, last: LastLevel) -> bool {
    let fanout = tree.shape(1).fanout;
    tree.levels == [LevelShape { fanout, runs }] && tree.last == last
}

pub(super) fn print_fifo(fifo: &FifoPolicy, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let ttl = fifo.ttl.map(|ttl| format!("ttl={}", print_duration(ttl)));
    let max = fifo.max_bytes.map(|bytes| format!("max={}", print_size(bytes)));
    let window = fifo.window.map(|window| format!("window={}", print_duration(window)));
    let parameters: Vec<_> = [ttl, max, window].into_iter().flatten().collect();
    write!(f, "fifo({})", parameters.join(","))
}

/// Milliseconds of each unit of time, the largest first.
const TIME_UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// Prints with the largest unit that divides `duration`.
fn print_duration(duration: Duration) -> String {
    let millis = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    match TIME_UNITS.iter().find(|(_, unit)| millis > 0 && millis.is_multiple_of(*unit)) {
        Some((name, unit)) => format!("{}{name}", millis / unit),
        None => "0s".to_owned(),
    }
}

/// Prints with the largest unit that divides `bytes`.
fn print_size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.iter().find(|(shift, _)| bytes > 0 && bytes.trailing_zeros() >= *shift) {
        Some((shift, unit)) => format!("{}{unit}", bytes >> shift),
        None => bytes.to_string(),
    }
}

impl FromStr for CompactionPolicy {
    type Err = String;

    /// Parses `name` or `name(parameter=value,...)`. Omitted parameters are those of the preset.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (name, inner) = match text.split_once('(') {
            Some((name, rest)) => {
                let inner = rest.strip_suffix(')');
                (
                    name,
                    inner.ok_or_else(|| {
                        format!("policy {text:?} has no closing parenthesis, add one")
                    })?,
                )
            }
            None => (text, ""),
        };
        let pairs = inner.split(',').map(str::trim).filter(|pair| !pair.is_empty()).map(|pair| {
            pair.split_once('=')
                .ok_or_else(|| format!("{pair:?} has no value, use parameter=value"))
        });
        let pairs = pairs.collect::<Result<Vec<_>, _>>()?;
        let policy = match name {
            "fifo" => CompactionPolicy::Fifo(parse_fifo(&pairs)?),
            _ => CompactionPolicy::Tree(parse_tree(name, &pairs)?),
        };
        policy.validate()?;
        Ok(policy)
    }
}

fn parse_fifo(pairs: &[(&str, &str)]) -> Result<FifoPolicy, String> {
    let mut ttl = None;
    let mut max_bytes = None;
    let mut window = None;
    for (name, value) in pairs {
        match *name {
            "ttl" => ttl = Some(parse_duration(name, value)?),
            "max" => max_bytes = Some(parse_bytes(name, value)?),
            "window" => window = Some(parse_duration(name, value)?),
            _ => return Err(format!("fifo has no parameter {name:?}, use ttl, max or window")),
        }
    }
    let preset = FifoPolicy::new(ttl, max_bytes);
    Ok(FifoPolicy { window: window.or(preset.window), ..preset })
}

fn parse_tree(preset: &str, pairs: &[(&str, &str)]) -> Result<TreePolicy, String> {
    let find = |wanted: &str| pairs.iter().find(|(name, _)| *name == wanted).map(|(_, v)| *v);
    let fanouts = find("fanout").map(|value| parse_list("fanout", value)).transpose()?;
    let first = |default| fanouts.as_ref().map_or(default, |list: &Vec<u32>| list[0]);
    let mut tree = match preset {
        "leveled" | "tree" => TreePolicy::uniform(first(10), 1, LastLevel::Runs(1)),
        "tiered" => {
            let k = first(4).saturating_sub(1);
            TreePolicy::uniform(first(4), k, LastLevel::Runs(k))
        }
        "lazy_leveled" => {
            TreePolicy::uniform(first(4), first(4).saturating_sub(1), LastLevel::Runs(1))
        }
        "bounded" => TreePolicy::uniform(first(4), first(4).saturating_sub(1), LastLevel::Bounded),
        _ => return Err(format!("unknown policy {preset:?}, use {POLICY_NAMES}")),
    };
    for (name, value) in pairs {
        match *name {
            "fanout" if preset == "tree" => {}
            "fanout" if fanouts.as_ref().is_some_and(|list| list.len() == 1) => {}
            "fanout" => return Err(format!("{preset} has one fanout, a list needs tree(...)")),
            "runs" | "last" if preset == "tree" => {}
            "level0" => tree.level0_runs = parse_u32(name, value)?,
            "level1" => tree.level1_bytes = parse_bytes(name, value)?,
            "table" => tree.table_bytes = parse_bytes(name, value)?,
            _ => return Err(format!("{preset} has no parameter {name:?}, use {TREE_PARAMETERS}")),
        }
    }
    if preset == "tree" {
        let fanouts = fanouts.unwrap_or_else(|| vec![tree.shape(1).fanout]);
        let runs = find("runs").map_or(Ok(vec![1]), |value| parse_list("runs", value))?;
        let at = |list: &[u32], n: usize| list[n.min(list.len() - 1)];
        let shapes = (0..fanouts.len().max(runs.len()))
            .map(|n| LevelShape { fanout: at(&fanouts, n), runs: at(&runs, n) });
        tree.levels = shapes.collect();
        tree.last = match find("last").map_or(Ok(1), |value| parse_u32("last", value))? {
            0 => LastLevel::Bounded,
            runs => LastLevel::Runs(runs),
        };
    }
    Ok(tree)
}

fn parse_u64(name: &str, value: &str) -> Result<u64, String> {
    value.parse().map_err(|_| format!("{name}={value:?} is invalid, use a whole number"))
}

fn parse_u32(name: &str, value: &str) -> Result<u32, String> {
    value.parse().map_err(|_| format!("{name}={value:?} is invalid, use a whole number below 2^32"))
}

/// A number with `d`, `h`, `m`, `s` or `ms`; seconds without a unit.
fn parse_duration(name: &str, value: &str) -> Result<Duration, String> {
    let digits = value.trim_end_matches(|c: char| c.is_ascii_lowercase());
    let unit = match &value[digits.len()..] {
        "" => "s",
        unit => unit,
    };
    let Some((_, millis)) = TIME_UNITS.iter().find(|(known, _)| *known == unit) else {
        return Err(format!("{name}={value:?} has no known unit, use d, h, m, s or ms"));
    };
    parse_u64(name, digits)?
        .checked_mul(*millis)
        .map(Duration::from_millis)
        .ok_or_else(|| format!("{name}={value:?} is too long, use less than 2^64 ms"))
}

/// Numbers separated by `/`.
fn parse_list(name: &str, value: &str) -> Result<Vec<u32>, String> {
    value.split('/').map(|item| parse_u32(name, item)).collect()
}

fn parse_bytes(name: &str, value: &str) -> Result<u64, String> {
    let binary = ["KiB", "MiB", "GiB", "TiB"].into_iter().zip((1..).map(|n| 1024_u64.pow(n)));
    let decimal = ["KB", "MB", "GB", "TB"].into_iter().zip((1..).map(|n| 1000_u64.pow(n)));
    let mut units = binary.chain(decimal);
    let unit = units.find_map(|(unit, factor)| Some((value.strip_suffix(unit)?, factor)));
    let (digits, factor) = unit.unwrap_or((value, 1));
    parse_u64(name, digits)?
        .checked_mul(factor)
        .ok_or_else(|| format!("{name}={value:?} does not fit 64 bits, use a smaller size"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn generate_policies() -> impl Strategy<Value = CompactionPolicy> {
        let shape = (2..=100u32, 1..=99u32).prop_map(|(fanout, runs)| LevelShape { fanout, runs });
        let tree = (1..=64u32, 1..u64::MAX, 1..1u64 << 40, 0..=99u32).prop_flat_map(
            move |(level0_runs, level1_bytes, table_bytes, last_runs)| {
                proptest::collection::vec(shape.clone(), 1..=6).prop_map(move |levels| {
                    CompactionPolicy::Tree(TreePolicy {
                        level0_runs,
                        level1_bytes,
                        table_bytes,
                        levels,
                        last: if last_runs == 0 {
                            LastLevel::Bounded
                        } else {
                            LastLevel::Runs(last_runs)
                        },
                    })
                })
            },
        );
        let millis = || (1..=u64::from(u32::MAX)).prop_map(Duration::from_millis);
        let fifo = (millis(), proptest::option::of(any::<u64>()), proptest::option::of(millis()));
        let fifo = fifo.prop_map(|(ttl, max_bytes, window)| {
            let preset = FifoPolicy::new(Some(ttl), max_bytes);
            CompactionPolicy::Fifo(FifoPolicy { window: window.or(preset.window), ..preset })
        });
        prop_oneof![3 => tree, 1 => fifo]
    }

    proptest! {
        #[test]
        fn printed_policy_round_trips(policy in generate_policies()) {
            prop_assert_eq!(policy.to_string().parse(), Ok(policy));
        }

        #[test]
        fn arbitrary_text_never_panics(text in "\\PC{0,40}", inner in "[a-z0-9=/,]{0,30}") {
            let parsed = text.parse::<CompactionPolicy>();
            prop_assert!(parsed.is_err() || !text.is_empty());
            for name in ["leveled", "tiered", "tree", "fifo", "lazy_leveled", "bounded"] {
                if let Ok(policy) = format!("{name}({inner})").parse::<CompactionPolicy>() {
                    prop_assert!(policy.validate().is_ok());
                }
            }
        }
    }

    #[test]
    fn presets_accept_parameters() {
        assert_eq!("leveled".parse(), Ok(CompactionPolicy::leveled()));
        assert_eq!("tiered".parse(), Ok(CompactionPolicy::tiered()));
        assert_eq!(" lazy_leveled() ".parse(), Ok(CompactionPolicy::lazy_leveled()));
        let bounded = "bounded(fanout=4,level0=4,level1=768MiB,table=64MiB)";
        assert_eq!(CompactionPolicy::bounded().to_string(), bounded);
        assert_eq!("bounded".parse(), Ok(CompactionPolicy::bounded()));
        let six: CompactionPolicy = "tiered(fanout=6, level1=1GiB)".parse().unwrap();
        assert_eq!(six.to_string(), "tiered(fanout=6,level0=4,level1=1GiB,table=64MiB)");
        let mixed: CompactionPolicy = "tree(fanout=4/10,runs=3/1,table=16MiB)".parse().unwrap();
        let tree = mixed.tree().unwrap();
        assert_eq!(tree.shape(1).runs, 3);
        assert_eq!(tree.shape(2).runs, 1);
        assert_eq!(tree.shape(5).fanout, 10);
        let day = CompactionPolicy::fifo(Some(Duration::from_secs(86_400)), None);
        assert_eq!(day.to_string(), "fifo(ttl=1d,window=144m)");
        let week: CompactionPolicy = "fifo(ttl=7d, window=12h)".parse().unwrap();
        assert_eq!(week.max_memtable_age(), Some(Duration::from_secs(43_200)));
        assert_eq!("fifo(max=1GiB)".parse(), Ok(CompactionPolicy::fifo(None, Some(1 << 30))));
        let short: CompactionPolicy = "fifo(ttl=1500ms)".parse().unwrap();
        assert_eq!(short, CompactionPolicy::fifo(Some(Duration::from_millis(1500)), None));
        assert_eq!("fifo(ttl=60)".parse(), "fifo(ttl=60s)".parse::<CompactionPolicy>());
    }

    #[test]
    fn invalid_policy_error_names_the_mistake() {
        let error = |text: &str| text.parse::<CompactionPolicy>().unwrap_err();
        assert!(error("level").contains("lazy_leveled"));
        assert!(error("tiered(fanout=1)").contains("2 to 100"));
        assert!(error("tiered(fanout=4/5)").contains("tree"));
        assert!(error("leveled(runs=2)").contains("runs"));
        assert!(error("leveled(table=9999999999TiB)").contains("64 bits"));
        assert!(error("fifo").contains("ttl"));
        assert!(error("fifo(ttl=5us)").contains("use d, h, m, s or ms"));
        assert!(error("fifo(ttl=5.5s)").contains("whole number"));
        assert!(error("fifo(ttl=5s,window=0s)").contains("at least 1 ms"));
        let micros = CompactionPolicy::fifo(Some(Duration::from_micros(1500)), None);
        assert!(micros.validate().unwrap_err().contains("milliseconds"));
        assert!(error("leveled(table=1").contains("closing"));
    }
}
