//! Reads the property files of YCSB's `CoreWorkload`.

use std::collections::BTreeMap;

use clap::ValueEnum;

use super::keys::Distribution;
use super::workload::{Mix, Workload};

/// With YCSB's defaults.
const PROPORTIONS: [(&str, f64); 5] = [
    ("readproportion", 0.95),
    ("updateproportion", 0.05),
    ("insertproportion", 0.0),
    ("scanproportion", 0.0),
    ("readmodifywriteproportion", 0.0),
];

pub(super) struct YcsbFile<'a> {
    /// Line number and value of each property that has not been taken.
    properties: BTreeMap<String, (usize, &'a str)>,
}

impl<'a> YcsbFile<'a> {
    /// `None` if the text has none of YCSB's main properties.
    pub fn recognize(text: &'a str) -> Option<Self> {
        let is_separator = |c: char| c == '=' || c == ':' || c.is_whitespace();
        let mut properties = BTreeMap::new();
        for (line, number) in text.lines().zip(1..) {
            let line = line.split('#').next().unwrap_or(line).trim();
            if !line.is_empty() && !line.starts_with('!') {
                let (name, value) = line.split_once(is_separator).unwrap_or((line, ""));
                properties
                    .insert(name.to_lowercase(), (number, value.trim_start_matches(is_separator)));
            }
        }
        let is_ycsb = properties.keys().any(|name| {
            matches!(name.as_str(), "workload" | "recordcount") || name.ends_with("proportion")
        });
        is_ycsb.then_some(YcsbFile { properties })
    }

    /// Also returns the names of the properties that have no effect.
    pub fn into_workload(mut self) -> Result<(Workload, Vec<String>), String> {
        self.take("workload", "site.ycsb.workloads.CoreWorkload", |class| {
            class.to_lowercase().ends_with(".coreworkload").then_some(())
        })?;
        let distribution =
            self.take("requestdistribution", "uniform, zipfian, latest or sequential", |name| {
                Distribution::from_str(name, true).ok()
            })?;
        let fields = self.take_number("fieldcount")?.unwrap_or(10);
        let base = Workload::default();
        let workload = Workload {
            keys: self.take_number("recordcount")?.map_or(base.keys, u64::from),
            value_size: self.take_number("fieldlength")?.unwrap_or(100).saturating_mul(fields),
            distribution: distribution.unwrap_or(Distribution::Uniform),
            max_scan_length: self.take_number("maxscanlength")?.unwrap_or(1000),
            mix: self.take_mix()?,
            ..base
        };
        Ok((workload, self.properties.into_keys().collect()))
    }

    fn take_mix(&mut self) -> Result<Mix, String> {
        let mut weights = [0.0; PROPORTIONS.len()];
        for (weight, (name, default)) in weights.iter_mut().zip(PROPORTIONS) {
            let parse = |text: &str| text.parse::<f64>().ok().filter(|weight| *weight >= 0.0);
            *weight = self.take(name, "a proportion such as 0.25", parse)?.unwrap_or(default);
        }
        let percents = weights.map(|weight| 100.0 * weight / weights.iter().sum::<f64>());
        if !percents.iter().all(|percent| (percent - percent.round()).abs() < 1e-6) {
            return Err(
                "the proportions are not whole percents: use multiples of 0.01 that add up \
                        to 1; by default readproportion is 0.95 and updateproportion 0.05"
                    .to_owned(),
            );
        }
        let [read, update, insert, scan, read_modify_write] =
            percents.map(|percent| percent.round() as u32);
        Ok(Mix { read, update, insert, scan, read_modify_write, ..Mix::default() })
    }

    fn take_number(&mut self, name: &str) -> Result<Option<u32>, String> {
        self.take(name, "a whole number below 2^32", |text| text.parse().ok())
    }

    fn take<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let Some((line, value)) = self.properties.remove(name) else { return Ok(None) };
        let invalid = || format!("line {line}: {name} is {value:?}, use {expected}");
        parse(value).map(Some).ok_or_else(invalid)
    }
}
