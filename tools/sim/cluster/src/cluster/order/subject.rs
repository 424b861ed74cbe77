//! The kinds of keys, and the commands that have one order on each.

use coronet_sim::Rng;

use super::lua::LuaScript;
use super::wire::Protocol;
use crate::checkers::commands::{Command, Condition};

const MEMBERS: u8 = 3;
const NANOS_PER_MILLI: u64 = 1_000_000;
/// Longer than any run, and than any error of a clock.
const LONG_LIFETIME_MILLIS: u64 = 30 * 86_400_000;

/// Why the commands on a key have one order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Keyspace,
    /// In the default keyspace: all are Redis commands, or conditional.
    Redis,
    /// In the default keyspace of a cluster of one.
    OnlyNode,
    SingleReplica,
}

impl Order {
    /// The name and the setting of its keyspace, unless that is the default one.
    pub fn describe_keyspace(self) -> Option<(&'static str, (&'static str, &'static str))> {
        match self {
            Order::Keyspace => Some(("db1", ("linearizable", "yes"))),
            Order::Redis | Order::OnlyNode => None,
            Order::SingleReplica => Some(("db2", ("n", "1"))),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueType {
    /// Digits, which INCR turns into a counter.
    Text,
    Counter,
    Set,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Subject(pub Order, pub ValueType);

impl Subject {
    /// `known`: a value that the key has had. `new`: one that it never had.
    pub fn draw_command(
        self,
        rng: &mut Rng,
        (known, new): (i64, i64),
        has_exact_time: bool,
    ) -> (Command, Protocol) {
        let Subject(order, value_type) = self;
        // A plain read judges the expiry of a value that an extension may be about to replace.
        let can_expire = has_exact_time && order != Order::SingleReplica && rng.below(3) > 0;
        let millis = if can_expire { rng.range(30, 900) } else { LONG_LIFETIME_MILLIS };
        let lifetime = Some(millis * NANOS_PER_MILLI);
        let optional = lifetime.filter(|_| rng.below(2) == 0);
        let member = rng.below(MEMBERS.into()) as u8; // below `MEMBERS`
        let command = match (rng.below(16), value_type) {
            (0..4, _) => Command::Get,
            (4, _) => Command::Delete(Condition::Present),
            (5, _) => Command::Expire(lifetime),
            (6, _) => Command::Expire(optional),
            (7..12, ValueType::Set) => Command::AddMember(member),
            (_, ValueType::Set) => Command::RemoveMember(member),
            (7, _) => Command::Delete(Condition::Always),
            (8 | 9, _) | (_, ValueType::Counter) => Command::Increment(optional),
            (10 | 11, _) => Command::Set(new, Condition::Absent, lifetime),
            (12, _) => Command::Set(new, Condition::Present, optional),
            (13, _) => Command::Set(new, Condition::Equal(known), optional),
            _ => Command::Set(new, Condition::Always, optional),
        };
        let has_all_protocols = match command {
            _ if value_type == ValueType::Set => false,
            Command::Set(_, Condition::Absent | Condition::Present, _) | Command::Get => true,
            _ if order == Order::Redis => false,
            Command::Set(_, Condition::Always, _) | Command::Delete(Condition::Always) => true,
            // Only RESP turns digits into a counter.
            Command::Increment(None) => value_type == ValueType::Counter,
            _ => false,
        };
        let protocols = [Protocol::Resp, Protocol::Http, Protocol::Library];
        (command, protocols[if has_all_protocols { rng.index(3) } else { 0 }])
    }

    /// Turns a command into a script. Some writes of text become the release of the lock `known`.
    pub fn draw_script(self, rng: &mut Rng, command: Command, known: i64) -> (Command, Protocol) {
        let is_release = self.1 == ValueType::Text && command != Command::Get && rng.below(6) == 0;
        let command = if is_release { Command::Delete(Condition::Equal(known)) } else { command };
        (command, Protocol::Lua(LuaScript::draw(rng, command)))
    }
}
