//! `coronet cluster detach` and `standalone`: change which cluster a data directory belongs to.
//!
//! The replacement of the file `cluster` comes last and is atomic. Until then the directory is that
//! of a member which may have lost its topology log, and the command can run again.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use coronet_ring::gossip::snapshot::Snapshot;
use coronet_server::config::ClusterSettings;
use coronet_server::data_dir::{FORMER_CLUSTER_PREFIX, Identity};
use coronet_server::inspect::{Content, FileKind, replace_cluster_view};

use super::confirm::require_consent;
use super::print;
use super::replace_file::{PUBLIC_MODE, replace_file};
use crate::common::exit::{CliError, Exit};

#[derive(Debug, Subcommand)]
pub enum IdentityCommand {
    /// Make copies of the data directories or checkpoints of a cluster a cluster of their own,
    /// which never links to the original. Works offline; use the same name for every copy.
    Detach(DetachArgs),
    /// Make the data directory of a stopped member that of a standalone node, for good.
    Standalone(StandaloneArgs),
}

#[derive(Debug, Args)]
pub struct DetachArgs {
    /// The copies on this machine.
    #[arg(required = true, value_name = "DIR")]
    dirs: Vec<PathBuf>,
    /// The cluster.name of the new cluster.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Accept the losses without a question.
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Args)]
pub struct StandaloneArgs {
    /// The data directory.
    dir: PathBuf,
    /// Accept the losses without a question.
    #[arg(long)]
    yes: bool,
}

pub fn run(command: &IdentityCommand) -> Result<Exit, CliError> {
    let next_steps = match command {
        IdentityCommand::Detach(args) => detach_copies(args)?,
        IdentityCommand::Standalone(args) => make_standalone(args)?,
    };
    print(next_steps.as_bytes())?;
    Ok(Exit::Ok)
}

fn detach_copies(args: &DetachArgs) -> Result<String, CliError> {
    let name = &args.name;
    let settings = ClusterSettings { name: name.clone(), ..ClusterSettings::default() };
    let mut changes = Vec::new();
    for path in &args.dirs {
        let dir = LockedDir::open(path)?;
        changes.extend(dir.plan_detachment(settings.derive_cluster_id())?.map(|view| (dir, view)));
    }
    if !changes.is_empty() {
        let paths: Vec<_> = changes.iter().map(|(dir, _)| dir.path.to_string_lossy()).collect();
        let loss = format!(
            "this moves {} into the new cluster {name}, without other regions and without a way \
             back; the original cluster loses the writes that exist only there, and the new one \
             lacks those that no detached directory has",
            paths.join(", ")
        );
        require_consent(&loss, "detach?", args.yes)?;
    }
    for (dir, view) in changes {
        dir.replace_view(view)?;
    }
    Ok(format!(
        "detached as cluster {name}\n\
         Detach the copies of all other members under the same name. Start each with cluster.name = \
         {name:?} and all new peer addresses in cluster.initial_nodes, without --join. If \
         some members have no copy, then run `coronet cluster refound`.\n"
    ))
}

fn make_standalone(args: &StandaloneArgs) -> Result<String, CliError> {
    let dir = LockedDir::open(&args.dir)?;
    let path = args.dir.display();
    if !dir.view.cluster.is_standalone() {
        let loss = format!(
            "this takes {path} out of its cluster of {} for good; the node will report \"no value\" \
             for keys that only other members have, and old values where it has missed writes; the \
             cluster loses the writes that only this node has",
            dir.view.delta.members.len()
        );
        require_consent(&loss, "make the node standalone?", args.yes)?;
        let marker = format!("{FORMER_CLUSTER_PREFIX}{:032x}", dir.view.cluster.cluster_id);
        replace_file(&args.dir.join(marker), "", PUBLIC_MODE)?;
        dir.replace_view(dir.view.clone().into_standalone())?;
    }
    Ok(format!(
        "{path} is standalone\n\
         If its cluster still lists the node, first run `coronet cluster commit --remove ADDRESS` \
         there. Then start it without --join and cluster.initial_nodes.\n"
    ))
}

/// A data directory that no node uses.
struct LockedDir<'a> {
    path: &'a Path,
    view_file: Vec<u8>,
    view: Snapshot,
    _lock: Option<File>,
}

impl<'a> LockedDir<'a> {
    fn open(path: &'a Path) -> Result<Self, CliError> {
        let lock = lock_dir(path)?;
        let identity_path = path.join(FileKind::Identity.name());
        Identity::decode(&identity_path, &read_file(&identity_path)?)
            .map_err(|error| CliError::new(Exit::Data, error.to_string()))?;
        let view_path = path.join(FileKind::ClusterView.name());
        if !view_path.exists() {
            let text = "is missing: copy it from a checkpoint or from another member";
            return Err(CliError::new(Exit::Data, format!("{} {text}", view_path.display())));
        }
        let view_file = read_file(&view_path)?;
        let content = FileKind::ClusterView.read(&view_file).map_err(|error| {
            CliError::new(Exit::Data, format!("{}: {error}", view_path.display()))
        })?;
        let Content::ClusterView(view, _) = content else { unreachable!("read as a view") };
        Ok(LockedDir { path, view_file, view: *view, _lock: lock })
    }

    /// `None` if an earlier run has detached the directory.
    fn plan_detachment(&self, cluster_id: u128) -> Result<Option<Snapshot>, CliError> {
        let cause = if self.view.cluster.is_standalone() {
            "a standalone node links to no other: start the copy as it is"
        } else if self.view.cluster.cluster_id == cluster_id {
            if self.view.is_detached() {
                let path = self.path.display();
                print(format!("{path} was detached under this name before\n").as_bytes())?;
                return Ok(None);
            }
            "the original cluster has that name: choose another one"
        } else if let Some(detached) = self.view.clone().into_detached(cluster_id) {
            return Ok(Some(detached));
        } else {
            "its cluster was not bootstrapped yet: take a later copy"
        };
        Err(CliError::usage(format!("{}: {cause}", self.path.display())))
    }

    fn replace_view(&self, view: Snapshot) -> Result<(), CliError> {
        self.remove_member_files().map_err(|error| {
            CliError::local(format!("cannot change {}", self.path.display()), &error)
        })?;
        let file = replace_cluster_view(&self.view_file, view);
        replace_file(&self.path.join(FileKind::ClusterView.name()), &file, PUBLIC_MODE)
    }

    /// With the record of a clean shutdown, a copy would issue the same dots as its original.
    fn remove_member_files(&self) -> io::Result<()> {
        for kind in [FileKind::CleanShutdown, FileKind::TopologyLog] {
            match fs::remove_file(self.path.join(kind.name())) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        File::open(self.path)?.sync_all()
    }
}

fn read_file(path: &Path) -> Result<Vec<u8>, CliError> {
    fs::read(path)
        .map_err(|error| CliError::local(format!("cannot read {}", path.display()), &error))
}

/// `None` for a checkpoint, which has no lock file until a node starts on it.
fn lock_dir(dir: &Path) -> Result<Option<File>, CliError> {
    let failed = |error| CliError::local(format!("cannot lock {}", dir.display()), &error);
    let file = match File::open(dir.join("LOCK")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(failed)?,
    };
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::Error(error)) => Err(failed(error)),
        Err(TryLockError::WouldBlock) => {
            let text = format!("{}: in use by a node; stop it, or name a copy", dir.display());
            Err(CliError::new(Exit::Failed, text))
        }
    }
}
