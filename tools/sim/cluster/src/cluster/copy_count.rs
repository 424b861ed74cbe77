//! Checks, before any read repairs replicas, that as many replicas hold an acknowledged write as
//! the response counted. By then fallback replicas have delivered their hints.

use std::collections::BTreeSet;

use super::history::{History, KeyStyle, Outcome, WriteId};

/// The acknowledged writes that too few replicas hold; `copies` has the values of each replica.
pub(super) fn find_missing_copies(
    history: &mut History,
    key: &[u8],
    copies: &[Vec<Vec<u8>>],
) -> Vec<String> {
    if history.style(key) != KeyStyle::Siblings || history.rules(key).can_lose_values() {
        return Vec::new();
    }
    let copies: Vec<_> = copies.iter().map(|values| history.identify_writes(key, values)).collect();
    let mut found = Vec::new();
    for (id, write) in history.writes_of(key) {
        let Outcome::Acknowledged(ack) = write.outcome else { continue };
        let stored = copies.iter().filter(|copy| has_write(history, *id, copy)).count();
        // Each disk replaced since then may have lost one copy.
        let gone = history.disk_losses.iter().filter(|at| **at >= write.start_time).count();
        let owed = if history.is_resizing { 1 } else { usize::from(ack.acks) };
        if ack.is_durable && stored + gone < owed {
            found.push(format!(
                "copies: write {id} was acknowledged by {} nodes, but {stored} replicas have it",
                ack.acks
            ));
        }
    }
    found
}

/// Whether a copy contains a write, or may lack it because a later write covers it. A copy that
/// still shows a value that the write covers lacks the write.
fn has_write(history: &History, id: WriteId, copy: &BTreeSet<WriteId>) -> bool {
    let Some(write) = history.write(id) else { return true };
    let present = write.is_delete || copy.contains(&id) || history.is_possibly_superseded(id);
    let outdated =
        write.seen.iter().any(|old| copy.contains(old) && history.must_supersede(write, *old));
    present && !outdated
}
