//! `coronet backup create`.

use anstream::eprintln;
use clap::Args;
use coronet_net::Quorum;
use coronet_text::{format_bytes, format_count};

use super::location::{RepositoryArgs, draw_random};
use super::transport::ClientTransport;
use super::{find_host, run_with_progress};
use crate::cli::admin::parse_rate;
use crate::cli::checkpoint::parse_name;
use crate::cli::{print, print_json};
use crate::common::exit::{CliError, Exit};
use coronet_backup::Transport;
use coronet_backup::catalog::{Catalog, format_time};
use coronet_backup::create::{BackupOptions, BackupProgress, clean_up_nodes, create_backup};
use coronet_backup::follow::fetch_feed_positions;
use coronet_backup::lock::run_locked;

#[derive(Debug, Args)]
pub struct CreateArgs {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// Name the backup; the default is the time.
    #[arg(value_parser = parse_name)]
    name: Option<String>,
    /// Limit what is read from all nodes together; 0 means no limit.
    #[arg(long, default_value = "100MiB/s", value_parser = parse_rate)]
    rate: u64,
    /// Leave out up to this many nodes that are down, stale or damaged. Writes that more nodes have
    /// acknowledged are still included.
    #[arg(long, value_name = "NODES", default_value_t = 0)]
    allow_missing: usize,
    /// Read and write all files again, and share none with earlier backups.
    #[arg(long)]
    full: bool,
    /// Use the repository although its last backup is of another cluster, or of this one at other
    /// addresses.
    #[arg(long)]
    new_cluster: bool,
    /// Print the catalog of the backup as JSON.
    #[arg(long)]
    json: bool,
}

pub async fn run(addr: &str, args: &CreateArgs) -> Result<(), CliError> {
    let transport = ClientTransport::connect(addr, Quorum::default()).await?;
    transport.set_retry_timeout(args.repository.retry_timeout());
    let (repository, object_lock) = args.repository.open_or_create().await?;
    args.repository.create_reserve();
    let time = format_time(transport.wall_micros()).replace(':', "");
    let feeds = fetch_feed_positions(&transport.cluster).await?;
    let options = BackupOptions {
        name: args.name.clone().unwrap_or(time),
        bytes_per_second: args.rate,
        max_missing_nodes: args.allow_missing,
        is_full: args.full,
        object_lock,
        is_new_cluster: args.new_cluster,
        host: find_host(addr),
        feed_positions: feeds.found,
    };
    let progress = BackupProgress::default();
    let work = async {
        let creation = create_backup(&transport, &repository, &options, &progress);
        let created = run_with_progress(creation, || format_progress(&progress)).await;
        for node in clean_up_nodes(&transport, &repository).await {
            eprintln!("{node} may retain a checkpoint until the next backup: see `checkpoint ls`");
        }
        created
    };
    let catalog = run_locked(&repository, draw_random()?, work).await?;
    warn_of_missing_nodes(&catalog);
    if let replaced @ 1.. = progress.replaced_chunks.get() {
        let chunks = format_count(replaced, "damaged chunk");
        eprintln!("replaced {chunks} from the nodes; check the storage of the repository");
    }
    let name = &catalog.name;
    if args.json {
        print_json(&catalog)?;
    } else {
        let nodes = format_count(catalog.nodes.len(), "node");
        let sizes = format_progress(&progress);
        print(format!("created backup {name} of {nodes}: {sizes}\n").as_bytes())?;
    }
    let Some(error) = feeds.failed.values().next() else { return Ok(()) };
    let keyspaces = Vec::from_iter(feeds.failed.keys().map(String::as_str)).join(", ");
    let text = format!(
        "backup {name} exists, but `backup follow` cannot log the changes of {keyspaces}: \
         {error}; create another backup when the feed can be read"
    );
    Err(CliError::new(Exit::Data, text))
}

fn format_progress(progress: &BackupProgress) -> String {
    format!(
        "{} of files, {} read, {} added to the repository",
        format_bytes(progress.total_bytes.get()),
        format_bytes(progress.read_bytes.get()),
        format_bytes(progress.added_bytes.get()),
    )
}

pub fn warn_of_missing_nodes(catalog: &Catalog) {
    let count = catalog.missing_nodes.len();
    if count > 0 {
        let reasons = catalog.missing_nodes.join("; ");
        eprintln!("backup {} may lack writes with W <= {count}: {reasons}", catalog.name);
    }
}
