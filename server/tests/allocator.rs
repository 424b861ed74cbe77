//! The daemon's allocator options. A test program of its own, because they apply to the whole
//! process.
#![allow(clippy::unwrap_used)]

use clap::Parser;
use coronet_server::daemon::{self, Cli};
use libmimalloc_sys::mi_option_get;

/// `mi_option_purge_delay`: negative if unused memory is retained.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;

#[allow(unsafe_code)]
fn read_purge_delay() -> std::ffi::c_long {
    // SAFETY: the option exists, and no other test of this program changes options.
    unsafe { mi_option_get(PURGE_DELAY) }
}

#[test]
fn daemon_disables_purging() {
    assert!(read_purge_delay() >= 0, "purging is disabled already; is MIMALLOC_PURGE_DELAY set?");
    let ended = daemon::main(Cli::parse_from(["coronetd", "check-config", "/does/not/exist"]));
    assert_eq!(format!("{ended:?}"), format!("{:?}", std::process::ExitCode::from(64)));
    assert_eq!(read_purge_delay(), -1);
}
