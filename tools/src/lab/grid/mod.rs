//! The configurations to compare.

mod configuration;

pub use configuration::{
    Configuration, FULL_SIZE_BYTES, MIN_MEMTABLE_BYTES, Strategy, Tuning, default_policy,
};

use clap::ValueEnum;
use coronet_lsm::CompactionPolicy;
use coronet_server::node::normalize_policy;
use coronet_text::format_millis_setting;

use super::LabError;
use super::args::GridArgs;

const MAX_CONFIGURATIONS: u64 = 1_000;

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
        let command = default.format_production_command("a");
        assert!(command.contains("--compaction bounded --") && !command.contains("memtable"));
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
