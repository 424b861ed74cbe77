//! Completes commands, options, their values, keyspaces and keys.

use clap::CommandFactory;
use coronet_text::escape_controls;
use rustyline::completion::Completer;

use super::Shell;
use crate::cli::options::CliArgs;

/// What can follow the words of a line.
#[derive(Debug, PartialEq)]
enum Expectation {
    Words(Vec<String>),
    Keyspace,
    Key,
}

fn predict_next_word(words: &[String], is_option: bool) -> Expectation {
    let mut root = CliArgs::command();
    root.build();
    let mut command = &root;
    let mut open_option: Option<&clap::Arg> = None;
    let mut positionals = 0;
    for word in words {
        if open_option.take().is_some() {
            continue;
        } else if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        } else if word.starts_with('-') {
            open_option = command.get_opts().find(|arg| arg.get_long() == word.strip_prefix("--"));
        } else {
            positionals += 1;
        }
    }
    if is_option {
        let names = command.get_arguments().filter_map(clap::Arg::get_long);
        return Expectation::Words(names.map(|name| format!("--{name}")).collect());
    }
    let first = words.first().map_or("", String::as_str);
    let argument = open_option.or(command.get_positionals().nth(positionals));
    match (first, argument.map(|arg| arg.get_id().as_str())) {
        ("use", _) | ("keyspace", Some("name")) | (_, Some("in_keyspace")) => Expectation::Keyspace,
        (_, Some("key" | "prefix")) => Expectation::Key,
        _ => {
            let values = argument.map(clap::Arg::get_possible_values).unwrap_or_default();
            let mut names: Vec<&str> = values.iter().map(|value| value.get_name()).collect();
            if open_option.is_none() && positionals == 0 {
                let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
                names.extend(visible.map(clap::Command::get_name));
            }
            if words.is_empty() {
                names.extend(["use", "exit"]);
            }
            Expectation::Words(names.into_iter().map(String::from).collect())
        }
    }
}

impl Completer for Shell {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        cursor: usize,
        _: &rustyline::Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let start = line[..cursor].rfind(' ').map_or(0, |space| space + 1);
        let typed = &line[start..cursor];
        let Some(words) = shlex::split(&line[..start]) else { return Ok((start, Vec::new())) };
        let mut candidates = match predict_next_word(&words, typed.starts_with('-')) {
            Expectation::Words(words) => words,
            Expectation::Keyspace => self.fetch_keyspaces(),
            Expectation::Key => {
                self.capture_lines(&["ls", "--limit=100", "--deadline-ms=1000", "--", typed])
            }
        };
        candidates.retain(|candidate| candidate.starts_with(typed));
        candidates.retain(|candidate| escape_controls(candidate.as_bytes()) == *candidate);
        candidates.sort();
        let quoted = candidates.iter().filter_map(|candidate| shlex::try_quote(candidate).ok());
        Ok((start, quoted.map(|word| format!("{word} ")).collect()))
    }
}

impl rustyline::hint::Hinter for Shell {
    type Hint = String;
}
impl rustyline::highlight::Highlighter for Shell {}
impl rustyline::validate::Validator for Shell {}
impl rustyline::Helper for Shell {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_in_the_line_decides_what_is_completed() {
        let after = |line, is_option| predict_next_word(&shlex::split(line).unwrap(), is_option);
        for (line, word) in [
            ("", "use"),
            ("checkpoint", "rm"),
            ("set k", "--ttl"),
            ("put --durability", "buffered"),
        ] {
            let expected = after(line, word.starts_with('-'));
            assert!(
                matches!(expected, Expectation::Words(all) if all.contains(&word.into())),
                "{line}"
            );
        }
        assert_eq!(after("get --json --r 1", false), Expectation::Key);
        assert_eq!(after("put k", false), Expectation::Words(Vec::new()));
        for line in ["use", "keyspace drop", "get --keyspace"] {
            assert_eq!(after(line, false), Expectation::Keyspace);
        }
    }
}
