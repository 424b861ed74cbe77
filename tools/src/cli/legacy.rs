//! Names the successors of the commands and flags of release 57a38a05, which are hidden aliases.

use std::ffi::OsString;

use super::options::Command;

/// Values of `sim --bug`, which only a build with debug assertions has.
#[cfg(debug_assertions)]
pub(super) fn resolve_bug_name(name: &str) -> &str {
    match name {
        "namer-counts-early" => "issuer-counts-early",
        "strict-counts-stand-ins" => "strict-counts-fallbacks",
        "repair-forgotten" => "repair-skipped",
        "write-back-forgotten" => "write-back-skipped",
        "context-forgotten" => "context-dropped",
        "hint-not-noted" => "hint-not-stored",
        "hint-forgotten-when-sent" => "hint-deleted-when-sent",
        "hints-forgotten-at-start" => "hints-lost-at-start",
        "log-unchecked" => "wal-checksum-ignored",
        "log-cut-early" => "wal-truncated-early",
        "merge-keeps-older" => "compaction-keeps-older",
        _ => name,
    }
}

/// One line for each old name among the `words` that `command` was parsed from.
pub(super) fn describe_old_names(command: &Command, words: &[OsString]) -> Vec<String> {
    let renamed: &[_] = match command {
        Command::Wal(_) => &[("log", "wal")],
        Command::Datadir(_) => &[("folder", "datadir")],
        Command::Doctor(_) => &[("--dir", "--data-dir")],
        Command::Sim(_) => &[("--strikes", "--fault-ids"), ("--light", "--gossip-only")],
        _ => &[],
    };
    coronet_server::daemon::legacy::describe_old_words(renamed, words)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::options::CliArgs;

    /// The parsed command and the lines about old names.
    fn parse(line: &str) -> (String, Vec<String>) {
        let words: Vec<_> = format!("coronet {line}").split(' ').map(OsString::from).collect();
        let command = CliArgs::try_parse_from(&words).unwrap().command;
        (format!("{command:?}"), describe_old_names(&command, &words))
    }

    #[cfg(debug_assertions)]
    #[test]
    fn old_names_of_bugs_are_accepted() {
        for name in [
            "namer-counts-early",
            "strict-counts-stand-ins",
            "repair-forgotten",
            "write-back-forgotten",
            "context-forgotten",
            "hint-not-noted",
            "hint-forgotten-when-sent",
            "hints-forgotten-at-start",
            "log-unchecked",
            "log-cut-early",
            "merge-keeps-older",
        ] {
            assert!(parse(&format!("sim --bug {name}")).0.contains("bug: Some("), "{name}");
        }
    }

    #[test]
    fn old_name_means_its_successor_and_names_it() {
        for (line, old, successor) in [
            ("% dump log", "log", "wal"),
            ("% verify wal", "folder", "datadir"),
            ("doctor % x", "--dir", "--data-dir"),
            ("doctor %=x", "--dir", "--data-dir"),
            ("sim % 1,2", "--strikes", "--fault-ids"),
            ("sim % 100", "--light", "--gossip-only"),
        ] {
            let (expected, lines) = parse(&line.replace('%', successor));
            assert_eq!(lines, [""; 0]);
            let notice = format!("{old} still works; its successor is {successor}");
            assert_eq!(parse(&line.replace('%', old)), (expected, vec![notice]));
        }
    }
}
