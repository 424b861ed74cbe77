//! The `incr` of django-redis. After an error of its script, that library increments by GET and SET,
//! which loses increments. So its two scripts run as a conditional INCRBY, which works where scripts
//! are refused, and their errors get a word at which the library raises an exception.

use coronet_ring::consensus::{Action, Condition, ConditionalWrite};
use coronet_ring::data_types::Mutation;

use crate::front_end::resp::atomic::{AtomicWrite, BatchTask, WriteReply};

/// Other scripts retain their errors, because some clients would send them again after this word.
const ERROR_PREFIX: &str = "LOADING";
/// Spares most other scripts a second hash.
const MAX_SOURCE_BYTES: usize = 512;

/// `None` for any other script. `now`: milliseconds since the Unix epoch.
pub(super) fn translate_increment(
    source: &[u8],
    arguments: &[&[u8]],
    now: u64,
) -> Option<BatchTask> {
    let [amount] = arguments else { return None };
    let amount = std::str::from_utf8(amount).ok()?.parse().ok()?;
    let condition = find_condition(source)?;
    let mutation = Mutation::increment(amount).encode();
    let write = ConditionalWrite::new(condition, Action::Mutate(&mutation));
    let mut batch =
        BatchTask::from_write(AtomicWrite::new(write, None, WriteReply::NumberOrNull), now);
    batch.error_prefix = Some(ERROR_PREFIX);
    Some(batch)
}

/// The versions of the library differ in their indentation, so the hash is that of the trimmed lines.
fn find_condition(source: &[u8]) -> Option<Condition<'static>> {
    if source.len() > MAX_SOURCE_BYTES || !source.starts_with(b"\n") {
        return None;
    }
    let lines = source.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let sha = sha1_smol::Sha1::from(Vec::from_iter(lines).join(&b'\n')).digest();
    match sha.to_string().as_str() {
        "4d5728fca47840f6bc3ceb037b90ecedbbd12c9e" => Some(Condition::Present),
        "1567a35c89b2e6403233513ce868d9c80938dbd2" => Some(Condition::Always),
        _ => None,
    }
}
