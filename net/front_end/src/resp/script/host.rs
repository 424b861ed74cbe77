//! Executes the commands of a running script on its draft, as a transaction does.

use coronet_ring::consensus::{Draft, ScriptAccess, ScriptCall, ScriptForm, ScriptInput};
use coronet_wire::TypedValue;

use super::{Rewrite, SECOND_KEY_REASON};
use crate::resp::arguments::Arguments;
use crate::resp::atomic::AtomicStep;
use crate::resp::command::Command;
use crate::resp::data_types::measure_value;
use crate::resp::decode::{decode_command, find_name};
use crate::resp::reply::Encoder;
use crate::resp::table::COMMANDS;
use crate::resp::transaction::{REFUSED_COMMANDS, to_atomic_step};

// The first two have the texts of Valkey.
const COUNT_ERROR: &str = "ERR Wrong number of args calling command from script";
const READ_ONLY_ERROR: &str = "ERR Write commands are not allowed from read-only scripts.";
const RIGHT_ERROR: &str = "NOPERM the user lacks the right `write` for this key";

#[derive(Debug)]
pub struct ScriptHost {
    pub draft: Draft,
    /// A command has named an expiry.
    pub has_expiry: bool,
    key: Option<Vec<u8>>,
    access: ScriptAccess,
    /// Microseconds since the Unix epoch.
    now: u64,
    /// Only for a command outside of Lua.
    is_resp3: bool,
    seed: u64,
    max_reply_bytes: usize,
    max_value_bytes: usize,
}

impl ScriptHost {
    pub fn new(call: &ScriptCall<'_>, input: ScriptInput, max_reply_bytes: usize) -> Self {
        let ScriptInput { draft, now, seed, max_value_bytes, .. } = input;
        let key = call.key.map(<[u8]>::to_vec);
        ScriptHost {
            draft,
            has_expiry: false,
            key,
            access: call.access,
            now,
            is_resp3: call.is_resp3 && call.form == ScriptForm::Command,
            seed,
            max_reply_bytes,
            max_value_bytes,
        }
    }

    /// Returns the reply, or the reason for which the whole script is refused.
    pub fn execute_command(&mut self, words: &[Vec<u8>]) -> Result<Vec<u8>, String> {
        self.seed = self.seed.wrapping_add(1);
        let ranges =
            words.iter().scan(0, |at, word| Some(std::mem::replace(at, *at + word.len())..*at));
        let args = Arguments { input: &words.concat(), ranges: &Vec::from_iter(ranges) };
        let mut reply = Vec::new();
        let encoder = &mut Encoder { out: &mut reply, is_resp3: self.is_resp3 };
        let name = args.read_keyword(0);
        let refuse = || format!("scripts have no command {name}");
        match (name.as_str(), args.len()) {
            ("TIME", 1) => encoder.write_time(self.now),
            ("PING", 1) => encoder.write_simple("PONG"),
            ("PING" | "ECHO", 2) => encoder.write_bulk(args.get(1)),
            (name, _) if REFUSED_COMMANDS.contains(&name) => return Err(refuse()),
            (name, _) if COMMANDS.iter().all(|spec| spec.name != name) => return Err(refuse()),
            _ => match decode_command(args, self.now / 1000) {
                Ok(mut command) => {
                    self.check_command(&command)?;
                    command.set_seed(|| self.seed);
                    match command {
                        Command::Rewrite { rewrite, .. } => self.run_rewrite(rewrite, encoder)?,
                        _ => {
                            let step = to_atomic_step(command).ok_or_else(refuse)?;
                            self.load(|| step.encode_selection())?;
                            self.check_reply(args)?;
                            self.run_step(&step, encoder);
                        }
                    }
                }
                Err(_) if find_name(args).is_err() => encoder.write_error(COUNT_ERROR),
                Err(text) => encoder.write_error(&text),
            },
        }
        // Valkey would have gone on, so the script must not end with half of its writes.
        match reply.strip_prefix(b"-UNSUPPORTED ERR ") {
            Some(reason) => Err(String::from_utf8_lossy(reason.trim_ascii_end()).into_owned()),
            None => Ok(reply),
        }
    }

    fn load(&mut self, select: impl FnOnce() -> Option<Vec<u8>>) -> Result<(), String> {
        let Some(selection) = self.draft.is_partial().then(select).flatten() else { return Ok(()) };
        self.draft.load(&selection).map_err(|error| error.to_string())
    }

    fn check_command(&self, command: &Command<'_>) -> Result<(), String> {
        let mut has_other_key = false;
        command.for_each_key(|key| has_other_key |= Some(key) != self.key.as_deref());
        if has_other_key {
            return Err(SECOND_KEY_REASON.to_owned());
        }
        self.check_size(command.measure_largest_value())
    }

    fn check_reply(&self, args: Arguments<'_>) -> Result<(), String> {
        // These two can repeat a large value for each argument.
        let bytes = match self.draft.value() {
            Some(TypedValue::Register(value)) if args.is_command("MGET") => {
                value.len() * (args.len() - 1)
            }
            Some(map) if args.is_command("HMGET") => {
                let fields = args.iter_from(2).filter_map(|name| map.get_field(name));
                fields.filter(|it| matches!(it, TypedValue::Register(_))).map(measure_value).sum()
            }
            _ => 0,
        };
        match bytes <= self.max_reply_bytes {
            true => Ok(()),
            false => Err(format!("a command returns more than {} bytes", self.max_reply_bytes)),
        }
    }

    fn check_size(&self, value_bytes: usize) -> Result<(), String> {
        if value_bytes > self.max_value_bytes {
            return Err(format!("a value exceeds the limit of {} bytes", self.max_value_bytes));
        }
        Ok(())
    }

    fn run_rewrite(
        &mut self,
        rewrite: Rewrite<'_>,
        encoder: &mut Encoder<'_>,
    ) -> Result<(), String> {
        self.load(|| matches!(rewrite, Rewrite::Pop { .. }).then(Vec::new))?;
        let Some(write) = rewrite.plan(&self.draft, self.seed, encoder) else { return Ok(()) };
        self.check_size(write.measure_values())?;
        let mut result = Vec::new();
        self.run_step(
            &AtomicStep::Write(write),
            &mut Encoder { out: &mut result, is_resp3: false },
        );
        if result.starts_with(b"-") {
            *encoder.out = result;
        }
        Ok(())
    }

    fn run_step(&mut self, step: &AtomicStep, encoder: &mut Encoder<'_>) {
        if let AtomicStep::Write(write) = step {
            match self.access {
                ScriptAccess::Write => {}
                ScriptAccess::ReadByRights => return encoder.write_error(RIGHT_ERROR),
                ScriptAccess::Read | ScriptAccess::None => {
                    return encoder.write_error(READ_ONLY_ERROR);
                }
            }
            self.has_expiry |= write.to_step().is_some_and(|step| step.expiry.is_some());
        }
        step.run(&mut self.draft, self.now / 1000, true, encoder);
    }
}
