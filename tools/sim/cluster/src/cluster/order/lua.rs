//! The commands as Lua scripts, which test their conditions themselves.

use coronet_sim::Rng;

use super::subject::ValueType;
use super::wire::{INVALID_VALUE, Response, decode_redis, parse_number, to_millis};
use crate::checkers::commands::{Command, Condition};

const PROLOGUE: &str = "local function call(name, ...) return redis.call(name, KEYS[1], ...) end \
                        local result, ttl, new, old = 0, tonumber(ARGV[1]), ARGV[2], ARGV[3]";
const EXPIRE: &str = "if ttl > 0 and call('PTTL') == -1 then call('PEXPIRE', ttl) end";

/// What a script does after its command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Return,
    /// The writes stay, and the error has the result.
    Error,
    SecondKey,
    HugeString,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LuaScript {
    ending: Ending,
    is_read_only: bool,
    /// EVALSHA precedes EVAL.
    pub tries_sha: bool,
}

impl LuaScript {
    pub fn draw(rng: &mut Rng, command: Command) -> Self {
        let ending = match rng.below(12) {
            _ if command == Command::Get => Ending::Return,
            0 => Ending::SecondKey,
            1 => Ending::HugeString,
            2 | 3 => Ending::Error,
            _ => Ending::Return,
        };
        let is_read_only = command == Command::Get && rng.below(2) == 0;
        LuaScript { ending, is_read_only, tries_sha: rng.below(2) == 0 }
    }

    /// Part of the error, if the node must stop the script and discard its writes.
    pub fn expected_refusal(self) -> Option<&'static str> {
        match self.ending {
            Ending::Return | Ending::Error => None,
            Ending::SecondKey => Some("has changed nothing: a script is atomic on one key"),
            Ending::HugeString => Some("has changed nothing: it exceeds the limit"),
        }
    }

    /// Returns the lines with EVALSHA and with EVAL.
    pub fn format_lines(self, key: &str, value_type: ValueType, command: Command) -> [String; 2] {
        let ending = match self.ending {
            Ending::Return => "",
            Ending::Error => "error('<' .. result .. '>')",
            Ending::SecondKey => "redis.pcall('GET', 'second')",
            Ending::HugeString => "pcall(string.rep, 'a', 2^30)",
        };
        let body = format_body(value_type, command);
        // Spaces separate the words of a line.
        let source = format!("{PROLOGUE} {body} {ending} return result").replace(' ', "\t");
        let sha = sha1_smol::Sha1::from(&source).digest();
        let suffix = if self.is_read_only { "_RO" } else { "" };
        let rest = format!("1 {key} {}", format_arguments(command));
        [format!("EVALSHA{suffix} {sha} {rest}"), format!("EVAL{suffix} {source} {rest}")]
    }

    pub fn decode_reply(self, reply: &str, command: Command) -> Response {
        let raised = reply.strip_prefix("-ERR user_script:1: <").and_then(|it| it.split_once('>'));
        match (self.ending, raised) {
            (Ending::Return, _) => decode_redis(reply, command),
            (Ending::Error, Some((result, _))) => Ok(Some(Some(parse_number(result)))),
            // The script must not reach its `return`.
            _ => decode_redis(reply, command).map(|_| Some(Some(INVALID_VALUE))),
        }
    }
}

fn format_body(value_type: ValueType, command: Command) -> String {
    let write_if = |condition, write: &str| {
        let test = match condition {
            Condition::Always => "true",
            Condition::Absent => "call('EXISTS') == 0",
            Condition::Present => "call('EXISTS') == 1",
            Condition::Equal(_) => "call('GET') == old",
        };
        format!("if {test} then {write} result = 1 end")
    };
    match command {
        Command::Get if value_type == ValueType::Set => "result = call('SMEMBERS')".to_owned(),
        Command::Get => "result = call('GET')".to_owned(),
        Command::Increment(None) if value_type == ValueType::Text => {
            "result = (call('GET') or 0) + 1 call('SET', result, 'KEEPTTL')".to_owned()
        }
        Command::Increment(_) => format!("result = call('INCR') {EXPIRE}"),
        Command::Set(_, Condition::Absent, Some(_)) => {
            "if call('SET', new, 'NX', 'PX', ttl) then result = 1 end".to_owned()
        }
        Command::Set(_, condition, _) => write_if(condition, &format!("call('SET', new) {EXPIRE}")),
        Command::Delete(condition) => write_if(condition, "call('DEL')"),
        Command::Expire(Some(_)) => "result = call('PEXPIRE', ttl)".to_owned(),
        Command::Expire(None) => "result = call('PERSIST')".to_owned(),
        Command::AddMember(_) => "result = call('SADD', new)".to_owned(),
        Command::RemoveMember(_) => "result = call('SREM', new)".to_owned(),
    }
}

/// `ttl`, `new` and `old` of the prologue; 0 for none.
fn format_arguments(command: Command) -> String {
    let (lifetime, new, old) = match command {
        Command::Set(new, Condition::Equal(old), lifetime) => (lifetime, new, old),
        Command::Set(new, _, lifetime) => (lifetime, new, 0),
        Command::Delete(Condition::Equal(old)) => (None, 0, old),
        Command::Increment(lifetime) | Command::Expire(lifetime) => (lifetime, 0, 0),
        Command::AddMember(member) | Command::RemoveMember(member) => (None, member.into(), 0),
        Command::Get | Command::Delete(_) => (None, 0, 0),
    };
    format!("{} {new} {old}", lifetime.map_or(0, to_millis))
}
