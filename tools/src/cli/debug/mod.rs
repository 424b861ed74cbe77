//! `coronet debug`: `find_key`, and `bundle`, one archive with what a maintainer needs for a bug report.
//!
//! `nodes` fetches the reports of every member of the cluster, `host` reads facts and the log of
//! the machine on which the command runs. A bundle is needed when something is broken, so a part
//! that fails is recorded in `errors.txt` and the others are still collected.
//!
//! Invariant: a bundle has no values, secrets or keys; a key may be a session token. This module
//! never reads the data directory, the settings file or the environment, and nodes hide their
//! secrets themselves. Addresses and the names of keyspaces and users remain.

mod find_key;
mod host;
mod nodes;

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anstream::eprint;
use clap::{Args, Subcommand};

use super::client::connect;
use super::print;
use crate::common::exit::{CliError, Exit};

const OWNER_ONLY_MODE: u32 = 0o600;

#[derive(Debug, Subcommand)]
pub enum DebugCommand {
    /// Write the settings, status and counters of all nodes, and this machine's details and log,
    /// to a tar archive. It has no keys, values or secrets.
    Bundle(BundleArgs),
    /// Print the keyspace and the key that a log or a report names by its hash. Searches all
    /// keyspaces that you may list.
    FindKey(find_key::FindKeyArgs),
}

#[derive(Debug, Args)]
pub struct BundleArgs {
    /// Create this archive; it must not exist.
    #[arg(long, value_name = "FILE", default_value = "coronet-bundle.tar")]
    out: PathBuf,
    /// Take the log from this file instead of the journal of the unit `coronet`.
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
}

#[derive(Default)]
struct Bundle {
    /// Path and text.
    files: Vec<(String, String)>,
    /// One line per missing part.
    errors: String,
}

impl Bundle {
    fn add_file(&mut self, path: &str, text: Result<String, impl Display>) {
        match text {
            Ok(text) => self.files.push((path.to_owned(), text)),
            Err(error) => self.add_error(path, error),
        }
    }

    fn add_error(&mut self, part: &str, error: impl Display) {
        let line = format!("left out {part}: {error}\n");
        eprint!("{line}");
        self.errors.push_str(&line);
    }

    fn write_archive(mut self, file: File) -> io::Result<()> {
        self.files.push(("errors.txt".to_owned(), self.errors));
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut archive = tar::Builder::new(file);
        for (path, text) in &self.files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(OWNER_ONLY_MODE);
            header.set_mtime(now.as_secs());
            let path = Path::new("coronet-bundle").join(path);
            archive.append_data(&mut header, path, text.as_bytes())?;
        }
        archive.finish()
    }
}

pub async fn run(addr: &str, command: &DebugCommand) -> Result<Exit, CliError> {
    match command {
        DebugCommand::Bundle(args) => write_bundle(addr, args).await,
        DebugCommand::FindKey(args) => find_key::find_key(&connect(addr).await?, args).await,
    }
}

async fn write_bundle(addr: &str, args: &BundleArgs) -> Result<Exit, CliError> {
    let mut bundle = Bundle::default();
    nodes::collect_cluster(&mut bundle, addr).await;
    host::collect_host(&mut bundle, args.log.as_deref());
    let out = args.out.display();
    let file = File::options().write(true).create_new(true).mode(OWNER_ONLY_MODE).open(&args.out);
    file.and_then(|file| bundle.write_archive(file)).map_err(|error| {
        CliError::new(
            Exit::Data,
            format!("cannot write {out}: {error}; name a new file with --out"),
        )
    })?;
    print(format!("wrote {out}; read it before you share it: tar -xOf {out}\n").as_bytes())?;
    Ok(Exit::Ok)
}
