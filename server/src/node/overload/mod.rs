//! What keeps a node within its memory and its deadlines while it gets more work than it can do.

pub(super) mod expected_size;
pub(super) mod load_shedding;
pub(super) mod round_window;
pub(super) mod transit;
