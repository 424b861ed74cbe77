//! Drains the trace buffers of all data cores of a node into a file.

use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anstream::eprintln;
use coronet_net::client::Client;
use coronet_net::codec::{TraceAction, TraceBatch, TraceRequest};
use coronet_ring::CoreId;
use futures_util::future::try_join_all;
use tempfile::NamedTempFile;

use super::{RecordArgs, file};
use crate::common::interrupt;
use crate::lab::LabError;

/// The buffer of a core lasts for 25 ms at a million requests per second.
const READ_INTERVAL: Duration = Duration::from_millis(10);
/// A read that returns at least 1,000 records is repeated without a pause.
const MIN_BUSY_RECORDS: usize = 1_000;

pub async fn record_trace(client: &Client, args: &RecordArgs) -> Result<(), LabError> {
    let file_error = LabError::file(&args.file);
    // A temporary file reveals a wrong directory early, and protects an older trace from a failure.
    let dir = args.file.parent().unwrap_or(Path::new("."));
    let mut temporary = NamedTempFile::new_in(dir).map_err(&file_error)?;
    let session = RandomState::new().hash_one(std::process::id());
    let request = |action| TraceRequest { action, session };
    let max_records = args.requests as usize;
    let mut all = TraceBatch::default();

    send_to_cores(client, request(TraceAction::Start), &mut all).await?;
    interrupt::defer_signals();
    eprintln!("recording for {} s, {max_records} requests or until ctrl-c", args.seconds);
    let started = Instant::now();
    let (mut requests, mut counted) = (0, 0);
    while requests < max_records
        && counted < 2 * file::MAX_RECORDS as usize
        && started.elapsed().as_secs_f64() < args.seconds
        && !interrupt::is_requested()
    {
        if send_to_cores(client, request(TraceAction::Read), &mut all).await? < MIN_BUSY_RECORDS {
            tokio::time::sleep(READ_INTERVAL).await;
        }
        requests += all.records[counted..].iter().filter(|record| !record.is_stored).count();
        counted = all.records.len();
    }
    send_to_cores(client, request(TraceAction::Stop), &mut all).await?;
    if all.records.iter().all(|record| record.is_stored) {
        return Err(LabError::NoRequests);
    }

    temporary.write_all(&file::encode(all, max_records)).map_err(&file_error)?;
    temporary.persist(&args.file).map_err(|failure| file_error(failure.error))?;
    Ok(())
}

/// Returns the number of records that were added to `all`.
async fn send_to_cores(
    client: &Client,
    request: TraceRequest,
    all: &mut TraceBatch,
) -> Result<usize, LabError> {
    let before = all.records.len();
    let replies = (0..client.layout().cores()).map(|core| client.trace(CoreId(core), request));
    for batch in try_join_all(replies).await? {
        all.dropped = all.dropped.saturating_add(batch.dropped);
        all.records.extend(batch.records);
    }
    Ok(all.records.len() - before)
}
