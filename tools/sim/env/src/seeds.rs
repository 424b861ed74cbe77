//! Runs a check over many seeds and names the failing one.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Runs `check` for each seed until one fails, and prints how to repeat that one. The environment
/// variable `CORONET_SIM_SEED` replaces `seeds`: one seed (`7`) or a range (`1000..5000`).
///
/// # Panics
/// If `check` does, or if the variable is neither a number nor a range.
pub fn for_each_seed(seeds: Range<u64>, check: impl Fn(u64)) {
    let seeds = match std::env::var("CORONET_SIM_SEED") {
        Ok(text) => match parse_seeds(&text) {
            Some(seeds) => seeds,
            None => panic!("CORONET_SIM_SEED is {text:?}, use a number or a range like 10..20"),
        },
        Err(_) => seeds,
    };
    for seed in seeds {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| check(seed))) {
            eprintln!("failed with seed={seed}; repeat with CORONET_SIM_SEED={seed}");
            resume_unwind(panic);
        }
    }
}

fn parse_seeds(text: &str) -> Option<Range<u64>> {
    match text.trim().split_once("..") {
        Some((from, to)) => Some(from.parse().ok()?..to.parse().ok()?),
        None => {
            let seed = text.trim().parse::<u64>().ok()?;
            Some(seed..seed.checked_add(1)?)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_number_or_range_is_accepted() {
        assert_eq!(parse_seeds("7"), Some(7..8));
        assert_eq!(parse_seeds(" 10..20\n"), Some(10..20));
        assert_eq!(parse_seeds("x"), None);
        assert_eq!(parse_seeds("1..y"), None);
    }
}
