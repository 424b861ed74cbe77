//! Commands that concern only the connection: greetings, names, and what clients ask about a server
//! before they use it.

use super::command::Arguments;
use super::glob;
use super::reply::Encoder;
use super::table::{COMMANDS, CommandSpec};

/// The version of Redis whose commands these are; clients choose their features by it.
const REDIS_VERSION: &str = "7.2.0";
const MAX_NAME_BYTES: usize = 255;

/// What a client has told about itself.
#[derive(Debug, Default)]
pub(super) struct Session {
    /// Unique per node.
    client_id: i64,
    /// The client has chosen RESP3.
    pub(super) is_resp3: bool,
    name: Vec<u8>,
    /// The client ends the connection.
    pub(super) has_quit: bool,
}

impl Session {
    pub(super) fn new(client_id: i64) -> Self {
        Session { client_id, ..Session::default() }
    }

    /// Appends the reply to a command without keys.
    pub(super) fn reply(&mut self, args: Arguments<'_>, out: &mut Vec<u8>) {
        if args.word(0) == "HELLO" {
            // The reply is in the protocol that it agrees on.
            if let Err(error) = self.greet(args) {
                return self.encoder(out).error(&error);
            }
        }
        let mut encoder = self.encoder(out);
        match (args.word(0).as_str(), args.word(1).as_str()) {
            ("HELLO", _) => write_greeting(&mut encoder, self.client_id),
            ("PING", _) if args.len() == 1 => encoder.simple("PONG"),
            ("PING", _) if args.len() > 2 => {
                encoder.error("ERR wrong number of arguments for 'ping' command");
            }
            ("PING" | "ECHO", _) => encoder.bulk(args.get(1)),
            ("SELECT", "0") => encoder.simple("OK"),
            ("SELECT", _) => encoder.error("ERR DB index is out of range: there is only 0"),
            ("AUTH", _) => encoder.error("ERR there are no passwords: connect without AUTH"),
            ("QUIT", _) => {
                encoder.simple("OK");
                self.has_quit = true;
            }
            ("RESET", _) => {
                (self.is_resp3, self.name) = (false, Vec::new());
                self.encoder(out).simple("RESET");
            }
            ("INFO", _) => encoder.bulk(info().as_bytes()),
            ("CONFIG", "GET") => write_config(&mut encoder, args),
            ("CONFIG", _) => {
                encoder.error("ERR CONFIG SET is not supported: change the settings of coronetd");
            }
            ("COMMAND", "COUNT") => encoder.integer(COMMANDS.len() as i64), // some dozens
            ("COMMAND", "DOCS") => encoder.map(0),
            ("COMMAND", "") => write_commands(&mut encoder, COMMANDS.iter().map(Some)),
            ("COMMAND", "INFO") => {
                let find = |index| {
                    let name: String = args.word(index);
                    COMMANDS.iter().find(|spec| spec.name == name)
                };
                let found: Vec<_> = (2..args.len()).map(find).collect();
                write_commands(&mut encoder, found.into_iter());
            }
            ("CLIENT", _) => self.reply_client(args, out),
            _ => encoder.error("ERR this form of the command is not supported"),
        }
    }

    fn encoder<'a>(&self, out: &'a mut Vec<u8>) -> Encoder<'a> {
        Encoder { out, is_resp3: self.is_resp3 }
    }

    /// `HELLO [version [AUTH user password] [SETNAME name]]`.
    fn greet(&mut self, args: Arguments<'_>) -> Result<(), String> {
        let is_resp3 = match args.get(1) {
            b"" => self.is_resp3,
            b"2" => false,
            b"3" => true,
            _ => return Err("NOPROTO unsupported protocol version: use 2 or 3".to_owned()),
        };
        let mut at = 2;
        while at < args.len() {
            match args.word(at).as_str() {
                "AUTH" => {
                    return Err("ERR there are no passwords: use HELLO without AUTH".to_owned());
                }
                "SETNAME" if at + 1 < args.len() => self.set_name(args.get(at + 1))?,
                _ => return Err("ERR syntax error in HELLO".to_owned()),
            }
            at += 2;
        }
        self.is_resp3 = is_resp3;
        Ok(())
    }

    fn set_name(&mut self, name: &[u8]) -> Result<(), String> {
        if name.len() > MAX_NAME_BYTES || !name.iter().all(u8::is_ascii_graphic) {
            return Err("ERR client names cannot contain spaces or special characters".to_owned());
        }
        self.name = name.to_vec();
        Ok(())
    }

    fn reply_client(&mut self, args: Arguments<'_>, out: &mut Vec<u8>) {
        let is_valid_name = match args.word(1).as_str() {
            "SETNAME" => self.set_name(args.get(2)),
            _ => Ok(()),
        };
        let mut encoder = self.encoder(out);
        match (args.word(1).as_str(), is_valid_name) {
            (_, Err(error)) => encoder.error(&error),
            ("SETNAME" | "SETINFO" | "NO-EVICT" | "NO-TOUCH", _) => encoder.simple("OK"),
            ("ID", _) => encoder.integer(self.client_id),
            ("GETNAME", _) if self.name.is_empty() => encoder.null(),
            ("GETNAME", _) => encoder.bulk(&self.name),
            (other, _) => encoder.error(&format!("ERR CLIENT {other} is not supported")),
        }
    }
}

fn write_greeting(encoder: &mut Encoder<'_>, client_id: i64) {
    encoder.map(7);
    for (name, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
        encoder.bulk(name.as_bytes());
        encoder.bulk(value.as_bytes());
    }
    encoder.bulk(b"proto");
    encoder.integer(if encoder.is_resp3 { 3 } else { 2 });
    encoder.bulk(b"id");
    encoder.integer(client_id);
    for (name, value) in [("mode", "standalone"), ("role", "master")] {
        encoder.bulk(name.as_bytes());
        encoder.bulk(value.as_bytes());
    }
    encoder.bulk(b"modules");
    encoder.array(0);
}

/// Clients wait until `loading` is 0.
fn info() -> String {
    format!(
        "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\ncoronet_version:{}\r\n\
         \r\n# Persistence\r\nloading:0\r\n\r\n# Replication\r\nrole:master\r\nconnected_slaves:0\r\n",
        env!("CARGO_PKG_VERSION")
    )
}

/// `redis-benchmark` prints these.
fn write_config(encoder: &mut Encoder<'_>, args: Arguments<'_>) {
    let is_asked = |(name, _): &(&str, &str)| {
        (2..args.len()).any(|at| {
            let pattern = args.word(at).to_lowercase();
            glob::matches(pattern.as_bytes(), name.as_bytes())
        })
    };
    let found: Vec<_> = [("save", ""), ("appendonly", "yes"), ("databases", "1")]
        .into_iter()
        .filter(is_asked)
        .collect();
    encoder.map(found.len());
    for (name, value) in found {
        encoder.bulk(name.as_bytes());
        encoder.bulk(value.as_bytes());
    }
}

fn write_commands<'a>(
    encoder: &mut Encoder<'_>,
    specs: impl ExactSizeIterator<Item = Option<&'a CommandSpec>>,
) {
    encoder.array(specs.len());
    for spec in specs {
        let Some(spec) = spec else {
            encoder.null();
            continue;
        };
        encoder.array(7);
        encoder.bulk(spec.name.to_lowercase().as_bytes());
        encoder.integer(spec.arity);
        encoder.array(1);
        encoder.simple(if spec.is_write { "write" } else { "readonly" });
        let (first, last, step) = spec.keys;
        [first, last, step].into_iter().for_each(|number| encoder.integer(number));
        encoder.array(0); // ACL categories, which clients of RESP3 expect
    }
}
