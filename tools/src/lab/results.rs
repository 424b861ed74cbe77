//! The directory of a lab: `results.json`, the page, and the data of the running node.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::LabError;
use super::experiment::Experiment;
use super::grid::Configuration;
use super::machine::Machine;
use super::metric::Figures;

const RESULTS_FILE: &str = "results.json";

#[derive(Debug, Serialize, Deserialize)]
pub struct Results {
    pub experiment: Experiment,
    pub machine: Machine,
    /// The configuration that the last finished lab recommended.
    pub chosen: Option<Configuration>,
    /// The best of several new runs has yet to be repeated.
    #[serde(default)]
    pub is_unconfirmed: bool,
    pub runs: Vec<Run>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Run {
    pub configuration: Configuration,
    pub figures: Figures,
    /// Whether the device was quiet before the run; `None` if unknown.
    pub was_quiet: Option<bool>,
}

/// A configuration with the medians of its runs.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    pub configuration: Configuration,
    pub figures: Figures,
}

impl Results {
    pub fn read(dir: &Path) -> Result<Option<Results>, LabError> {
        let path = dir.join(RESULTS_FILE);
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map_err(|error| LabError::unusable(&path, format!("{error}; remove it"))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(LabError::File { path, source }),
        }
    }

    pub fn runs_of(&self, configuration: &Configuration) -> impl Iterator<Item = &Run> {
        self.runs.iter().filter(move |run| run.configuration == *configuration)
    }

    pub fn build_rows(&self, grid: &[Configuration]) -> Vec<Row> {
        let row = |configuration: &Configuration| {
            let figures =
                Figures::compute_median(self.runs_of(configuration).map(|run| &run.figures))?;
            Some(Row { configuration: configuration.clone(), figures })
        };
        grid.iter().filter_map(row).collect()
    }
}

pub struct ResultsDir {
    path: PathBuf,
    _lock: File,
}

impl ResultsDir {
    /// Creates the directory, and deletes the node's data if a run was interrupted.
    pub fn lock(path: &Path) -> Result<ResultsDir, LabError> {
        fs::create_dir_all(path).map_err(LabError::file(path))?;
        let lock = File::open(path).map_err(LabError::file(path))?;
        lock.try_lock().map_err(|_| LabError::Locked(path.to_owned()))?;
        let dir = ResultsDir { path: path.to_owned(), _lock: lock };
        let leftover = dir.node_dir();
        if leftover.exists() {
            fs::remove_dir_all(&leftover).map_err(LabError::file(&leftover))?;
        }
        Ok(dir)
    }

    pub fn node_dir(&self) -> PathBuf {
        self.path.join("lab-node.tmp")
    }

    /// Refuses stored runs that cannot be compared with new ones. With `can_lower_rate`, they may
    /// have the lower rate that an earlier start has found.
    pub fn resume_experiment(
        &self,
        mut experiment: Experiment,
        machine: Machine,
        can_lower_rate: bool,
    ) -> Result<Results, LabError> {
        let other = |what| LabError::OtherResults { path: self.path.join(RESULTS_FILE), what };
        let stored = Results::read(&self.path)?;
        if let Some(stored) = stored.as_ref().filter(|_| can_lower_rate) {
            experiment.rate = experiment.rate.min(stored.experiment.rate);
        }
        match stored {
            None => Ok(Results {
                experiment,
                machine,
                chosen: None,
                is_unconfirmed: false,
                runs: Vec::new(),
            }),
            Some(stored) if stored.experiment != experiment => Err(other("workload")),
            Some(stored) if stored.machine != machine => Err(other("machine or build")),
            Some(stored) => Ok(stored),
        }
    }

    /// An interruption leaves the old file or the new one.
    pub fn store_results(&self, results: &Results) -> Result<(), LabError> {
        let path = self.path.join(RESULTS_FILE);
        let temporary = path.with_extension("tmp");
        let replace = || {
            let mut file = File::create(&temporary)?;
            file.write_all(&serde_json::to_vec_pretty(results)?)?;
            file.sync_all()?;
            fs::rename(&temporary, &path)
        };
        replace().map_err(LabError::file(&path))
    }

    pub fn store_page(&self, html: &str) -> Result<PathBuf, LabError> {
        let path = self.path.join("lab.html");
        fs::write(&path, html).map_err(LabError::file(&path))?;
        Ok(path)
    }
}

#[cfg(test)]
impl Row {
    /// A row with the given write, read and space amplification, at 100 requests per second.
    pub fn example(strategy: super::grid::Strategy, amplifications: [f64; 3]) -> Row {
        use super::metric::Metric;
        let base = super::grid::Tuning::base(0);
        let figures = Metric::AMPLIFICATIONS.into_iter().zip(amplifications);
        Row {
            configuration: Configuration::new(strategy, 4, &base, &base),
            figures: Figures(figures.chain([(Metric::Rate, 100.0)]).collect()),
        }
    }
}
