//! Runs one target of `coronet_tools::fuzz` under libFuzzer. The environment variable
//! `CORONET_FUZZ_TARGET` selects it; `run.sh` sets it.
#![no_main]

use std::sync::OnceLock;

use coronet_tools::fuzz::{Target, targets};
use libfuzzer_sys::fuzz_target;

static TARGET: OnceLock<Target> = OnceLock::new();

fuzz_target!(|bytes: &[u8]| {
    let target = TARGET.get_or_init(|| {
        let name = std::env::var("CORONET_FUZZ_TARGET").unwrap_or_default();
        let targets = targets();
        match targets.iter().find(|(target, _)| *target == name) {
            Some((_, target)) => *target,
            None => {
                let names: Vec<&str> = targets.iter().map(|(target, _)| *target).collect();
                eprintln!(
                    "unknown target {name:?}, exiting: set CORONET_FUZZ_TARGET to one of {}",
                    names.join(", ")
                );
                std::process::exit(2);
            }
        }
    });
    target(bytes);
});
