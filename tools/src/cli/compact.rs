//! `coronet compact`: rewrites keyspaces, one after the other, and waits for the end.

use std::io::IsTerminal as _;
use std::time::Duration;

use anstream::{eprint, eprintln};
use clap::Args;
use coronet_net::client::{Client, RequestOptions};
use coronet_net::codec::{AdminRequest, StatsReply};
use coronet_text::format_bytes;
use serde::Serialize;

use super::{print, print_json};
use crate::common::exit::{CliError, Exit};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub struct CompactArgs {
    /// Rewrite only this keyspace. Defaults to that of --keyspace, or else to all.
    #[arg(value_name = "KEYSPACE")]
    pub name: Option<String>,
    /// Rewrite on all nodes at once, instead of on the node of --addr.
    #[arg(long)]
    all_nodes: bool,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

/// Sizes are those of SSTables and blob files.
#[derive(Serialize)]
struct Rewritten {
    keyspace: String,
    bytes_before: u64,
    bytes_after: u64,
}

/// `selected`: the keyspace of `--keyspace` or its variable, which the argument overrides.
pub(super) async fn compact_keyspaces(
    client: &Client,
    args: &CompactArgs,
    selected: Option<&String>,
) -> Result<(), CliError> {
    let mut names: Vec<_> = client.keyspaces().await?.into_iter().map(|it| it.name).collect();
    if let Some(name) = args.name.as_ref().or(selected) {
        if !names.contains(name) {
            let text = format!("there is no keyspace {name:?}: see `coronet keyspace ls`");
            return Err(CliError::new(Exit::Unavailable, text));
        }
        names = vec![name.clone()];
    }
    let mut results = Vec::new();
    for name in names {
        let result = compact_keyspace(client, name, args.all_nodes).await?;
        if !args.json {
            let [before, after] = [result.bytes_before, result.bytes_after].map(format_bytes);
            print(format!("{}: {before} before, {after} now\n", result.keyspace).as_bytes())?;
        }
        results.push(result);
    }
    if args.json { print_json(&results) } else { Ok(()) }
}

async fn compact_keyspace(
    client: &Client,
    keyspace: String,
    is_for_all_nodes: bool,
) -> Result<Rewritten, CliError> {
    let send = async |starts| {
        let request = AdminRequest::Compact { keyspace: &keyspace, is_for_all_nodes, starts };
        client.admin(request, &RequestOptions::new()).await
    };
    let get = |reply: &StatsReply, name| reply.get(name).unwrap_or(0);
    let mut reply = send(true).await?;
    let bytes_before = get(&reply, "disk_bytes");
    let shows_progress = std::io::stderr().is_terminal();
    while get(&reply, "cores_running") > 0 {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        reply = send(false).await?;
        if shows_progress {
            eprint!("\r{keyspace}: {} left to read    ", format_bytes(get(&reply, "bytes_left")));
        }
    }
    if shows_progress {
        eprintln!();
    }
    if get(&reply, "cores_done") < get(&reply, "cores") {
        let text = format!(
            "a node has restarted or joined, so {keyspace} is not wholly rewritten: run the command again"
        );
        return Err(CliError::new(Exit::Unavailable, text));
    }
    Ok(Rewritten { bytes_after: get(&reply, "disk_bytes"), keyspace, bytes_before })
}
