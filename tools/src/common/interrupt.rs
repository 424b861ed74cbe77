//! Ctrl-C for commands that report what they have done so far.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;

static REQUESTED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// From now on the first SIGINT or SIGTERM only sets [`is_requested`]; a second one ends the
/// process. Call it once.
pub fn defer_signals() {
    for signal in [SIGINT, SIGTERM] {
        // Fails only for signals that cannot be caught.
        let _ = flag::register_conditional_default(signal, Arc::clone(&REQUESTED));
        let _ = flag::register(signal, Arc::clone(&REQUESTED));
    }
}

/// Lets the loss of the terminal set [`is_requested`], too, except under `nohup`.
pub(crate) fn defer_hangup() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    if ignored & (1 << (SIGHUP - 1)) == 0 {
        let _ = flag::register(SIGHUP, Arc::clone(&REQUESTED));
    }
}

pub fn is_requested() -> bool {
    REQUESTED.load(Ordering::Relaxed)
}
