//! The `coronetd` process of one run.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::LabError;
use super::experiment::Experiment;
use super::grid::{Configuration, FULL_SIZE_BYTES};

/// The `coronetd` next to this program.
pub fn find_server() -> Result<PathBuf, LabError> {
    let this = std::env::current_exe().map_err(LabError::file(Path::new("/proc/self/exe")))?;
    let server = this.with_file_name("coronetd");
    if server.is_file() { Ok(server) } else { Err(LabError::NoServer(server)) }
}

/// Dropping a node kills its process and deletes its data.
pub struct Node {
    child: Child,
    dir: PathBuf,
    pub addr: String,
}

impl Node {
    /// Returns once the node serves. Its log is next to `dir`.
    pub fn start(
        dir: &Path,
        port: u16,
        experiment: &Experiment,
        configuration: &Configuration,
    ) -> Result<Node, LabError> {
        let server = find_server()?;
        let log = dir.with_extension("log");
        let address = |offset| format!("127.0.0.1:{}", if port == 0 { 0 } else { port + offset });
        let memtable_bytes = configuration.tuning.memtable_bytes.max(FULL_SIZE_BYTES);
        let child = Command::new(&server)
            .args(["dev", "--cores", "1", "--port", &port.to_string(), "--data-dir"])
            .arg(dir)
            // Settings in the user's environment would change the experiment without a record.
            .env_clear()
            .env("CORONET_LISTEN_PEERS", address(1))
            .env("CORONET_LISTEN_HTTP", address(2))
            .env("CORONET_MEMORY_BLOCK_CACHE", experiment.cache_bytes.to_string())
            .env("CORONET_MEMORY_MEMTABLE", memtable_bytes.to_string())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(File::create(&log).map_err(LabError::file(&log))?)
            .spawn()
            .map_err(LabError::file(&server))?;
        let mut node = Node { child, dir: dir.to_owned(), addr: String::new() };
        node.addr = node.read_address().ok_or_else(|| {
            LabError::NodeFailed(fs::read_to_string(&log).unwrap_or_default().trim().to_owned())
        })?;
        Ok(node)
    }

    /// Parses the example commands that a node prints when it is ready; `None` if the node exits.
    fn read_address(&mut self) -> Option<String> {
        let mut lines = BufReader::new(self.child.stdout.take()?).lines().map_while(Result::ok);
        lines.find_map(|line| Some(line.split_once("--addr ")?.1.split(' ').next()?.to_owned()))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_dir_all(&self.dir);
    }
}
