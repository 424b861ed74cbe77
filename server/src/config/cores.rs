//! Divides the CPUs of a node between data cores and control cores.

use toml::Value;

use super::value::MAX_DATA_CORES;
use super::{Config, ConfigError, ControlCores, DataCores, Resources};
use crate::machine::{Machine, format_cpus};
use crate::node::MAX_CONTROL_CORES;

/// A cluster node with fewer CPUs cannot spare one for control.
const MIN_CPUS_FOR_CONTROL: usize = 4;
/// With 90 % reads, one control core keeps up with three data cores.
const CPUS_PER_CONTROL_CORE: usize = 4;

const DATA: &str = "cores.data";
const CONTROL: &str = "cores.control";
const LAYOUT_SOURCE: &str = "layout of the machine";

impl Config {
    /// The defaults of a node that bootstraps a cluster.
    pub fn for_cluster_node() -> Self {
        let mut config = Config::default();
        config.cluster.initial_nodes.push(config.peers.into());
        config
    }

    /// Chooses what the operator has left open. A node whose `cores.data` is given stays on those
    /// CPUs: the others may belong to another program.
    pub(super) fn fit_layout(
        &mut self,
        machine: &Machine,
        resources: &Resources,
        stored_cores: Option<u16>,
    ) -> Result<(), ConfigError> {
        if !self.is_data_open() {
            return self.fit_cores(resources, stored_cores);
        }
        let mut cpus = resources.cpus.clone();
        let given_control = self.control_cores.own_cpus().to_vec();
        cpus.retain(|cpu| !given_control.contains(cpu));
        let unreserved = resources.cpus.len() - machine.count_reserved_cpus(&cpus);
        let reduced =
            Resources { cpu_quota: resources.granted().min(unreserved), ..resources.clone() };
        // Neither a data directory nor `cores.control` gives up a core for interrupts.
        let mut new = self.clone();
        let can_reserve = new.fit_cores(&reduced, None).is_ok()
            && usize::from(stored_cores.unwrap_or(0)) <= new.count_data_cores(resources);
        self.fit_cores(if can_reserve { &reduced } else { resources }, stored_cores)?;

        let control = self.control_cores.own_cpus().len() - given_control.len();
        machine.rank_cpus(&mut cpus, resources.granted() < resources.cpus.len());
        cpus.truncate(self.count_data_cores(resources) + control);
        let [data, control] = machine.split_cpus(cpus, control);
        if !control.is_empty() && control != self.control_cores.own_cpus() {
            self.set(CONTROL, &Value::String(format_cpus(&control)), LAYOUT_SOURCE)?;
        }
        let has_reserved = can_reserve && reduced.granted() < resources.granted();
        if has_reserved || data != self.data_cores.choose_cpus(&resources.cpus, &self.control_cores)
        {
            self.set(DATA, &Value::String(format_data_cpus(&data)), LAYOUT_SOURCE)?;
        }
        Ok(())
    }

    fn is_data_open(&self) -> bool {
        self.data_cores == DataCores::All && !self.is_chosen(DATA)
    }

    /// Chooses the numbers of cores, and puts them on the first CPUs.
    fn fit_cores(
        &mut self,
        resources: &Resources,
        stored_cores: Option<u16>,
    ) -> Result<(), ConfigError> {
        let is_control_open = self.cluster.is_clustered()
            && self.control_cores == ControlCores::Shared(1)
            && !self.is_chosen(CONTROL);
        let mut spare_cpus: &[usize] = &[];
        if self.is_data_open() {
            let wanted = if is_control_open { count_control_cpus(resources.granted()) } else { 0 };
            let (count, source) = self.choose_data_cores(resources, stored_cores, wanted);
            if count != self.count_data_cores(resources) {
                self.set(DATA, &Value::String(count.to_string()), source)?;
            }
            let usable = resources.granted() - self.count_handshake_cpus(resources);
            // A directory with few data cores has no work for a quarter of a large machine.
            let wanted = wanted.min(count.div_ceil(2));
            let spare = resources.cpus.get(count..usable.min(count + wanted)).unwrap_or_default();
            // Far too few control cores of their own would be slower than shared ones.
            if 2 * spare.len() >= wanted {
                spare_cpus = spare;
            }
        }
        let data = self.count_data_cores(resources);
        if is_control_open && !spare_cpus.is_empty() {
            self.set(CONTROL, &Value::String(format_cpus(spare_cpus)), "available CPUs")?;
        } else if is_control_open && data >= MIN_CPUS_FOR_CONTROL {
            let count = data.min(MAX_CONTROL_CORES.into());
            self.set(CONTROL, &Value::String(format!("shared:{count}")), "number of data cores")?;
        }
        match self.control_cores {
            ControlCores::Shared(control) if usize::from(control) > data => {
                Err(ConfigError::TooManySharedControlCores { control, data: data as u64 })
            }
            _ => Ok(()),
        }
    }

    /// Returns the number of data cores and what has decided it.
    fn choose_data_cores(
        &self,
        resources: &Resources,
        stored_cores: Option<u16>,
        control_cpus: usize,
    ) -> (usize, &'static str) {
        let free = resources.granted().saturating_sub(self.control_cores.own_cpus().len());
        let max = free.clamp(1, self.count_data_cores(resources));
        let min = match self.control_cores {
            ControlCores::Shared(count) => usize::from(count).min(max),
            ControlCores::Cpus(_) => 1,
        };
        if let Some(stored) = stored_cores.map(usize::from).filter(|n| (min..=max).contains(n)) {
            return (stored, "data directory");
        }
        let handshake_cpus = self.count_handshake_cpus(resources);
        let source = match (control_cpus, handshake_cpus) {
            (0, 0) => "CPU quota",
            (0, _) => "one CPU for TLS handshakes",
            _ => "available CPUs",
        };
        (free.saturating_sub(control_cpus + handshake_cpus).clamp(min, max), source)
    }

    /// A handshake on the CPU of a core would delay its requests. A quota leaves CPUs free anyway.
    fn count_handshake_cpus(&self, resources: &Resources) -> usize {
        let has_free_cpu = resources.granted() < resources.cpus.len();
        usize::from(self.security.tls_files().is_some() && !has_free_cpu)
    }

    pub(super) fn count_data_cores(&self, resources: &Resources) -> usize {
        let cpus = self.data_cores.choose_cpus(&resources.cpus, &self.control_cores);
        cpus.len().clamp(1, MAX_DATA_CORES)
    }

    /// Where the cores run, if the process may use the CPUs in `available`.
    pub fn describe_cores(&self, available: &[usize]) -> String {
        let data = self.data_cores.choose_cpus(available, &self.control_cores);
        let control = match &self.control_cores {
            ControlCores::Cpus(cpus) => describe_cpus("control", cpus),
            ControlCores::Shared(1) => "1 control core on the thread of data core 0".to_owned(),
            ControlCores::Shared(count) => {
                format!("{count} control cores on the threads of data cores 0-{}", count - 1)
            }
        };
        format!("{}, {control}", describe_cpus("data", &data))
    }

    /// Advice for the operator if a new data directory would get another number of data cores than
    /// the `stored_cores` that this one keeps. Call it before the settings are fitted.
    pub(super) fn suggest_layout(
        &self,
        machine: &Machine,
        resources: &Resources,
        stored_cores: Option<u16>,
    ) -> Option<String> {
        let (mut kept, mut new) = (self.clone(), self.clone());
        kept.fit_layout(machine, resources, stored_cores).ok()?;
        new.fit_layout(machine, resources, None).ok()?;
        let (kept, data) = (kept.count_data_cores(resources), new.count_data_cores(resources));
        let control = match new.control_cores.own_cpus() {
            [] => String::new(),
            cpus => format!(" and {CONTROL} = \"{}\"", format_cpus(cpus)),
        };
        (kept != data).then(|| {
            let data = match &new.data_cores {
                DataCores::Cpus(cpus) => format!("\"{}\"", format_data_cpus(cpus)),
                DataCores::All | DataCores::Count(_) => data.to_string(),
            };
            format!(
                "the data directory keeps {DATA} = {kept}; for the layout of a new node on this \
                 machine, set {DATA} = {data}{control}, which copies no data"
            )
        })
    }
}

/// A quarter of the CPUs, rounded to the nearest.
fn count_control_cpus(cpus: usize) -> usize {
    if cpus < MIN_CPUS_FOR_CONTROL {
        return 0;
    }
    ((cpus + CPUS_PER_CONTROL_CORE / 2) / CPUS_PER_CONTROL_CORE).min(MAX_CONTROL_CORES.into())
}

fn describe_cpus(kind: &str, cpus: &[usize]) -> String {
    let plural = if cpus.len() == 1 { "" } else { "s" };
    format!("{} {kind} core{plural} on CPU{plural} {}", cpus.len(), format_cpus(cpus))
}

/// `cores.data` would take a single number for a count.
fn format_data_cpus(cpus: &[usize]) -> String {
    match cpus {
        [cpu] => format!("{cpu}-{cpu}"),
        _ => format_cpus(cpus),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = "cluster.join = '127.0.0.1:1'\n";
    const TLS: &str = "tls = { cert = 'a', key = 'b', ca = 'c' }\n";

    fn load_config(file: &str) -> Config {
        let mut config = Config::default();
        config.apply_file("test.toml", file).unwrap();
        config
    }

    /// The number of data cores and the control cores.
    fn fit(file: &str, machine: &Resources, stored: Option<u16>) -> (usize, ControlCores) {
        let mut config = load_config(file);
        config.fit_to_machine(&Machine::default(), machine, stored).unwrap();
        (config.count_data_cores(machine), config.control_cores)
    }

    fn suggest_layout(file: &str, machine: &Resources, stored: Option<u16>) -> Option<String> {
        load_config(file).suggest_layout(&Machine::default(), machine, stored)
    }

    fn own(cpus: std::ops::Range<usize>) -> ControlCores {
        ControlCores::Cpus(cpus.collect())
    }

    #[test]
    fn new_cluster_node_gives_a_quarter_of_its_cpus_to_control() {
        for (cpus, expected) in [
            (1, (1, ControlCores::Shared(1))),
            (3, (3, ControlCores::Shared(1))),
            (4, (3, own(3..4))),
            (6, (4, own(4..6))),
            (8, (6, own(6..8))),
            (16, (12, own(12..16))),
            (64, (48, own(48..64))),
            (128, (112, own(112..128))),
            (384, (256, own(256..272))),
        ] {
            assert_eq!(fit(CLUSTER, &Resources::with_cpus(cpus), None), expected, "{cpus} CPUs");
        }
    }

    #[test]
    fn standalone_node_uses_all_cpus_for_data() {
        assert_eq!(fit("", &Resources::with_cpus(16), None), (16, ControlCores::Shared(1)));
    }

    #[test]
    fn restart_repeats_the_layout_of_the_first_start() {
        for file in [String::new(), CLUSTER.to_owned(), format!("{CLUSTER}{TLS}")] {
            for machine in (1..=300).map(Resources::with_cpus) {
                let first = fit(&file, &machine, None);
                let stored = Some(first.0 as u16);
                assert_eq!(fit(&file, &machine, stored), first);
                assert_eq!(suggest_layout(&file, &machine, stored), None);
            }
        }
    }

    #[test]
    fn directory_keeps_its_data_cores_while_the_cpus_suffice() {
        let machine = Resources::with_cpus(16);
        for (stored, expected) in [
            (16, (16, ControlCores::Shared(16))),
            (15, (15, ControlCores::Shared(15))),
            (14, (14, own(14..16))),
            (6, (6, own(6..9))),
            (1, (1, own(1..2))),
            (17, (12, own(12..16))),
        ] {
            assert_eq!(fit(CLUSTER, &machine, Some(stored)), expected, "{stored} stored");
        }
        assert_eq!(fit("", &machine, Some(4)), (4, ControlCores::Shared(1)));
        assert_eq!(fit(&format!("{CLUSTER}{TLS}"), &machine, Some(14)).1, ControlCores::Shared(14));
    }

    #[test]
    fn following_the_advice_gives_the_layout_of_a_new_node() {
        let machine = Resources::with_cpus(16);
        let advice = suggest_layout(CLUSTER, &machine, Some(16)).unwrap();
        let settings = advice.split_once(" set ").unwrap().1.split_once(", which").unwrap().0;
        let file = format!("{CLUSTER}{}", settings.replace(" and ", "\n"));
        assert_eq!(fit(&file, &machine, Some(16)), (12, own(12..16)));
        assert_eq!(suggest_layout(&file, &machine, Some(16)), None);
    }

    #[test]
    fn given_settings_stay_and_confine_the_node() {
        for (setting, stored, expected) in [
            ("cores.data = 2", Some(6), (2, ControlCores::Shared(1))),
            ("cores.data = '0-3'", None, (4, ControlCores::Shared(4))),
            ("cores.data = 'all'", Some(6), (8, ControlCores::Shared(8))),
            ("cores.control = 'shared'", None, (8, ControlCores::Shared(1))),
            ("cores.control = 'shared:4'", Some(2), (8, ControlCores::Shared(4))),
            ("cores.control = 7", Some(8), (7, own(7..8))),
        ] {
            let file = format!("{CLUSTER}{setting}");
            assert_eq!(fit(&file, &Resources::with_cpus(8), stored), expected, "{setting}");
        }
    }

    #[test]
    fn quota_and_tls_come_off_the_cpus() {
        let container = Resources { cpu_quota: 8, ..Resources::with_cpus(64) };
        let with_tls = format!("{CLUSTER}{TLS}");
        assert_eq!(fit(CLUSTER, &container, None), (6, own(6..8)));
        assert_eq!(fit(&with_tls, &container, Some(64)), (6, own(6..8)));
        assert_eq!(fit(&with_tls, &Resources::with_cpus(8), None), (5, own(5..7)));
        assert_eq!(fit(&with_tls, &Resources::with_cpus(4), None), (2, own(2..3)));
    }

    #[test]
    fn description_names_the_cpus_of_a_set_with_gaps() {
        let machine =
            Resources { cpus: vec![2, 3, 4, 8, 9, 10, 12, 14], ..Resources::with_cpus(8) };
        let mut config = load_config(CLUSTER);
        config.fit_to(&machine).unwrap();
        let expected = "6 data cores on CPUs 2-4,8-10, 2 control cores on CPUs 12,14";
        assert_eq!(config.describe_cores(&machine.cpus), expected);
    }
}
