//! The context of a read of a typed value, or of a key with more actors than a context has room for.

use super::ObjectRef;
use crate::causality::context::{MAX_DOTS, TYPED_MARK};
use crate::causality::garbage::collect_active_actors;

impl ObjectRef<'_> {
    /// Like [`encode_context`](Self::encode_context), and tells a replica without the object that
    /// it is typed.
    pub fn encode_typed_context(&self, key_hash: u64, secret: u64, into: &mut Vec<u8>) {
        self.encode_trimmed_context(true, key_hash, secret, into);
    }

    #[cold]
    pub(super) fn encode_trimmed_context(
        &self,
        is_typed: bool,
        key_hash: u64,
        secret: u64,
        into: &mut Vec<u8>,
    ) {
        let mut context = self.context();
        if context.is_wide() {
            let active = collect_active_actors(self);
            let has_sibling = |actor| self.siblings().any(|sibling| sibling.dot.actor == actor);
            context.trim_vector(|actor| (has_sibling(actor), active.contains(&actor)));
        }
        if context.dots().len() >= MAX_DOTS {
            context.retain_dots(|dot| self.siblings().any(|sibling| sibling.dot == dot));
        }
        if is_typed {
            context.observe(TYPED_MARK);
        }
        // Cannot fail: vector and dots are within their limits.
        let _ = context.limit_dots(TYPED_MARK).encode(key_hash, secret, into);
    }
}
