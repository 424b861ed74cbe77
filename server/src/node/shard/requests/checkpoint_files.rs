//! CHECKPOINT: serves the files of this core's engine in a checkpoint, for backups.

use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use coronet_lsm::env::{Env, File, OpenMode, PAGE_BYTES, TaskClass};
use coronet_lsm::inspect::EngineFile;
use coronet_net::codec::{CheckpointAction, CheckpointFile, CheckpointRequest};
use coronet_net::{ErrorCode, FrameWriter, Status};
use xxhash_rust::xxh3::xxh3_128;

use crate::data_dir::checkpoint;
use crate::node::shard::connections::Connections;
use crate::node::shard::context::Context;
use crate::node::shard::error::RequestError;
use crate::node::shard::request::{MAX_CHECKPOINT_READ_BYTES, ReplyState};
use crate::node::shard::store::Store;
use crate::node::{NodeEnv, PendingReply};

/// A page has at most 23 KiB, less than the smallest limit for replies.
const MAX_PAGE_FILES: usize = 256;

/// An owned copy of a CHECKPOINT request, for the task that serves it.
enum FileQuery {
    List { dir: PathBuf, skip: u64 },
    Read { path: PathBuf, offset: u64 },
}

pub(super) struct CheckpointFiles<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    connections: Rc<Connections<E>>,
}

impl<E: NodeEnv> CheckpointFiles<E> {
    pub(super) fn new(
        context: &Rc<Context<E>>,
        store: &Rc<Store<E>>,
        connections: &Rc<Connections<E>>,
    ) -> Self {
        CheckpointFiles {
            context: Rc::clone(context),
            store: Rc::clone(store),
            connections: Rc::clone(connections),
        }
    }

    pub(super) fn start_query(
        self: &Rc<Self>,
        request: &CheckpointRequest<'_>,
        reply: PendingReply,
    ) -> Result<ReplyState, RequestError> {
        let dir = checkpoint::engine_dir(self.store.engine_dir(), request.name, request.core.0);
        let query = match request.action {
            CheckpointAction::List { skip } => FileQuery::List { dir, skip },
            CheckpointAction::Read { offset, .. } if !offset.is_multiple_of(PAGE_BYTES as u64) => {
                let text =
                    format!("offset {offset} is not aligned: use a multiple of {PAGE_BYTES}");
                return Err(RequestError::new(ErrorCode::InvalidArgument, text));
            }
            CheckpointAction::Read { file, offset } => {
                FileQuery::Read { path: dir.join(file), offset }
            }
        };
        self.context.env().spawn(TaskClass::Background, Rc::clone(self).serve_query(query, reply));
        Ok(ReplyState::Pending)
    }

    async fn serve_query(self: Rc<Self>, query: FileQuery, reply: PendingReply) {
        let send_body = |body: &[u8]| {
            self.connections.send_reply(&reply, |out| {
                let mut frame = FrameWriter::reply(out, &reply.build_header(Status::Ok));
                frame.body().extend_from_slice(body);
                frame.finish();
            });
        };
        let len = MAX_CHECKPOINT_READ_BYTES
            .min(self.context.wire_limits().max_reply as usize / 2 / PAGE_BYTES * PAGE_BYTES);
        let serve = async || {
            match &query {
                FileQuery::List { dir, skip } => {
                    send_body(&list_files(self.context.env(), dir, *skip).await?)
                }
                FileQuery::Read { path, offset } => {
                    let file = self.context.env().open(path, OpenMode::Read).await?;
                    send_body(&file.read_at(*offset, len).await?);
                }
            }
            Ok(())
        };
        if let Err(error) = serve().await {
            self.connections.send_error(&reply, &query.describe_failure(&error));
        }
    }
}

impl FileQuery {
    fn describe_failure(&self, error: &io::Error) -> RequestError {
        let (FileQuery::List { dir: path, .. } | FileQuery::Read { path, .. }) = self;
        let path = path.display();
        if error.kind() == io::ErrorKind::NotFound {
            let text = format!("{path} does not exist: create a new checkpoint");
            return RequestError::new(ErrorCode::InvalidArgument, text);
        }
        let text = format!("cannot read {path}: {error}; check the disk");
        RequestError::new(ErrorCode::Internal, text)
    }
}

/// Returns an encoded page.
async fn list_files<E: Env>(env: &E, dir: &Path, skip: u64) -> io::Result<Vec<u8>> {
    let mut page = Vec::new();
    for path in env.list(dir).await?.iter().skip(skip as usize).take(MAX_PAGE_FILES) {
        let file = env.open(path, OpenMode::Read).await?;
        let bytes = file.len().await?;
        let checksum = match EngineFile::of(path) {
            Some(EngineFile::Table(_) | EngineFile::Blob(_)) => hash_ends(&file, bytes).await?,
            _ => 0,
        };
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        CheckpointFile { name, bytes, checksum }.write(&mut page);
    }
    Ok(page)
}

/// The first and the last page identify an immutable file, because one of them has its random id.
async fn hash_ends(file: &impl File, bytes: u64) -> io::Result<u128> {
    let first = file.read_at(0, PAGE_BYTES).await?;
    let last = file
        .read_at(bytes.saturating_sub(1) / PAGE_BYTES as u64 * PAGE_BYTES as u64, PAGE_BYTES)
        .await?;
    Ok(xxh3_128(&[&first[..], &last[..]].concat()))
}
