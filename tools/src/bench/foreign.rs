//! Looks for the values of an application that a run would replace.

use std::time::Duration;

use coronet_net::client::{ClientError, Sibling};

use super::args::{DEFAULT_PREFIX, RunArgs};
use super::keys::{KeyFormat, has_stamp};
use super::worker::{Job, Protocol};
use crate::common::login::Login;
use crate::common::numbered_keys::NumberedKeys;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether the run writes keys that it cannot look at first, outside the prefix that is its own.
pub fn writes_unseen_keys(job: &Job, args: &RunArgs) -> bool {
    !matches!(job.protocol, Protocol::Coronet(_) | Protocol::Raw { .. })
        && job.setup.prefix != DEFAULT_PREFIX
        && has_writes(job, args)
}

fn has_writes(job: &Job, args: &RunArgs) -> bool {
    let mix = &job.setup.workload.mix;
    mix.read + mix.scan < 100 || args.load || args.load_only || args.steady
}

/// Asks only servers of the binary protocol.
pub async fn find_foreign_key(job: &Job, args: &RunArgs) -> Result<Option<Vec<u8>>, ClientError> {
    let (prefix, workload) = (&job.setup.prefix, &job.setup.workload);
    let Protocol::Coronet(settings) = &job.protocol else { return Ok(None) };
    if !has_writes(job, args) {
        return Ok(None);
    }
    let builder = Login::current().client_builder().connect_timeout(CONNECT_TIMEOUT);
    // The generators report this failure, unless they run on hosts that reach the nodes.
    let Ok(client) = builder.connect(job.addr.as_str()).await else { return Ok(None) };
    let digits = Some(KeyFormat::new(prefix, workload.key_size as usize).count_digits());
    // Counters and maps have no stamp.
    let is_own = |number, stored: &Sibling| match stored.typed {
        Some(_) => prefix == DEFAULT_PREFIX,
        None => has_stamp(number, &stored.value),
    };
    let client = client.keyspace(&settings.keyspace);
    NumberedKeys { prefix, digits }.find_foreign_key(&client, is_own).await
}
