//! This core's part of an operator's command.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_net::ErrorCode;

use crate::data_dir::checkpoint;
use crate::data_dir::migrate::CONVERTED;
use crate::node::message::{AdminResult, AdminTask, CoreDone};
use crate::node::shard::context::Context;
use crate::node::shard::error::RequestError;
use crate::node::shard::store::Store;
use crate::node::state_file::{CLUSTER_VIEW, HORIZON, decode_horizon, encode_horizon};
use crate::node::{ControlMessage, NodeEnv};

/// The other nodes may be 1 cycle behind this one, and take a lag of 2 cycles for a restore.
const BACKDATED_CYCLES: u64 = 3;

type AdminError = (ErrorCode, String);

pub(in crate::node::shard) struct AdminTasks<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
}

impl<E: NodeEnv> AdminTasks<E> {
    pub fn new(context: &Rc<Context<E>>, store: &Rc<Store<E>>) -> Self {
        AdminTasks { context: Rc::clone(context), store: Rc::clone(store) }
    }

    pub fn start_admin_task(self: &Rc<Self>, job: u64, task: AdminTask) {
        let tasks = Rc::clone(self);
        self.context.env().spawn(TaskClass::Foreground, async move {
            let result = tasks.run_admin_task(&task).await;
            let core = tasks.context.me();
            tasks.context.send_to_control(ControlMessage::AdminDone(CoreDone {
                job,
                core,
                result,
            }));
        });
    }

    async fn run_admin_task(&self, task: &AdminTask) -> AdminResult {
        match task {
            AdminTask::ApplySettings(settings) => {
                self.context.apply_settings(*settings);
                Ok(Vec::new())
            }
            AdminTask::SetScrubRate(rate) => {
                // Rounded up, because a core with rate 0 would not scrub at all.
                let core_rate = rate.div_ceil(u64::from(self.context.config().cores.max(1)));
                self.store.engine().set_scrub_rate(core_rate);
                Ok(vec![("scrub_bytes_per_second".into(), core_rate)])
            }
            AdminTask::StartScrub => match self.store.engine().scrub_now() {
                0 => {
                    let text = "the scrub is off: set a rate first (coronet scrub --rate)";
                    Err((ErrorCode::InvalidArgument, text.to_owned()))
                }
                passes => Ok(vec![("scrub_passes_started".into(), passes)]),
            },
            AdminTask::AcceptLoss => {
                let ranges = self.store.engine().stats().quarantined_ranges;
                self.store
                    .quarantine()
                    .drop_damaged_keys(|_, _| true)
                    .await
                    .map_err(to_admin_error)?;
                Ok(vec![("accepted_ranges".into(), ranges)])
            }
            AdminTask::Checkpoint { name } => self.create_checkpoint(name).await,
            AdminTask::ListCheckpoints | AdminTask::RemoveCheckpoint { .. }
                if self.context.me().0 > 0 =>
            {
                Ok(Vec::new())
            }
            AdminTask::ListCheckpoints => self.list_checkpoints().await,
            AdminTask::RemoveCheckpoint { name } => {
                let (_, target) = self.resolve_checkpoint_dirs(name)?;
                if checkpoint::remove(self.context.env(), &target)
                    .await
                    .map_err(to_internal_error)?
                {
                    return Ok(Vec::new());
                }
                let text = format!("this node has no checkpoint {name}: see coronet checkpoint ls");
                Err((ErrorCode::InvalidArgument, text))
            }
            AdminTask::SealCheckpoint { name } => {
                let (data_dir, target) = self.resolve_checkpoint_dirs(name)?;
                for file in [CLUSTER_VIEW, CONVERTED] {
                    file.copy(self.context.env(), &data_dir, &target)
                        .await
                        .map_err(to_internal_error)?;
                }
                checkpoint::seal(self.context.env(), &data_dir, &target)
                    .await
                    .map_err(to_internal_error)?;
                Ok(Vec::new())
            }
        }
    }

    async fn create_checkpoint(&self, name: &str) -> AdminResult {
        let (data_dir, target) = self.resolve_checkpoint_dirs(name)?;
        // The engine has the same relative path in the checkpoint as in the data directory.
        let target = match self.store.engine_dir().strip_prefix(&data_dir) {
            Ok(relative) => target.join(relative),
            Err(_) => target,
        };
        checkpoint::make_parents(self.context.env(), &target).await.map_err(to_internal_error)?;
        // Core 0 copies the horizon first, because a horizon that is newer than the data would hide
        // its ghosts.
        if self.context.me().0 == 0 {
            let (_, root) = self.resolve_checkpoint_dirs(name)?;
            if HORIZON.read(self.context.env(), &root).await.map_err(to_internal_error)?.is_none()
                && !checkpoint::is_sealed(self.context.env(), &root)
                    .await
                    .map_err(to_internal_error)?
            {
                backdate_horizon(self.context.env(), &data_dir, &root)
                    .await
                    .map_err(to_internal_error)?;
            }
        }
        match self.store.engine().checkpoint(&target).await {
            Ok(checkpoint) => Ok(vec![
                ("tables".into(), checkpoint.tables),
                ("linked_bytes".into(), checkpoint.linked_bytes),
                ("copied_bytes".into(), checkpoint.copied_bytes),
            ]),
            Err(coronet_lsm::Error::Io { kind: io::ErrorKind::AlreadyExists, .. }) => {
                Err(self.describe_existing_checkpoint(name).await)
            }
            Err(error) => Err(to_admin_error(error)),
        }
    }

    async fn list_checkpoints(&self) -> AdminResult {
        let (_, parent) = self.resolve_checkpoint_dirs("")?;
        let mut counters = Vec::new();
        for found in
            checkpoint::list(self.context.env(), &parent).await.map_err(to_internal_error)?
        {
            counters.push((format!("bytes.{}", found.name), found.bytes));
            counters.push((format!("complete.{}", found.name), found.is_sealed.into()));
        }
        Ok(counters)
    }

    /// A client that repeats a request after a lost reply has to learn whether the first one
    /// succeeded.
    async fn describe_existing_checkpoint(&self, name: &str) -> AdminError {
        let is_whole = match self.resolve_checkpoint_dirs(name) {
            Ok((_, target)) => {
                checkpoint::is_sealed(self.context.env(), &target).await.unwrap_or(false)
            }
            Err(_) => false,
        };
        let state = match is_whole {
            true => "it is complete; if an earlier request got no reply, that request created it",
            false => {
                "it is incomplete; either another request is creating it, or it can be removed \
                 with coronet checkpoint rm"
            }
        };
        let text = format!("checkpoint {name} already exists: {state}");
        (ErrorCode::InvalidArgument, text)
    }

    /// The data directory and the checkpoint's directory. The engine is in `DIR/gen-N/core-N`.
    fn resolve_checkpoint_dirs(&self, name: &str) -> Result<(PathBuf, PathBuf), AdminError> {
        let data_dir =
            self.store.engine_dir().parent().and_then(Path::parent).ok_or_else(|| {
                let dir = self.store.engine_dir().display();
                (
                    ErrorCode::Internal,
                    format!("{dir} is not in the data directory of a node: report this as a bug"),
                )
            })?;
        Ok((data_dir.to_owned(), checkpoint::dir(data_dir, name)))
    }
}

fn to_admin_error(error: coronet_lsm::Error) -> AdminError {
    let error = RequestError::from(error);
    (error.code, error.text.into_owned())
}

fn to_internal_error(error: impl Display) -> AdminError {
    (ErrorCode::Internal, error.to_string())
}

/// Copies the horizon with an earlier cycle, so that a member of a cluster that starts on the copy
/// is rebuilt however recent it is.
async fn backdate_horizon(env: &impl NodeEnv, from: &Path, to: &Path) -> io::Result<()> {
    let Some(content) = HORIZON.read(env, from).await? else { return Ok(()) };
    let mut horizon =
        decode_horizon(&content).map_err(|error| HORIZON.locate_error(from, error))?;
    horizon.cycle.0 = horizon.cycle.0.saturating_sub(BACKDATED_CYCLES);
    HORIZON.write(env, to, &encode_horizon(horizon)).await
}
