//! Commands that concern only the connection: handshake, client name and server information.

use coronet_ring::KeyspaceId;

use super::arguments::Arguments;
use super::info::{REDIS_VERSION, format_info};
use super::login::RespLogin;
use super::reply::Encoder;
use super::table::{COMMANDS, CommandSpec, describe_refusal};
use super::transaction::Transaction;
use super::watch::Watch;
use super::{NodeState, cluster, glob};

const MAX_NAME_BYTES: usize = 255;

/// The settings that a client has chosen for its connection.
#[derive(Debug, Default)]
pub(super) struct Session {
    /// Unique per node.
    client_id: i64,
    pub(super) is_resp3: bool,
    name: Vec<u8>,
    /// The connection closes after the pending replies.
    pub(super) has_quit: bool,
    pub(super) keyspace: KeyspaceId,
    /// From MULTI until the last command of EXEC has started.
    pub(super) transaction: Option<Box<Transaction>>,
    pub(super) watch: Watch,
    /// `None` if the node has no users. Credentials are checked before their command gets here.
    pub(super) login: Option<RespLogin>,
}

impl Session {
    pub(super) fn new(client_id: i64) -> Self {
        Session { client_id, ..Session::default() }
    }

    /// Appends the reply to a command without keys.
    pub(super) fn execute_command(
        &mut self,
        args: Arguments<'_>,
        node: &NodeState<'_>,
        out: &mut Vec<u8>,
    ) {
        if args.read_keyword(0) == "HELLO" {
            // The reply already uses the negotiated protocol.
            if let Err(error) = self.apply_hello(args) {
                return self.new_encoder(out).write_error(&error);
            }
        }
        let mut encoder = self.new_encoder(out);
        match (args.read_keyword(0).as_str(), args.read_keyword(1).as_str()) {
            ("HELLO", _) => write_hello_reply(&mut encoder, self.client_id),
            ("PING", _) if args.len() == 1 => encoder.write_simple("PONG"),
            ("PING", _) if args.len() > 2 => {
                encoder.write_error("ERR wrong number of arguments for 'ping' command");
            }
            ("PING" | "ECHO", _) => encoder.write_bulk(args.get(1)),
            ("SELECT", _) => {
                self.keyspace = KeyspaceId::DEFAULT;
                encoder.write_simple("OK");
            }
            ("MULTI", _) if self.transaction.is_some() => {
                encoder.write_error("ERR MULTI calls can not be nested");
            }
            ("MULTI", _) => {
                let watch = std::mem::take(&mut self.watch);
                self.transaction = Some(Box::new(Transaction::new(watch, self.keyspace)));
                encoder.write_simple("OK");
            }
            ("DISCARD", _) if self.transaction.is_some() => {
                self.transaction = None;
                encoder.write_simple("OK");
            }
            (name @ ("EXEC" | "DISCARD"), _) => {
                encoder.write_error(&format!("ERR {name} without MULTI"))
            }
            ("UNWATCH", _) => {
                self.watch = Watch::None;
                encoder.write_simple("OK");
            }
            ("AUTH", _) if self.login.is_some() => encoder.write_simple("OK"),
            ("AUTH", _) => encoder.write_error("ERR this node has no users: connect without AUTH"),
            ("QUIT", _) => {
                encoder.write_simple("OK");
                self.has_quit = true;
            }
            ("RESET", _) => {
                *self = Session { login: self.login.take(), ..Session::new(self.client_id) };
                self.new_encoder(out).write_simple("RESET");
            }
            ("INFO", _) => encoder.write_bulk(format_info(args, node.find_view).as_bytes()),
            ("CLUSTER", _) => cluster::write_reply(args, node.find_view, &mut encoder),
            ("TIME", _) => encoder.write_time(node.context.now),
            // There are none to delete.
            ("FUNCTION", "FLUSH") => encoder.write_simple("OK"),
            ("FUNCTION", _) => encoder.write_error(&describe_refusal("FUNCTION")),
            ("READONLY" | "READWRITE", _) => encoder.write_simple("OK"),
            ("CONFIG", "GET") => write_config(&mut encoder, args),
            ("CONFIG", _) => {
                encoder.write_error(
                    "UNSUPPORTED ERR CONFIG SET is not supported: change the settings of coronetd",
                );
            }
            ("COMMAND", "COUNT") => encoder.write_integer(COMMANDS.len() as i64),
            ("COMMAND", "DOCS") => encoder.write_map(0),
            ("COMMAND", "") => write_commands(&mut encoder, COMMANDS.iter().map(Some)),
            ("COMMAND", "INFO") => {
                let found = (2..args.len()).map(|at| find_command(&args.read_keyword(at)));
                write_commands(&mut encoder, found);
            }
            ("CLIENT", _) => self.execute_client_command(args, out),
            _ => encoder.write_error(
                "UNSUPPORTED ERR this form of the command is not supported: see docs/using/REDIS.md",
            ),
        }
    }

    fn new_encoder<'a>(&self, out: &'a mut Vec<u8>) -> Encoder<'a> {
        Encoder { out, is_resp3: self.is_resp3 }
    }

    /// Applies `HELLO [version [AUTH user password] [SETNAME name]]`.
    fn apply_hello(&mut self, args: Arguments<'_>) -> Result<(), String> {
        let is_resp3 = match args.get(1) {
            b"" => self.is_resp3,
            b"2" => false,
            b"3" => true,
            _ => return Err("NOPROTO unsupported protocol version: use 2 or 3".to_owned()),
        };
        let mut at = 2;
        while at < args.len() {
            match args.read_keyword(at).as_str() {
                "AUTH" if self.login.is_some() => at += 1,
                "AUTH" => {
                    return Err("ERR this node has no users: use HELLO without AUTH".to_owned());
                }
                "SETNAME" if at + 1 < args.len() => self.set_name(args.get(at + 1))?,
                _ => {
                    return Err(
                        "ERR syntax error in HELLO: its options are AUTH and SETNAME".to_owned()
                    );
                }
            }
            at += 2;
        }
        self.is_resp3 = is_resp3;
        Ok(())
    }

    fn set_name(&mut self, name: &[u8]) -> Result<(), String> {
        if name.len() > MAX_NAME_BYTES || !name.iter().all(u8::is_ascii_graphic) {
            return Err(format!(
                "ERR client names cannot contain spaces or special characters: use at most \
                 {MAX_NAME_BYTES} visible ASCII characters"
            ));
        }
        self.name = name.to_vec();
        Ok(())
    }

    fn execute_client_command(&mut self, args: Arguments<'_>, out: &mut Vec<u8>) {
        let name_result = match args.read_keyword(1).as_str() {
            "SETNAME" => self.set_name(args.get(2)),
            _ => Ok(()),
        };
        let mut encoder = self.new_encoder(out);
        match (args.read_keyword(1).as_str(), name_result) {
            (_, Err(error)) => encoder.write_error(&error),
            ("SETNAME" | "SETINFO" | "NO-EVICT" | "NO-TOUCH", _) => encoder.write_simple("OK"),
            ("ID", _) => encoder.write_integer(self.client_id),
            ("GETNAME", _) if self.name.is_empty() => encoder.write_null(),
            ("GETNAME", _) => encoder.write_bulk(&self.name),
            (other, _) => encoder.write_error(&format!(
                "UNSUPPORTED ERR CLIENT {other} is not supported: see docs/using/REDIS.md"
            )),
        }
    }
}

fn find_command(name: &str) -> Option<&'static CommandSpec> {
    COMMANDS.iter().find(|spec| spec.name == name)
}

fn write_field(encoder: &mut Encoder<'_>, name: &str, value: &str) {
    encoder.write_bulk(name.as_bytes());
    encoder.write_bulk(value.as_bytes());
}

fn write_hello_reply(encoder: &mut Encoder<'_>, client_id: i64) {
    encoder.write_map(7);
    write_field(encoder, "server", "redis");
    write_field(encoder, "version", REDIS_VERSION);
    encoder.write_bulk(b"proto");
    encoder.write_integer(if encoder.is_resp3 { 3 } else { 2 });
    encoder.write_bulk(b"id");
    encoder.write_integer(client_id);
    write_field(encoder, "mode", "standalone");
    write_field(encoder, "role", "master");
    encoder.write_bulk(b"modules");
    encoder.write_array(0);
}

/// Replies to CONFIG GET with the three settings that tools such as `redis-benchmark` read.
fn write_config(encoder: &mut Encoder<'_>, args: Arguments<'_>) {
    let found: Vec<_> = [("save", ""), ("appendonly", "yes"), ("databases", "16")]
        .into_iter()
        .filter(|(name, _)| is_setting_requested(args, name))
        .collect();
    encoder.write_map(found.len());
    for (name, value) in found {
        write_field(encoder, name, value);
    }
}

fn is_setting_requested(args: Arguments<'_>, name: &str) -> bool {
    (2..args.len()).any(|at| {
        let pattern = args.read_keyword(at).to_lowercase();
        glob::is_match(pattern.as_bytes(), name.as_bytes())
    })
}

fn write_commands<'a>(
    encoder: &mut Encoder<'_>,
    specs: impl ExactSizeIterator<Item = Option<&'a CommandSpec>>,
) {
    encoder.write_array(specs.len());
    for spec in specs {
        let Some(spec) = spec else {
            encoder.write_null();
            continue;
        };
        encoder.write_array(7);
        encoder.write_bulk(spec.name.to_lowercase().as_bytes());
        encoder.write_integer(spec.arity);
        encoder.write_array(1);
        encoder.write_simple(if spec.is_write { "write" } else { "readonly" });
        encoder.write_integer(spec.keys.first);
        encoder.write_integer(spec.keys.last);
        encoder.write_integer(spec.keys.step);
        encoder.write_array(0); // ACL categories, which clients of RESP3 expect
    }
}
