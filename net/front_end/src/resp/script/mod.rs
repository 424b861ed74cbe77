//! EVAL, EVALSHA and SCRIPT. A script becomes a conditional write that has its whole text, from the
//! node's `cache`. The replica that decides it runs it, and executes its commands with a `host`.
//!
//! A `rewrite`, and a transaction with one or with a script, take the same way.

mod cache;
mod host;
mod lone_eval;
mod rewrite;

use std::sync::Arc;

use coronet_ring::KeyspaceId;
use coronet_ring::consensus::{
    Action, Condition, ConditionalWrite, ScriptAccess, ScriptCall, ScriptForm,
};

pub use self::cache::ScriptCache;
use self::cache::Sha;
pub use self::host::ScriptHost;
pub(super) use self::lone_eval::LastCommand;
pub(super) use self::rewrite::Rewrite;
use coronet_wire::codec::PutBody;
use coronet_wire::{Quorum, ReplyFrame, Status};

use super::arguments::Arguments;
use super::decode::describe_wrong_count;
use super::errors::format_error;
use super::reply::Encoder;
use super::requests::Requests;
use super::task::Task;
use super::watch::WatchedKey;

/// Compiling can take a time that grows with the square of the length.
const MAX_SOURCE_BYTES: usize = 16 << 10;
const COMPILE_ERROR: &[u8] = b"-ERR Error compiling script";
const SECOND_KEY_REASON: &str = "a script is atomic on one key only, which it names as KEYS[1]";

/// Returns whether the user may write the key, or the text of the reply if it may run no script there.
type Authorize<'a> = &'a dyn Fn(KeyspaceId, Option<&[u8]>) -> Result<bool, String>;

/// What scripts ask of their node.
#[derive(Clone, Copy)]
pub struct NodeScripts<'a> {
    /// Returns `None` if scripts are off.
    pub find_cache: &'a dyn Fn() -> Option<Arc<ScriptCache>>,
    pub authorize: Authorize<'a>,
    /// Called after SCRIPT LOAD.
    pub on_load: &'a dyn Fn(),
}

impl NodeScripts<'_> {
    pub(crate) const OFF: Self =
        NodeScripts { find_cache: &|| None, authorize: &|_, _| Ok(false), on_load: &|| {} };
}

pub fn describe_script_refusal(reason: &str) -> String {
    format!("UNSUPPORTED ERR the script has changed nothing: {reason}")
}

#[derive(Debug, PartialEq, Eq)]
enum Verb<'a> {
    Run {
        source: &'a [u8],
        is_sha: bool,
        access: ScriptAccess,
    },
    Exists,
    Flush,
    /// The arguments are the words of a command, or the steps of a transaction.
    Steps {
        form: ScriptForm,
        watched: Option<&'a WatchedKey>,
        selection: &'a [u8],
    },
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ScriptCommand<'a> {
    name: &'static str,
    verb: Verb<'a>,
    pub(super) key: Option<&'a [u8]>,
    arguments: Vec<&'a [u8]>,
}

pub(super) struct PreparedScript {
    /// An encoded [`ScriptCall`].
    pub(super) call: Vec<u8>,
    cache: Arc<ScriptCache>,
    sha: Sha,
}

/// What a script needs to know of its connection.
pub(super) struct Caller<'a> {
    pub(super) scripts: NodeScripts<'a>,
    pub(super) is_resp3: bool,
    pub(super) max_bytes: usize,
}

/// The errors have the texts of Valkey.
impl<'a> ScriptCommand<'a> {
    pub(super) fn decode_eval(name: &'static str, args: Arguments<'a>) -> Result<Self, String> {
        let keys = usize::try_from(args.decode_number(2)?)
            .map_err(|_| "ERR Number of keys can't be negative")?;
        if keys > args.len() - 3 {
            return Err("ERR Number of keys can't be greater than number of args".to_owned());
        }
        if keys > 1 {
            return Err(describe_script_refusal(SECOND_KEY_REASON));
        }
        let can_write = keys == 1 && !name.ends_with("_RO");
        let access = if can_write { ScriptAccess::Write } else { ScriptAccess::Read };
        let verb = Verb::Run { source: args.get(1), is_sha: name.starts_with("EVALSHA"), access };
        let (key, arguments) =
            ((keys == 1).then(|| args.get(3)), args.iter_from(3 + keys).collect());
        Ok(ScriptCommand { name, verb, key, arguments })
    }

    pub(super) fn decode_script(args: Arguments<'a>) -> Result<Self, String> {
        let word = args.read_keyword(1);
        let verb = match (word.as_str(), args.len(), args.read_keyword(2).as_str()) {
            ("LOAD", 3, _) => {
                Verb::Run { source: args.get(2), is_sha: false, access: ScriptAccess::None }
            }
            ("EXISTS", 3.., _) => Verb::Exists,
            ("LOAD" | "EXISTS", ..) => return Err(describe_wrong_count(&format!("script|{word}"))),
            ("FLUSH", 2, _) | ("FLUSH", 3, "SYNC" | "ASYNC") => Verb::Flush,
            ("FLUSH", ..) => return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into()),
            ("KILL", ..) => return Err("NOTBUSY No scripts in execution right now.".to_owned()),
            _ => {
                return Err(format!(
                    "UNSUPPORTED ERR unknown subcommand '{word}': use LOAD, EXISTS or FLUSH"
                ));
            }
        };
        let arguments = args.iter_from(2).filter(|_| verb == Verb::Exists).collect();
        Ok(ScriptCommand { name: "SCRIPT", verb, key: None, arguments })
    }

    pub(super) fn from_words(key: &'a [u8], words: Vec<&'a [u8]>, selection: &'a [u8]) -> Self {
        let verb = Verb::Steps { form: ScriptForm::Command, watched: None, selection };
        ScriptCommand { name: "this command", verb, key: Some(key), arguments: words }
    }

    /// `steps`: encoded calls.
    pub(super) fn from_steps(
        key: &'a [u8],
        steps: &'a [Vec<u8>],
        watched: Option<&'a WatchedKey>,
    ) -> Self {
        let verb = Verb::Steps { form: ScriptForm::Transaction, watched, selection: &[] };
        let arguments = steps.iter().map(Vec::as_slice).collect();
        ScriptCommand { name: "this transaction", verb, key: Some(key), arguments }
    }

    pub(super) fn can_write(&self) -> bool {
        matches!(self.verb, Verb::Run { access: ScriptAccess::Write, .. } | Verb::Steps { .. })
    }

    /// The error is the encoded reply of a command that needs no request.
    #[inline(never)]
    pub(super) fn start(
        self,
        id: u64,
        caller: &Caller<'_>,
        requests: &mut Requests<'_>,
    ) -> Result<Task, Vec<u8>> {
        let mut reply = Vec::new();
        let mut encoder = Encoder { out: &mut reply, is_resp3: caller.is_resp3 };
        let started = self.execute(id, caller, requests, &mut encoder);
        started.inspect_err(|text| encoder.write_error(text)).ok().flatten().ok_or(reply)
    }

    fn execute(
        self,
        id: u64,
        caller: &Caller<'_>,
        requests: &mut Requests<'_>,
        encoder: &mut Encoder<'_>,
    ) -> Result<Option<Task>, String> {
        if let Verb::Steps { form, watched, selection } = self.verb {
            return self.send_steps(id, (form, watched, selection), caller, requests).map(Some);
        }
        let key = self.key;
        let Some(PreparedScript { call, cache, sha }) =
            self.prepare(caller, requests.keyspace, encoder)?
        else {
            return Ok(None);
        };
        let value = &ConditionalWrite::new(Condition::Always, Action::Script(&call)).encode();
        // Any limit on keys allows one byte, which is enough to spread the scripts without a key.
        let put = PutBody { key: key.unwrap_or(&sha[..1]), context: &[], value };
        requests.send_conditional(id, put, None, Quorum::DEFAULT);
        Ok(Some(Task::Script(Box::new(ScriptTask::Lua { cache, sha }))))
    }

    fn send_steps(
        self,
        id: u64,
        (form, watched, selection): (ScriptForm, Option<&WatchedKey>, &[u8]),
        caller: &Caller<'_>,
        requests: &mut Requests<'_>,
    ) -> Result<Task, String> {
        let ScriptCommand { key, arguments, .. } = self;
        let (access, is_resp3) = (ScriptAccess::Write, caller.is_resp3);
        let call =
            ScriptCall { access, form, is_resp3, key, source: selection, arguments }.encode();
        check_size("arguments have", call.len(), caller.max_bytes)?;
        let (condition, context) =
            watched.map_or((Condition::Always, &[][..]), |it| (it.condition, &it.context));
        let value = &ConditionalWrite::new(condition, Action::Script(&call)).encode();
        let put = PutBody { key: key.unwrap_or_default(), context, value };
        requests.send_conditional(id, put, None, Quorum::DEFAULT);
        Ok(Task::Script(Box::new(ScriptTask::Steps { is_watched: watched.is_some() })))
    }

    /// Returns `None` after it has written the reply.
    pub(super) fn prepare(
        self,
        caller: &Caller<'_>,
        keyspace: KeyspaceId,
        encoder: &mut Encoder<'_>,
    ) -> Result<Option<PreparedScript>, String> {
        let ScriptCommand { name, verb, key, arguments } = self;
        let Some(cache) = (caller.scripts.find_cache)() else {
            return Err(format!(
                "UNSUPPORTED ERR {name} is not supported: there are no scripts; use SET with NX or \
                 IFEQ, DELIFEQ, or MULTI on one key, or turn on resp.scripts"
            ));
        };
        let can_write = (caller.scripts.authorize)(keyspace, key)?;
        let (sha, source, access) = match verb {
            Verb::Run { source: sha, is_sha: true, access } => {
                let (sha, source) = cache.get(sha).ok_or("NOSCRIPT No matching script.")?;
                (sha, source, access)
            }
            Verb::Run { source, access, .. } => {
                check_size("text has", source.len(), MAX_SOURCE_BYTES)?;
                if source.starts_with(b"#!") {
                    return Err(describe_script_refusal("scripts have no line `#!`: remove it"));
                }
                if access == ScriptAccess::None {
                    cache.load(source);
                    (caller.scripts.on_load)();
                }
                (cache.add(source), source.into(), access)
            }
            Verb::Exists => {
                encoder.write_array(arguments.len());
                arguments
                    .iter()
                    .for_each(|sha| encoder.write_integer(cache.get(sha).is_some().into()));
                return Ok(None);
            }
            Verb::Flush => {
                cache.clear();
                encoder.write_simple("OK");
                return Ok(None);
            }
            Verb::Steps { .. } => return Err("FAILED ERR nested steps: report this bug".to_owned()),
        };
        let is_denied = access == ScriptAccess::Write && !can_write;
        let access = if is_denied { ScriptAccess::ReadByRights } else { access };
        let (form, is_resp3) = (ScriptForm::Lua, caller.is_resp3);
        let call = ScriptCall { access, form, is_resp3, key, source: &source, arguments }.encode();
        check_size("text and arguments have", call.len(), caller.max_bytes)?;
        Ok(Some(PreparedScript { call, cache, sha }))
    }
}

fn check_size(what: &str, bytes: usize, limit: usize) -> Result<(), String> {
    let refuse =
        || describe_script_refusal(&format!("its {what} {bytes} bytes, the limit is {limit}"));
    if bytes <= limit { Ok(()) } else { Err(refuse()) }
}

#[derive(Debug)]
pub(super) enum ScriptTask {
    Lua { cache: Arc<ScriptCache>, sha: Sha },
    Steps { is_watched: bool },
}

impl ScriptTask {
    /// A text is cached before it is compiled, so that the next command of a pipeline finds it.
    pub(super) fn on_reply(&self, reply: &ReplyFrame<'_>) {
        if let ScriptTask::Lua { cache, sha } = self
            && reply.body.starts_with(COMPILE_ERROR)
        {
            cache.remove(sha);
        }
    }

    pub(super) fn write_reply(&self, last: &ReplyFrame<'_>, encoder: &mut Encoder<'_>) {
        match (last.header.status, self) {
            (Status::Error(code), _) => encoder.write_error(&format_error(code, last.body)),
            // A false condition has the reply of a conditional write, which begins with 0.
            (_, ScriptTask::Steps { is_watched: true }) if last.body.first() == Some(&0) => {
                encoder.write_null_array()
            }
            _ => encoder.out.extend_from_slice(last.body),
        }
    }
}
