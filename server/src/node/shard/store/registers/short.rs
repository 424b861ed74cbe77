//! The proposals that the tree has only as their difference from the copy of their key, their *base*.
//!
//! Invariant: such a register is stored whole before its base changes, and before the engine may purge
//! that base. Until then it is whole in memory, and no reader sees its short form.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::rpc::register::Register;

use super::RegisterId;

/// Precedes a stored register whose proposal is a difference. No register begins with it.
pub(super) const SHORT_MARK: u8 = 0x80;
/// Below the engine's purge delay. A commit usually ends the proposal far sooner.
pub(super) const MAX_SHORT_AGE: Duration = Duration::from_secs(1);
/// Further proposals are stored whole.
const MAX_BYTES: usize = 32 << 20;

#[derive(Default)]
pub(super) struct ShortProposals {
    /// The whole registers, each with the time of its write.
    by_id: RefCell<BTreeMap<RegisterId, (Rc<Register>, Nanos)>>,
    bytes: Cell<usize>,
    pauses: Rc<()>,
}

impl ShortProposals {
    #[inline(always)]
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.get() == 0
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes.get() < MAX_BYTES && Rc::strong_count(&self.pauses) == 1
    }

    /// There is no room while the result lives, so that a scan of the tree finds only whole registers.
    pub(super) fn pause(&self) -> Rc<()> {
        Rc::clone(&self.pauses)
    }

    #[inline]
    pub(super) fn find(&self, id: RegisterId) -> Option<Rc<Register>> {
        self.by_id.borrow().get(&id).map(|(register, _)| Rc::clone(register))
    }

    /// `is_selected` also gets the time of the write.
    pub(super) fn list(&self, is_selected: impl Fn(RegisterId, Nanos) -> bool) -> Vec<RegisterId> {
        let all = self.by_id.borrow();
        all.iter().filter(|(id, (_, since))| is_selected(**id, *since)).map(|(id, _)| *id).collect()
    }

    pub(super) fn insert(&self, id: RegisterId, whole: Register, now: Nanos) {
        self.remove(id);
        self.bytes.update(|total| total + whole.estimate_bytes());
        self.by_id.borrow_mut().insert(id, (Rc::new(whole), now));
    }

    #[inline]
    pub(super) fn remove(&self, id: RegisterId) {
        if let Some((whole, _)) = self.by_id.borrow_mut().remove(&id) {
            self.bytes.update(|total| total - whole.estimate_bytes());
        }
    }
}
