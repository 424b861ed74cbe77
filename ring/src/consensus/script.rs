//! A script as an operation: a program chooses the steps on the [`Draft`].
//!
//! Unlike a batch it runs only where the round is decided, and its verdict has the client's reply.

use std::fmt::Debug;

use super::draft::Draft;
use super::{Action, ConditionalWrite};
use crate::bytes::{Reader, read_string, write_string};
use crate::rpc::operation::Write;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScriptAccess {
    /// The text is only compiled.
    None,
    Read,
    /// The caller has not asked for `Read`, but lacks the right to write.
    ReadByRights,
    Write,
}

/// What a [`ScriptCall`] runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScriptForm {
    Lua,
    /// The arguments are the words of one command. The source is empty, or the
    /// [selection](crate::data_types::Selection) that is enough for it.
    Command,
    /// The source is an encoded reply, which is known already.
    Reply,
    /// The arguments are encoded calls of the other forms. They take effect together.
    Transaction,
}

/// Encoded as access u8, a u8 of twice the form plus 1 for RESP3, then key, text and arguments up to the end, each as u32 and bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptCall<'a> {
    pub access: ScriptAccess,
    pub form: ScriptForm,
    pub is_resp3: bool,
    /// Without one, the key of the operation only chooses where the script runs.
    pub key: Option<&'a [u8]>,
    pub source: &'a [u8],
    pub arguments: Vec<&'a [u8]>,
}

impl<'a> ScriptCall<'a> {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![self.access as u8, 2 * self.form as u8 + u8::from(self.is_resp3)];
        let first = [self.key.unwrap_or_default(), self.source];
        first.iter().chain(&self.arguments).for_each(|string| write_string(string, &mut bytes));
        bytes
    }

    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        use ScriptAccess::{Read, ReadByRights, Write};
        use ScriptForm::{Command, Lua, Reply, Transaction};
        let reader = &mut Reader::new(bytes);
        let [access, form] = reader.array()?;
        let mut call = ScriptCall {
            access: *[ScriptAccess::None, Read, ReadByRights, Write].get(usize::from(access))?,
            form: *[Lua, Command, Reply, Transaction].get(usize::from(form / 2))?,
            is_resp3: form % 2 == 1,
            key: Some(read_string(reader)?).filter(|key| !key.is_empty()),
            source: read_string(reader)?,
            arguments: Vec::new(),
        };
        while !reader.is_empty() {
            call.arguments.push(read_string(reader)?);
        }
        Some(call)
    }

    pub fn has_lua(&self) -> bool {
        let is_lua =
            |step: &&[u8]| ScriptCall::decode(step).is_some_and(|it| it.form == ScriptForm::Lua);
        self.form == ScriptForm::Lua
            || (self.form == ScriptForm::Transaction && self.arguments.iter().any(is_lua))
    }
}

#[derive(Debug)]
pub struct ScriptInput {
    pub draft: Draft,
    /// The time of the round, in microseconds since the Unix epoch.
    pub now: u64,
    /// For random numbers; the same in each round.
    pub seed: u64,
    /// Of the call and the stored object.
    pub bytes: usize,
    pub max_value_bytes: usize,
}

#[derive(Debug)]
pub struct ScriptResult {
    /// Encoded for the client; never empty.
    pub reply: Vec<u8>,
    /// `None` discards the writes.
    pub draft: Option<Draft>,
    /// A command has named an expiry.
    pub has_expiry: bool,
}

/// Runs the scripts of one core. A repeated round runs them again, so a run must have no effect but
/// its result.
pub trait ScriptRunner: Debug {
    fn run(&self, call: &ScriptCall<'_>, input: ScriptInput) -> ScriptResult;
}

impl Write {
    pub fn is_script(&self) -> bool {
        ConditionalWrite::decode(&self.body)
            .is_some_and(|it| matches!(it.action, Action::Script(_)))
    }
}
