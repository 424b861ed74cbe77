//! `coronet scrub` and `accept-loss`: operations on one node.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::time::Duration;

use anstream::{eprint, eprintln};
use clap::Args;
use coronet_net::client::{Client, RequestOptions};
use coronet_net::codec::{AdminRequest, StatsReply};
use coronet_text::format_bytes;

use super::{print, print_json};
use crate::common::args::parse_size;
use crate::common::exit::{CliError, Exit};

/// Allows for the slowest job, a checkpoint, which copies the WAL and links every SSTable.
pub(super) const ADMIN_TIMEOUT: Duration = Duration::from_secs(600);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("what").required(true).multiple(true))]
pub struct ScrubArgs {
    /// Set the read rate of all cores together until the node restarts: bytes per second, or with a
    /// unit as in 10MiB/s. 0 stops the scrub.
    #[arg(long, value_name = "RATE", value_parser = parse_rate, group = "what")]
    pub rate: Option<u64>,
    /// Start a pass over all SSTables now.
    #[arg(long, group = "what")]
    pub now: bool,
    /// Wait for the end of the pass and show its progress. Exits with code 8 if keys are
    /// quarantined then.
    #[arg(long, requires = "now")]
    pub wait: bool,
    /// Print the reply as JSON.
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
pub struct AcceptLossArgs {
    /// Confirm that the data is lost: reads of the quarantined keys no longer fail.
    #[arg(long)]
    pub yes: bool,
    /// Print the reply as JSON.
    #[arg(long)]
    pub json: bool,
}

/// Returns bytes per second.
pub(super) fn parse_rate(text: &str) -> Result<u64, String> {
    parse_size(text.strip_suffix("/s").unwrap_or(text))
}

pub(super) async fn send_admin_request(
    client: &Client,
    action: AdminRequest<'_>,
) -> Result<StatsReply, CliError> {
    let options = RequestOptions::new().timeout(ADMIN_TIMEOUT);
    Ok(client.admin(action, &options).await?)
}

pub(super) fn print_reply(reply: &StatsReply, json: bool, text: String) -> Result<(), CliError> {
    if json {
        let numbers: BTreeMap<_, _> = reply.counters.iter().cloned().collect();
        return print_json(&numbers);
    }
    print(text.as_bytes())
}

pub async fn control_scrub(client: &Client, args: &ScrubArgs) -> Result<Exit, CliError> {
    if let Some(rate) = args.rate {
        let reply = send_admin_request(client, AdminRequest::ScrubRate(rate)).await?;
        let set = reply.get("scrub_bytes_per_second").unwrap_or(0);
        print_reply(
            &reply,
            args.json,
            format!("the scrub reads {} per second\n", format_bytes(set)),
        )?;
    }
    if !args.now {
        return Ok(Exit::Ok);
    }
    let before = client.stats().await?.get("engine.scrub_passes").unwrap_or(0);
    let reply = send_admin_request(client, AdminRequest::ScrubNow).await?;
    print_reply(&reply, args.json, "started a pass over all SSTables\n".to_owned())?;
    if !args.wait {
        return Ok(Exit::Ok);
    }
    let target = before + reply.get("scrub_passes_started").unwrap_or(0);
    let shows_progress = std::io::stderr().is_terminal();
    let stats = loop {
        let stats = client.stats().await?;
        if stats.get("engine.scrub_passes").unwrap_or(0) >= target {
            break stats;
        }
        if shows_progress {
            eprint!(
                "\r{:>11} left",
                format_bytes(stats.get("engine.scrub_remaining_bytes").unwrap_or(0))
            );
        }
        tokio::time::sleep(PROGRESS_INTERVAL).await;
    };
    if shows_progress {
        eprintln!();
    }
    let quarantined = stats.get("engine.quarantined_ranges").unwrap_or(0);
    print(format!("the pass is complete; {quarantined} key ranges are quarantined\n").as_bytes())?;
    if quarantined == 0 {
        return Ok(Exit::Ok);
    }
    print(
        b"this node cannot serve these keys until other replicas restore them; see \
          docs/operating/DAMAGE.md\n",
    )?;
    Ok(Exit::Data)
}

pub async fn accept_loss(client: &Client, args: &AcceptLossArgs) -> Result<Exit, CliError> {
    let reply = send_admin_request(client, AdminRequest::AcceptLoss).await?;
    let ranges = reply.get("accepted_ranges").unwrap_or(0);
    print_reply(&reply, args.json, format!("accepted the loss of {ranges} key ranges\n"))?;
    if ranges == 0 {
        return Err(CliError::usage(
            "this node has no quarantined keys: pass the --addr of the node that `coronet status` names",
        ));
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_with_unit_parses_to_bytes_per_second() {
        assert_eq!(parse_rate("0"), Ok(0));
        assert_eq!(parse_rate("1000B/s"), Ok(1000));
        assert_eq!(parse_rate("10MiB/s"), Ok(10 << 20));
        assert_eq!(parse_rate("2 GiB"), Ok(2 << 30));
        assert_eq!(parse_rate("1GB/s"), Ok(1_000_000_000));
        for bad in ["", "MiB", "-1", "1,5MiB", "99999999999GiB"] {
            assert!(parse_rate(bad).is_err(), "{bad}");
        }
    }
}
