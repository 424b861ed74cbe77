//! `coronet checkpoint`: creates, lists and removes the checkpoints of one node.

use clap::{Args, Subcommand};
use coronet_net::client::Client;
use coronet_net::codec::AdminRequest;
use coronet_text::{format_bytes, format_count};

use super::admin::{print_reply, send_admin_request};
use super::{print, print_json};
use crate::common::exit::{CliError, Exit};
use crate::common::html::Table;

#[derive(Debug, Args)]
#[command(arg_required_else_help = true)]
pub struct CheckpointArgs {
    #[command(subcommand)]
    command: Option<CheckpointCommand>,
    /// Create this checkpoint; short for `create NAME`.
    #[arg(value_parser = parse_name)]
    name: Option<String>,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum CheckpointCommand {
    /// Create DATA_DIR/checkpoints/NAME.
    Create(NameArg),
    /// List the checkpoints. Sizes include SSTables that they share with the node and each other.
    #[command(visible_alias = "list")]
    Ls,
    /// Remove a checkpoint, complete or not.
    #[command(visible_aliases = ["remove", "delete"])]
    Rm(NameArg),
}

#[derive(Debug, Args)]
struct NameArg {
    /// Name of the checkpoint: letters, digits, `.`, `_` and `-`.
    #[arg(value_parser = parse_name)]
    name: String,
}

pub(super) fn parse_name(text: &str) -> Result<String, String> {
    if coronet_net::codec::is_valid_checkpoint_name(text) {
        return Ok(text.to_owned());
    }
    let limit = coronet_net::codec::MAX_CHECKPOINT_NAME_BYTES;
    Err(format!("use 1 to {limit} letters, digits, `.`, `_` or `-`, not starting with a dot"))
}

pub async fn run(client: &Client, args: &CheckpointArgs) -> Result<Exit, CliError> {
    match (&args.command, &args.name) {
        (Some(CheckpointCommand::Create(NameArg { name })), None) | (None, Some(name)) => {
            create_checkpoint(client, name, args.json).await?;
        }
        (Some(CheckpointCommand::Ls), None) => list_checkpoints(client, args.json).await?,
        (Some(CheckpointCommand::Rm(NameArg { name })), None) => {
            let reply = send_admin_request(client, AdminRequest::RemoveCheckpoint { name }).await?;
            print_reply(&reply, args.json, format!("removed checkpoints/{name}\n"))?;
        }
        (None, None) | (Some(_), Some(_)) => {
            return Err(CliError::usage("use `checkpoint create NAME`, `ls` or `rm NAME`"));
        }
    }
    Ok(Exit::Ok)
}

async fn create_checkpoint(client: &Client, name: &str, json: bool) -> Result<(), CliError> {
    let reply = send_admin_request(client, AdminRequest::Checkpoint { name }).await?;
    let get = |name: &str| reply.get(name).unwrap_or(0);
    let text = format!(
        "created checkpoints/{name}: {} ({}, hard links) and {} of WAL\n",
        format_count(get("tables"), "SSTable"),
        format_bytes(get("linked_bytes")),
        format_bytes(get("copied_bytes"))
    );
    print_reply(&reply, json, text)
}

async fn list_checkpoints(client: &Client, json: bool) -> Result<(), CliError> {
    let reply = send_admin_request(client, AdminRequest::ListCheckpoints).await?;
    let mut table = Table::new(&["name", "size", "state"]);
    for (counter, bytes) in &reply.counters {
        let Some(name) = counter.strip_prefix("bytes.") else { continue };
        let is_complete = reply.get(&format!("complete.{name}")) == Some(1);
        if json {
            print_json(
                &serde_json::json!({"name": name, "bytes": bytes, "complete": is_complete}),
            )?;
        }
        let state = if is_complete { "complete" } else { "incomplete" };
        table.add_row([name.to_owned(), format_bytes(*bytes), state.to_owned()]);
    }
    if json { Ok(()) } else { print(table.format_text().as_bytes()) }
}
