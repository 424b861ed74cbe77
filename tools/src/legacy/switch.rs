//! `--compat` and `CORONET_COMPAT`: the behavior of release 57a38a05 where 4d45d51d has another.

use std::ffi::OsString;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::{Arg, ArgMatches, Command, Parser};

use crate::common::args::expand_path_args;

const FLAG: &str = "compat";
const VARIABLE: &str = "CORONET_COMPAT";
const OLD_RELEASE: &str = "57a38a05";
const DEFAULT_RELEASE: &str = "4d45d51d";

/// Not in `CliArgs`, because a further field would break its literals.
static IS_ON: AtomicBool = AtomicBool::new(false);

/// Whether this process behaves as release 57a38a05 did.
pub fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

pub fn pass_to(child: &mut std::process::Command) {
    match is_on() {
        true => child.env(VARIABLE, OLD_RELEASE),
        false => child.env_remove(VARIABLE),
    };
}

/// Parses the command line and sets the switch. Exits if the line is invalid or asks for help.
pub fn parse_args<A: Parser>(words: &[OsString]) -> ArgMatches {
    let matches = parse_old_checkpoint::<A>(words);
    let matches = matches.unwrap_or_else(|| build_parser::<A>().get_matches_from(words));
    IS_ON.store(is_requested(&matches), Ordering::Relaxed);
    matches
}

fn build_parser<A: Parser>() -> Command {
    let flag = Arg::new(FLAG).long(FLAG).env(VARIABLE).value_name("RELEASE");
    let flag = flag.value_parser([OLD_RELEASE, DEFAULT_RELEASE]);
    expand_path_args(A::command()).arg(flag.global(true).hide(true))
}

fn is_requested(matches: &ArgMatches) -> bool {
    matches.get_one::<String>(FLAG).is_some_and(|release| release == OLD_RELEASE)
}

/// With the switch, a single word after `checkpoint` is a name, even that of a subcommand.
fn parse_old_checkpoint<A: Parser>(words: &[OsString]) -> Option<ArgMatches> {
    const NAME: &str = "checkpoint";
    if !words.iter().any(|word| word == NAME) {
        return None;
    }
    let without_subcommands = |today: Command| Command::new(NAME).args(today.get_arguments());
    let parser = build_parser::<A>().mut_subcommand(NAME, without_subcommands);
    parser.try_get_matches_from(words).ok().filter(is_requested)
}

/// The `kind` that `datadir dump` prints for a file with this description.
pub fn name_file_kind(description: &'static str) -> &'static str {
    match description {
        "identity of a data directory" if is_on() => "identity of a data folder",
        "clean shutdown record" if is_on() => "mark of a clean end",
        "cluster state" if is_on() => "view of the cluster",
        _ => description,
    }
}

/// Whether text for people lists this counter.
pub fn is_counter_shown(name: &str) -> bool {
    is_on() || !coronet_server::node::legacy::is_old_counter(name)
}
