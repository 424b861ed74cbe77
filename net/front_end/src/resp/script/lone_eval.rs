//! The errors by which the node fails an EVAL that only increments, and that its client awaits alone.
//!
//! In Redis, such a script fails only if the value is no integer. So a library may answer any error
//! by adding with GET and SET, which loses the increments of others. After `LOADING` it knows that
//! the server has failed, as it would after a lost connection.
//!
//! Other scripts, EVALSHA and pipelines retain their errors, because some clients send a command
//! again after that word, and one that is in doubt would run twice.

use crate::resp::arguments::Arguments;

const PREFIX: &[u8] = b"LOADING ";
const INCREMENTS: [&str; 4] = ["INCR", "INCRBY", "DECR", "DECRBY"];
/// The first words of the errors that say nothing about the script's data.
const FAILURES: [&str; 6] =
    ["-BUSY ", "-NOREPLICAS ", "-INDOUBT ", "-FAILED ", "-UNSUPPORTED ", "-NOPERM "];

/// Whether the text has an increment in quotes, and nothing else but EXISTS.
fn is_increment(source: &[u8]) -> bool {
    let quoted = source.split(|byte| b"'\"".contains(byte)).skip(1).step_by(2);
    let mut words = quoted.filter(|word| !word.eq_ignore_ascii_case(b"EXISTS")).peekable();
    words.peek().is_some()
        && words
            .all(|word| INCREMENTS.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes())))
}

/// Where the latest command of a connection stands among the others.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::resp) enum LastCommand {
    /// The next command has begun to arrive before its reply.
    Pipelined,
    LoneEval,
    #[default]
    Other,
}

impl LastCommand {
    /// `is_alone`: no command is pending, and no transaction is open.
    #[inline]
    pub(in crate::resp) fn record_command(
        &mut self,
        args: Arguments<'_>,
        is_last: bool,
        is_alone: bool,
    ) {
        let is_eval =
            || args.is_command("EVAL") && args.get(2) == b"1" && is_increment(args.get(1));
        *self = match *self {
            _ if !is_last => LastCommand::Pipelined,
            LastCommand::Other | LastCommand::LoneEval if is_alone && is_eval() => {
                LastCommand::LoneEval
            }
            _ => LastCommand::Other,
        };
    }

    /// `is_alone`: no command is pending.
    pub(in crate::resp) fn record_partial_command(&mut self, is_alone: bool) {
        if !is_alone {
            *self = LastCommand::Pipelined;
        }
    }

    /// The node's own reply to the command, if it has one, is `output[start..]`.
    #[inline]
    pub(in crate::resp) fn mark_failure(self, output: &mut Vec<u8>, start: usize) {
        if self == LastCommand::LoneEval
            && FAILURES.iter().any(|word| output[start..].starts_with(word.as_bytes()))
        {
            output.splice(start + 1..start + 1, PREFIX.iter().copied());
        }
    }
}
