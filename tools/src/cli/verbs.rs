//! `put`, `get`, `mget`, `delete`, `route` and `ping`.

use std::ffi::OsStr;
use std::io::{IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;

use anstream::eprintln;
use coronet_net::client::{Client, Condition, ConditionalResult, GetResponse, PutResponse};
use coronet_ring::CoreId;
use coronet_text::TypedJson;
use serde::Serialize;

use super::client::print_reply_info;
use super::key::{KeyArg, parse_key};
use super::options::{DeleteArgs, GetArgs, MgetArgs, PutArgs, RouteArgs, WriteArgs};
use super::render::{JsonBytes, ValueJson, encode_token};
use super::{print, print_json};
use crate::bench::histogram::format_micros;
use crate::common::args::DurabilityArg;
use crate::common::exit::{CliError, Exit};

pub async fn put_value(client: &Client, args: &PutArgs) -> Result<Exit, CliError> {
    let key = args.key.to_bytes()?;
    let mut options = args.write.to_options();
    if let Some(ttl) = args.ttl {
        options = options.ttl(ttl);
    }
    let value = read_value(args.value.as_deref(), client.layout().limits().max_value.into())?;
    let condition = args.if_absent.then_some(Condition::Absent).or(args.unchanged.to_condition());
    let result = match condition.or(args.if_present.then_some(Condition::Present)) {
        Some(condition) => {
            refuse_buffered(&args.write)?;
            client.put_if_with(&key, &value, condition, &options).await?
        }
        None => Ok(client.put_with(&key, &value, &options).await?),
    };
    print_write_result(result, &args.key, &args.write, args.json)
}

fn refuse_buffered(write: &WriteArgs) -> Result<(), CliError> {
    match write.durability {
        DurabilityArg::Durable => Ok(()),
        DurabilityArg::Buffered => {
            Err(CliError::usage("a conditional write is always durable: omit --durability"))
        }
    }
}

/// A missing value must not empty the key: it may be an unset variable, or have been parsed as an
/// option.
fn read_value(argument: Option<&OsStr>, limit: u64) -> Result<Vec<u8>, CliError> {
    let piped = match argument {
        Some(value) if value == "-" => return read_standard_input(limit),
        Some(value) => return Ok(value.as_bytes().to_vec()),
        None if std::io::stdin().is_terminal() => Vec::new(),
        None => read_standard_input(limit)?,
    };
    if piped.is_empty() {
        return Err(CliError::usage(
            "no value is given, nothing was stored: use '' for an empty value, - for standard \
             input, and -- before a value that starts with a dash",
        ));
    }
    Ok(piped)
}

/// Fails after `limit` + 1 bytes, before a larger input fills the memory.
fn read_standard_input(limit: u64) -> Result<Vec<u8>, CliError> {
    let mut value = Vec::new();
    let input = std::io::stdin().lock().take(limit + 1);
    let mut input = std::io::BufReader::new(input);
    input.read_to_end(&mut value).map_err(|e| CliError::local("cannot read standard input", &e))?;
    if value.len() as u64 > limit {
        return Err(CliError::new(
            Exit::Usage,
            format!("the value exceeds the limit of {limit} bytes: split it over several keys"),
        ));
    }
    Ok(value)
}

pub async fn delete_key(client: &Client, args: &DeleteArgs) -> Result<Exit, CliError> {
    let (key, options) = (args.key.to_bytes()?, args.write.to_options());
    let result = match args.unchanged.to_condition() {
        Some(condition) => {
            refuse_buffered(&args.write)?;
            client.delete_if_with(&key, condition, &options).await?
        }
        None => Ok(client.delete_with(&key, &options).await?),
    };
    print_write_result(result, &args.key, &args.write, args.json)
}

fn print_write_result(
    result: ConditionalResult,
    key: &KeyArg,
    write: &WriteArgs,
    json: bool,
) -> Result<Exit, CliError> {
    print_reply_info(
        result.as_ref().map_or_else(|found| &found.info, |stored| &stored.info),
        write.verbose,
    );
    let current = match result {
        Ok(stored) => return print_write(key, &stored, json),
        Err(current) => current,
    };
    let (state, can_print) = match current.value() {
        Ok(None) => ("it has no value, `put --if-absent` creates one", true),
        Ok(Some(_)) => ("its current value follows", true),
        Err(_) => ("it has several values, which --json prints", json),
    };
    eprintln!("the condition is false, the key was not written: {state}");
    super::EXIT_ON_CLOSED_OUTPUT.get_or_init(|| Exit::ConditionFailed as u8);
    if can_print {
        print_values(key, current, json)?;
    }
    Ok(Exit::ConditionFailed)
}

#[derive(Serialize)]
struct WriteJson {
    key: JsonBytes,
    hlc: u64,
    context: String,
}

pub(super) fn print_write(
    key: &KeyArg,
    stored: &PutResponse,
    json: bool,
) -> Result<Exit, CliError> {
    if json {
        print_json(&WriteJson {
            key: JsonBytes::of(&key.to_bytes()?),
            hlc: stored.hlc.0,
            context: encode_token(&stored.context),
        })?;
    }
    Ok(Exit::Ok)
}

#[derive(Serialize)]
struct GetJson {
    key: JsonBytes,
    siblings: Vec<SiblingJson>,
    context: String,
    /// No replica of the key was reached, so it may have a value.
    unconfirmed: bool,
}

#[derive(Serialize)]
struct SiblingJson {
    #[serde(flatten)]
    value: ValueJson,
    hlc: u64,
    deleted: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
}

pub async fn get_value(client: &Client, args: &GetArgs) -> Result<Exit, CliError> {
    let (key, options) = (args.key.to_bytes()?, args.read.to_options());
    let found = match args.linearizable {
        true => client.get_linearizable_with(&key, &options).await?,
        false => client.get_with(&key, &options).await?,
    };
    print_reply_info(&found.info, args.verbose);
    if found.info.acks == 0 {
        eprintln!("no replica of the key was reached, so it may have a value");
    }
    let exit = match found.siblings.len() {
        _ if !found.exists() => Exit::NotFound,
        2.. if args.fail_on_siblings => Exit::Siblings,
        _ => Exit::Ok,
    };
    if args.json || exit == Exit::Ok {
        print_values(&args.key, found, args.json)?;
    } else if exit == Exit::Siblings {
        eprintln!("the key has siblings: read them with --json, replace them with `put --context`");
    } else if std::io::stdout().is_terminal() {
        eprintln!("the key has no value");
    }
    Ok(exit)
}

/// Prints the keys that can be read, and then fails with the first error.
pub async fn get_values(client: &Client, args: &MgetArgs) -> Result<Exit, CliError> {
    let keys = args.keys.iter().map(|key| parse_key(key, args.escaped));
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    let mut outcome = Ok(Exit::Ok);
    for (key, found) in keys.iter().zip(client.multi_get_with(&keys, &args.read.to_options()).await)
    {
        match found {
            Ok(found) => print_json(&GetJson::new(key, found))?,
            Err(error) => outcome = outcome.and(Err(error)),
        }
    }
    Ok(outcome?)
}

impl GetJson {
    fn new(key: &[u8], mut found: GetResponse) -> Self {
        found.siblings.sort_by_key(|sibling| std::cmp::Reverse((!sibling.tombstone, sibling.hlc)));
        let siblings = found.siblings.iter().map(|sibling| SiblingJson {
            value: ValueJson::of(sibling),
            hlc: sibling.hlc.0,
            deleted: sibling.tombstone,
            expires_at: sibling
                .expires_at
                .map(|at| humantime::format_rfc3339_millis(at).to_string()),
        });
        GetJson {
            key: JsonBytes::of(key),
            siblings: siblings.collect(),
            context: encode_token(&found.context),
            unconfirmed: found.info.acks == 0,
        }
    }
}

fn print_values(key: &KeyArg, found: GetResponse, json: bool) -> Result<(), CliError> {
    if json {
        print_json(&GetJson::new(&key.to_bytes()?, found))?;
    } else if let Some(typed) = found.typed_value()? {
        print_typed_value(&typed.into())?;
    } else if let Some(value) = found.value()? {
        print(value)?;
        if super::is_output_terminal() && !value.ends_with(b"\n") {
            print(b"\n")?;
        }
    }
    Ok(())
}

fn print_typed_value(json: &TypedJson) -> Result<(), CliError> {
    if let Some(encoding) = json.encoding {
        eprintln!("a string of the value is not UTF-8, so all are in {encoding}");
    }
    print(format!("{}\n", json.value).as_bytes())
}

#[derive(Serialize)]
struct RouteJson {
    key: JsonBytes,
    partition: u16,
    core: u16,
    epoch: u64,
    node: String,
}

pub async fn print_route(client: &Client, args: &RouteArgs) -> Result<Exit, CliError> {
    let route = client.route(&args.key.to_bytes()?).await?;
    let node = format!("{:032x}", route.node_id.0);
    let partition = route.partition.0;
    let core = route.core.0;
    let epoch = route.epoch.0;
    if args.json {
        let key = JsonBytes::of(&args.key.to_bytes()?);
        print_json(&RouteJson { key, partition, core, epoch, node })?;
    } else {
        let line = format!("partition {partition}, core {core} of node {node}, epoch {epoch}\n");
        print(line.as_bytes())?;
    }
    Ok(Exit::Ok)
}

pub async fn ping_cores(client: &Client) -> Result<Exit, CliError> {
    for core in 0..client.layout().cores() {
        let time = client.ping(CoreId(core), b"coronet").await?;
        print(format!("core {core}: {}\n", format_micros(time.as_secs_f64() * 1e6)).as_bytes())?;
    }
    Ok(Exit::Ok)
}
