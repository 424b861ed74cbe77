//! Sends a command through one of the protocols, to any node.

use std::rc::Rc;
use std::time::Duration;

use coronet_front_end::FrontEndProtocol;
use coronet_lsm::env::Env;
use coronet_net::client::host::run_on;
use coronet_net::client::{self, Client, ClientError, RequestOptions, Sibling};
use coronet_net::{Mutation, QuorumMode, TypedValue};
use coronet_ring::keyspace::DEFAULT_NAME;
use coronet_server::node::ConnKind;
use serde_json::Value;

use super::lua::LuaScript;
use super::subject::{Order, Subject, ValueType};
use crate::checkers::commands::{Command, Condition};
pub(super) use crate::cluster::applications::Failure;
use crate::cluster::applications::{Machine, http, resp};
use crate::cluster::requests::{RESPONSE_TIMEOUT, exchange_text, with_timeout};
use crate::cluster::setup::build_address;

/// Stands for several siblings, and for what is no number. No key ever has it.
pub(super) const INVALID_VALUE: i64 = -1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Resp,
    Http,
    Library,
    Lua(LuaScript),
}

/// The result of [`Command`], or `None` if the reply does not have it.
pub(super) type Response = Result<Option<Option<i64>>, Failure>;

pub(super) struct Wire {
    machine: Rc<Machine>,
    library: Option<Client>,
}

impl Wire {
    pub fn new(machine: Rc<Machine>) -> Self {
        Wire { machine, library: None }
    }

    pub async fn send(
        &mut self,
        key: &str,
        subject: Subject,
        command: Command,
        protocol: Protocol,
    ) -> Response {
        let hosts = self.machine.list_running_hosts();
        let host = hosts.get(self.machine.env.random() as usize % hosts.len().max(1));
        let host = *host.ok_or(Failure::without_response(false))?;
        let keyspace = subject.0.describe_keyspace().map_or(DEFAULT_NAME, |(name, _)| name);
        match protocol {
            Protocol::Resp => {
                let lines = format_redis(key, subject.1, command);
                let is_transaction = lines.contains("MULTI");
                let reply = self.exchange_redis(host, keyspace, &lines).await?;
                // The result is that of the first command.
                let first =
                    reply.split_once("\r\n").filter(|_| is_transaction && reply.starts_with('*'));
                decode_redis(first.map_or(&reply, |(_, rest)| rest), command)
            }
            Protocol::Lua(script) => {
                let [by_sha, by_text] = &script.format_lines(key, subject.1, command);
                let first = if script.tries_sha { by_sha } else { by_text };
                let mut reply = self.exchange_redis(host, keyspace, first).await?;
                if reply.starts_with("-NOSCRIPT") {
                    reply = self.exchange_redis(host, keyspace, by_text).await?;
                }
                script.decode_reply(&reply, command)
            }
            Protocol::Http => {
                let request = format_http(&format!("/ks/{keyspace}/kv/{key}"), subject, command);
                let decode = |input: &str| {
                    http::split_response(input)
                        .map(|(status, _, body)| decode_http(status, &body, command))
                };
                self.exchange(host, FrontEndProtocol::Http, &request, decode).await?
            }
            Protocol::Library => {
                let machine = self.machine.clone();
                let call = async {
                    if self.library.is_none() {
                        self.library = Client::connect(build_address(host).to_string()).await.ok();
                    }
                    let client = self.library.as_ref().ok_or(Failure::without_response(false))?;
                    let call = LibraryCall { client: client.keyspace(keyspace), key, subject };
                    Ok(call.send(command).await?)
                };
                run_on(machine, Box::pin(call)).await
            }
        }
    }

    /// Returns the reply to the last line.
    async fn exchange_redis(
        &self,
        host: usize,
        keyspace: &str,
        lines: &str,
    ) -> Result<String, Failure> {
        let lines = format!("SELECT {}\n{lines}", keyspace.strip_prefix("db").unwrap_or("0"));
        let request = resp::encode_lines(&lines);
        let count = lines.lines().count();
        let decode = |input: &str| resp::find_last_reply(input, count).map(str::to_owned);
        self.exchange(host, FrontEndProtocol::Resp, &request, decode).await
    }

    async fn exchange<T>(
        &self,
        host: usize,
        protocol: FrontEndProtocol,
        request: &str,
        decode: impl Fn(&str) -> Option<T>,
    ) -> Result<T, Failure> {
        let stream = self.machine.open_socket(host, ConnKind::FrontEnd(protocol));
        let exchange =
            exchange_text(stream.ok_or(Failure::without_response(false))?, request, decode);
        let response = with_timeout(&self.machine.env, RESPONSE_TIMEOUT, exchange).await;
        response.flatten().ok_or(Failure::without_response(true))
    }
}

pub(super) fn to_millis(nanos: u64) -> u128 {
    Duration::from_nanos(nanos).as_millis()
}

pub(super) fn parse_number(text: &str) -> i64 {
    text.parse().unwrap_or(INVALID_VALUE)
}

/// One command per line.
fn format_redis(key: &str, value_type: ValueType, command: Command) -> String {
    match command {
        Command::Get if value_type == ValueType::Set => format!("SMEMBERS {key}"),
        Command::Get => format!("GET {key}"),
        Command::Increment(None) => format!("INCR {key}"),
        Command::Increment(Some(time)) => {
            format!("MULTI\nINCR {key}\nPEXPIRE {key} {} NX\nEXEC", to_millis(time))
        }
        Command::Set(value, condition, lifetime) => {
            let mut line = format!("SET {key} {value}");
            match condition {
                Condition::Always => {}
                Condition::Absent => line += " NX",
                Condition::Present => line += " XX",
                Condition::Equal(old) => line += &format!(" IFEQ {old}"),
            }
            line.extend(lifetime.map(|time| format!(" PX {}", to_millis(time))));
            line
        }
        Command::Delete(_) => format!("DEL {key}"),
        Command::Expire(Some(time)) => format!("PEXPIRE {key} {}", to_millis(time)),
        Command::Expire(None) => format!("PERSIST {key}"),
        Command::AddMember(member) => format!("SADD {key} {member}"),
        Command::RemoveMember(member) => format!("SREM {key} {member}"),
    }
}

pub(super) fn decode_redis(reply: &str, command: Command) -> Response {
    let mut lines = reply.lines();
    let result = match lines.next().unwrap_or_default().split_at_checked(1) {
        Some(("-", text)) => return Err(Failure::from_text(text)),
        _ if command == Command::Delete(Condition::Always) => return Ok(None),
        Some(("$", "-1")) if command == Command::Get => None,
        Some(("$", "-1")) => Some(0),
        Some(("$", _)) => lines.next().map(parse_number),
        Some(("+", "OK")) => Some(1),
        Some((":", digits)) => Some(parse_number(digits)),
        Some(("*", _)) => {
            let members = lines.skip(1).step_by(2).map(|member| 1 << parse_number(member));
            members.reduce(|all, member| all | member)
        }
        _ => panic!("invalid RESP reply {reply:?}"),
    };
    Ok(Some(result))
}

fn format_http(path: &str, subject: Subject, command: Command) -> String {
    let mut lines = vec!["Host: localhost".to_owned(), "Quorum-Mode: strict".to_owned()];
    let (method, body) = match command {
        Command::Get => {
            lines.extend((subject.0 == Order::Redis).then(|| "Linearizable: true".to_owned()));
            ("GET", String::new())
        }
        Command::Set(value, condition, lifetime) => {
            lines.extend(lifetime.map(|time| format!("TTL: {}ms", to_millis(time))));
            lines.extend((condition == Condition::Absent).then(|| "If-None-Match: *".to_owned()));
            lines.extend((condition == Condition::Present).then(|| "If-Match: *".to_owned()));
            ("PUT", format!(r#"{{"value":"{value}"}}"#))
        }
        Command::Delete(_) => ("DELETE", String::new()),
        Command::Increment(_) => ("PATCH", r#"{"increment":1}"#.to_owned()),
        _ => unreachable!("HTTP has no {command:?}"),
    };
    let (head, len) = (lines.join("\r\n"), body.len());
    format!("{method} {path} HTTP/1.1\r\n{head}\r\nContent-Length: {len}\r\n\r\n{body}")
}

fn decode_http(status: u16, json: &Value, command: Command) -> Response {
    let to_number = |value: &Value| value.as_i64().or(value.as_str().map(parse_number));
    Ok(match (status, command) {
        (200, Command::Get) => Some(to_number(&json["value"]).or(Some(INVALID_VALUE))),
        (200, Command::Increment(_)) => Some(to_number(&json["result"])),
        (200, Command::Delete(_)) => None,
        (200, _) => Some(Some(1)),
        (300, _) => Some(Some(INVALID_VALUE)),
        (404, Command::Get) if json.get("context").is_some() => Some(None),
        (412, _) => Some(Some(0)),
        _ => return Err(http::decode_failure(status, json)),
    })
}

struct LibraryCall<'a> {
    client: Client,
    key: &'a str,
    subject: Subject,
}

impl LibraryCall<'_> {
    async fn send(&self, command: Command) -> Result<Option<Option<i64>>, ClientError> {
        let (client, key) = (&self.client, self.key.as_bytes());
        let mut options = RequestOptions::new().quorum_mode(QuorumMode::Strict);
        let result = match command {
            Command::Get if self.subject.0 == Order::Redis => {
                decode_siblings(&client.get_linearizable(key).await?.siblings)
            }
            Command::Get => decode_siblings(&client.get_with(key, &options).await?.siblings),
            Command::Set(value, condition, lifetime) => {
                if let Some(time) = lifetime {
                    options = options.ttl(Duration::from_nanos(time));
                }
                let value = value.to_string().into_bytes();
                let condition = match condition {
                    Condition::Absent => client::Condition::Absent,
                    Condition::Present => client::Condition::Present,
                    _ => {
                        return client.put_with(key, &value, &options).await.map(|_| Some(Some(1)));
                    }
                };
                Some(client.put_if_with(key, &value, condition, &options).await?.is_ok().into())
            }
            Command::Delete(_) => return client.delete_with(key, &options).await.map(|_| None),
            Command::Increment(_) => {
                Some(client.mutate_with(key, &Mutation::increment(1), &options).await?.result)
            }
            _ => unreachable!("the library has no {command:?}"),
        };
        Ok(Some(result))
    }
}

fn decode_siblings(siblings: &[Sibling]) -> Option<i64> {
    match siblings {
        [] => None,
        [Sibling { typed: Some(TypedValue::Counter(count)), .. }] => Some(*count),
        [only] => Some(parse_number(&String::from_utf8_lossy(&only.value))),
        _ => Some(INVALID_VALUE),
    }
}
