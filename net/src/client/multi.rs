//! Reads many keys at once.
//!
//! On a standalone node the keys are grouped into one MULTI_GET per core. In a cluster each key has
//! its own GET, which is routed to a replica of that key and retried independently. So has a
//! key that a MULTI_GET has refused as busy.

use std::collections::BTreeMap;
use std::sync::Arc;

use coronet_model::CoreId;
use tokio::task::JoinSet;

use super::call::{ClientInner, Target, to_key_error};
use super::link::Replies;
use super::options::RequestOptions;
use super::types::{GetResponse, ReplyInfo};
use super::{Client, ClientError};
use crate::ErrorCode;
use crate::codec::{KeyListBuf, MultiGetResults, Request};
use crate::limits::MAX_MULTI_GET_KEYS;

/// Most bytes of keys in one MULTI_GET: enough to amortize its cost.
const MAX_BATCH_KEY_BYTES: usize = 64 << 10;

/// Most GETs in flight for one call in a cluster.
const MAX_CONCURRENT_GETS: usize = 256;

/// The keys of one MULTI_GET.
struct KeyBatch {
    core: CoreId,
    keys: KeyListBuf,
    /// Position of each key in the caller's list.
    positions: Vec<usize>,
}

pub(super) async fn multi_get<K: AsRef<[u8]>>(
    inner: &Arc<ClientInner>,
    keys: &[K],
    options: &RequestOptions,
) -> Vec<Result<GetResponse, ClientError>> {
    // Each key starts with an error, which its reply overwrites.
    let mut results: Vec<Result<GetResponse, ClientError>> = keys
        .iter()
        .map(|_| {
            Err(ClientError::Protocol("MULTI_GET reply lacks a key: report this bug".to_owned()))
        })
        .collect();
    if inner.cluster().view().is_clustered() {
        get_each_key(inner, keys, 0..keys.len(), options, &mut results).await;
        return results;
    }
    let mut tasks = JoinSet::new();
    for batch in split_keys_by_core(inner, keys, &mut results) {
        let inner = Arc::clone(inner);
        let options = options.clone();
        tasks.spawn(async move {
            let request = Request::MultiGet(batch.keys.as_list());
            let replies = inner.call(Target::Core(batch.core), &request, &options).await;
            (batch.positions, replies)
        });
    }
    let mut busy = Vec::new();
    while let Some(joined) = tasks.join_next().await {
        // The keys of a task that panicked or was canceled retain their initial error.
        let Ok((positions, replies)) = joined else { continue };
        let filled =
            replies.and_then(|replies| fill_results(inner, &replies, &positions, &mut results));
        let is_busy = |at: &&usize| {
            results[**at].as_ref().is_err_and(|it| it.code() == Some(ErrorCode::Busy))
        };
        match filled {
            Ok(()) => busy.extend(positions.iter().filter(is_busy)),
            Err(error) => positions.iter().for_each(|at| results[*at] = Err(error.clone())),
        }
    }
    get_each_key(inner, keys, busy, options, &mut results).await;
    results
}

/// Sends a GET for the key at each position, up to [`MAX_CONCURRENT_GETS`] at a time.
async fn get_each_key<K: AsRef<[u8]>>(
    inner: &Arc<ClientInner>,
    keys: &[K],
    positions: impl IntoIterator<Item = usize>,
    options: &RequestOptions,
    results: &mut [Result<GetResponse, ClientError>],
) {
    let mut tasks = JoinSet::new();
    for position in positions {
        if tasks.len() >= MAX_CONCURRENT_GETS
            && let Some(Ok((position, result))) = tasks.join_next().await
        {
            results[position] = result;
        }
        let client = Client { inner: Arc::clone(inner) };
        let options = options.clone();
        let key = keys[position].as_ref().to_vec();
        tasks.spawn(async move { (position, client.get_with(&key, &options).await) });
    }
    while let Some(joined) = tasks.join_next().await {
        if let Ok((position, result)) = joined {
            results[position] = result;
        }
    }
}

/// Groups the keys into requests for one core each. Stores an error for keys of invalid size.
fn split_keys_by_core<K: AsRef<[u8]>>(
    inner: &ClientInner,
    keys: &[K],
    results: &mut [Result<GetResponse, ClientError>],
) -> Vec<KeyBatch> {
    let layout = inner.layout();
    // Half a frame leaves room for the header; a single key always fits a frame.
    let max_bytes = MAX_BATCH_KEY_BYTES.min(layout.limits().max_frame as usize / 2);
    let mut full = Vec::new();
    let mut open: BTreeMap<CoreId, KeyBatch> = BTreeMap::new();
    for (position, key) in keys.iter().map(AsRef::as_ref).enumerate() {
        if let Err(error) = inner.check_key(key) {
            results[position] = Err(error);
            continue;
        }
        let (_, core) = layout.locate(key);
        let batch = open.entry(core).or_insert_with(|| KeyBatch::new(core));
        if batch.keys.len() >= usize::from(MAX_MULTI_GET_KEYS)
            || (!batch.keys.is_empty() && batch.keys.bytes() + key.len() > max_bytes)
        {
            full.push(std::mem::replace(batch, KeyBatch::new(core)));
        }
        if batch.keys.push(key) {
            batch.positions.push(position);
        }
    }
    full.extend(open.into_values());
    full
}

impl KeyBatch {
    fn new(core: CoreId) -> Self {
        Self { core, keys: KeyListBuf::new(), positions: Vec::new() }
    }
}

fn fill_results(
    inner: &ClientInner,
    replies: &Replies,
    positions: &[usize],
    results: &mut [Result<GetResponse, ClientError>],
) -> Result<(), ClientError> {
    for frame in replies.frames() {
        let info = ReplyInfo::new(replies.node, &frame.header);
        for entry in MultiGetResults::decode(&frame.body)? {
            let entry = entry?;
            let position = positions.get(usize::from(entry.index)).ok_or_else(|| {
                ClientError::Protocol(format!(
                    "MULTI_GET reply has index {}, the request had {} keys: report this bug",
                    entry.index,
                    positions.len()
                ))
            })?;
            results[*position] = match entry.result {
                Ok(reply) => Ok(GetResponse::new(&reply, info)),
                Err(code) => Err(inner.add_keyspace_name(to_key_error(code), None)),
            };
        }
    }
    Ok(())
}
