//! What a test does if the machine lacks something, shared by the tests of all crates.

use std::io::Write as _;

/// Returns `is_met`. Without its prerequisite a test fails in CI, and is skipped elsewhere.
#[track_caller]
pub fn require(is_met: bool, advice: &str) -> bool {
    if !is_met {
        assert_ne!(std::env::var("CI").as_deref(), Ok("true"), "{advice}");
        // The test harness would hide `eprintln!`.
        let mut stderr = std::io::stderr();
        writeln!(stderr, "SKIPPED: a test lacks its prerequisite: {advice}").unwrap();
    }
    is_met
}
