//! `coronet backup follow`.

use std::time::Duration;

use anstream::eprintln;
use clap::Args;

use super::find_host;
use super::location::RepositoryArgs;
use crate::cli::client::connect;
use crate::common::exit::CliError;
use coronet_backup::follow::Follower;

use crate::common::args::parse_whole_seconds;

#[derive(Debug, Args)]
pub struct FollowArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// Store the changes this often; newer ones are lost if the cluster is lost.
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = |text: &str| parse_whole_seconds(text, 1..=3600))]
    interval: u64,
    /// Count the log as complete while up to this many nodes are down.
    #[arg(long, value_name = "NODES", default_value_t = 0)]
    allow_missing: u16,
}

/// A signal may end the process at any time: the next one resumes after the last segment.
pub async fn run(addr: &str, args: &FollowArgs) -> Result<(), CliError> {
    let follower = Follower {
        client: &connect(addr).await?,
        host: find_host(addr),
        repository: &args.repository.open_for_service().await?,
        interval: Duration::from_secs(args.interval),
        max_missing_nodes: args.allow_missing,
        notify: &|message| eprintln!("{message}"),
    };
    Ok(follower.run().await?)
}
