//! `coronet restore`.

use std::ffi::OsString;

use anstream::eprintln;
use clap::Args;
use coronet_net::Quorum;
use coronet_ring::keyspace::DEFAULT_NAME;
use coronet_text::{escape_bytes, format_count};

use super::definitions::restore_definitions;
use super::location::draw_random;
use super::manage::SourceArgs;
use super::run_with_progress;
use super::selection::{Part, Until, open_selection, parse_part, parse_until};
use super::transport::ClientTransport;
use crate::cli::admin::parse_rate;
use crate::cli::confirm::require_consent;
use crate::cli::region::restore::{FillTarget, has_partners, wait_for_partners};
use crate::cli::{print, print_json};
use crate::common::exit::{CliError, Exit};
use coronet_backup::catalog::Catalog;
use coronet_backup::reader::BackupReader;
use coronet_backup::restore::{
    RestoreClock, RestoreOptions, RestoreProgress, has_live_key, restore_with_clock,
};
use coronet_backup::{Destination, Transport};

#[derive(Debug, Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// Include the logged changes up to this time, as in 2027-01-31T12:00:00Z; all with `latest`,
    /// none with `backup`. A backup with a change log needs it, except for a copy with --into.
    #[arg(long, value_name = "TIME", value_parser = parse_until)]
    until: Option<Until>,
    /// Restore only these keyspaces.
    #[arg(long, value_name = "KEYSPACE,..", value_delimiter = ',')]
    only: Vec<String>,
    /// Restore the one keyspace of --only under this name.
    #[arg(long, value_name = "KEYSPACE", requires = "only")]
    into: Option<String>,
    /// Restore only the keys with this prefix.
    #[arg(long)]
    prefix: Option<OsString>,
    /// Replace other values that the cluster has for a key of the backup.
    #[arg(long)]
    pub overwrite: bool,
    /// Exit with code 0, not 8, if keys are left out because the cluster has other values for them.
    #[arg(long, conflicts_with = "overwrite")]
    keep_existing: bool,
    /// Fill a new region from a backup of this other region, after `coronet region add` in both.
    /// Keys that have changed there since are left to the relay.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["into", "overwrite"])]
    from_region: Option<String>,
    /// Do not wait for the writes of other regions. A value that has yet to arrive becomes a
    /// sibling of the restored one, and such counters add up.
    #[arg(long, conflicts_with = "from_region")]
    without_regions: bool,
    /// Confirm that --overwrite replaces later writes.
    #[arg(long)]
    yes: bool,
    /// Read and write a majority of the replicas instead of all, so that a node may be down.
    #[arg(long)]
    majority: bool,
    /// Limit the keys and values that are written; 0 means no limit.
    #[arg(long, default_value = "100MiB/s", value_parser = parse_rate)]
    rate: u64,
    /// Restore only part I of N; run all parts at once for speed.
    #[arg(long, value_name = "I/N", default_value = "1/1", value_parser = parse_part)]
    part: Part,
    /// Print the numbers of keys as JSON.
    #[arg(long)]
    json: bool,
}

/// Refuses the global option `keyspace` without --only, because it does not narrow a restore.
pub async fn run(addr: &str, keyspace: &str, args: &RestoreArgs) -> Result<Exit, CliError> {
    if keyspace != DEFAULT_NAME && args.only.is_empty() {
        return Err(CliError::usage(
            "CORONET_KEYSPACE does not limit a restore: use --only, or unset it",
        ));
    }
    let mut reader = open_backup(args).await?;
    let transport = connect_target(addr, args).await?;
    transport.set_retry_timeout(args.source.repository.retry_timeout());
    let method = match &args.from_region {
        Some(name) => {
            prepare_fill(FillTarget::find(addr, name).await?, &transport, &reader).await?
        }
        None => prepare_writes(&transport, &reader, args).await?,
    };
    let options = RestoreOptions {
        run_id: draw_random()?,
        prefix: args.prefix.clone().unwrap_or_default().into_encoded_bytes(),
        into: args.into.clone(),
        overwrite: args.overwrite,
        bytes_per_second: args.rate,
    };
    let progress = RestoreProgress::default();
    let name = reader.catalog.name.clone();
    let restore = async {
        match &method {
            Method::Fill(target) => {
                target.fill_objects(&transport, &reader, &options, &progress).await?;
            }
            Method::Write(clock) => {
                restore_with_clock(&transport, &reader, &options, &progress, Some(clock)).await?;
            }
        }
        if progress.count_keys() > 0 || args.part.is_all() {
            return Ok(progress.count_keys() > 0);
        }
        // A part may be empty if another one is not.
        reader.partitions = Part::ALL.select_partitions(reader.catalog.partitions);
        let now = transport.wall_micros() / 1000;
        Ok::<_, CliError>(has_live_key(&reader, &options.prefix, now).await?)
    };
    let describe = || format!("backup {name}: {}", format_progress(&progress));
    let result = run_with_progress(Box::pin(async { Ok(restore.await) }), describe).await;
    let result = result.unwrap_or_else(|error| Err(error.into()));
    let has_keys =
        result.inspect_err(|_| eprintln!("{} so far; a restore is safe to repeat", describe()))?;
    if let Some(name) = &args.from_region {
        eprintln!("`coronet region relay` brings what {name} has written since the backup");
    }
    match args.json {
        true => print_json(&progress)?,
        false => print(format!("{}\n", describe()).as_bytes())?,
    }
    if !has_keys {
        return Err(describe_empty_selection(&reader.catalog, &options.prefix));
    }
    check_completeness(&progress, args).map(|()| Exit::Ok)
}

fn describe_empty_selection(catalog: &Catalog, prefix: &[u8]) -> CliError {
    let name = &catalog.name;
    let keyspaces = Vec::from_iter(catalog.keyspaces.keys().map(String::as_str)).join(", ");
    let keys = match prefix {
        [] => "no key".to_owned(),
        _ => format!("no key with the prefix \"{}\"", escape_bytes(prefix)),
    };
    let text = format!(
        "backup {name} has {keys} in {keyspaces}, apart from deleted and expired ones: check the \
         selection, or choose an earlier backup or time"
    );
    CliError::new(Exit::NotFound, text)
}

/// Fails if a key was left out, unless the operator or a relay takes care of it.
fn check_completeness(progress: &RestoreProgress, args: &RestoreArgs) -> Result<(), CliError> {
    let mut causes = Vec::new();
    if let Some(key) = progress.first_too_large.get() {
        causes.push(format!(
            "skipped {}, first \"{}\": raise limits.key and limits.value, then repeat",
            format_count(progress.too_large.get(), "key"),
            escape_bytes(key)
        ));
    }
    if progress.kept.get() > 0 && !args.keep_existing && args.from_region.is_none() {
        let advice = match args.overwrite {
            true => "clients have written them during the restore, so stop those and repeat",
            false => "--overwrite replaces them, --keep-existing accepts them",
        };
        let keys = format_count(progress.kept.get(), "key");
        causes.push(format!("left out {keys} with other values in the cluster: {advice}"));
    }
    if causes.is_empty() { Ok(()) } else { Err(CliError::new(Exit::Data, causes.join("; "))) }
}

/// How the objects reach the target.
enum Method<'a> {
    /// As client writes, under new actors.
    Write(RestoreClock),
    /// As imports from a partner, with their dots.
    Fill(Box<FillTarget<'a>>),
}

async fn prepare_writes(
    transport: &ClientTransport,
    reader: &BackupReader,
    args: &RestoreArgs,
) -> Result<Method<'static>, CliError> {
    if args.overwrite {
        let loss = "this replaces the values that the keys of the backup have got since";
        require_consent(loss, "restore the backup?", args.yes)?;
    }
    eprintln!(
        "warning: keys that were deleted after the backup return; a counter that a client, a hint \
         or another restore writes meanwhile can restart from 0 or count twice"
    );
    let has_partners = has_partners(&transport.cluster).await?;
    let clock = RestoreClock::open(&transport.cluster, has_partners).await?;
    restore_definitions(transport, &reader.catalog, args.into.as_deref()).await?;
    if has_partners && !args.without_regions {
        wait_for_partners(&transport.cluster).await?;
    }
    Ok(Method::Write(clock))
}

async fn prepare_fill<'a>(
    target: FillTarget<'a>,
    transport: &ClientTransport,
    reader: &BackupReader,
) -> Result<Method<'a>, CliError> {
    let names = reader.catalog.keyspaces.keys().map(String::as_str);
    let (replicated, others): (Vec<_>, Vec<_>) = names.partition(|name| target.is_replicated(name));
    if !others.is_empty() {
        let advice = match replicated.is_empty() {
            true => "restore without --from-region".to_owned(),
            false => format!("fill the others with --only {}", replicated.join(",")),
        };
        let others = others.join(", ");
        return Err(CliError::usage(format!(
            "the other region does not replicate {others}: {advice}"
        )));
    }
    restore_definitions(transport, &reader.catalog, None).await?;
    Ok(Method::Fill(Box::new(target)))
}

async fn open_backup(args: &RestoreArgs) -> Result<BackupReader, CliError> {
    if args.into.is_some() && args.only.len() > 1 {
        return Err(CliError::usage("--into renames one keyspace: name only one with --only"));
    }
    // --into makes a copy of the saved state, and a relay brings a region the later changes.
    let has_one_meaning = args.into.is_some() || args.from_region.is_some();
    let until = args.until.or(has_one_meaning.then_some(Until::Backup));
    let mut reader = open_selection(&args.source, &args.only, until).await?;
    reader.partitions = args.part.select_partitions(reader.catalog.partitions);
    Ok(reader)
}

/// Fails immediately if a node is down, instead of after a key has used up its retries.
async fn connect_target(addr: &str, args: &RestoreArgs) -> Result<ClientTransport, CliError> {
    if args.majority {
        return Ok(ClientTransport::connect(addr, Quorum::MAJORITY).await?);
    }
    let transport = ClientTransport::connect(addr, Quorum::ALL).await?;
    let members = transport.fetch_status(Destination::Contact).await?.members;
    for member in members.iter().filter(|member| member.partitions > 0) {
        transport.fetch_status(Destination::Node(member)).await.map_err(|error| {
            let address = &member.address;
            let text = format!("node {address} is down ({error}): start it, or pass --majority");
            CliError::new(Exit::Unavailable, text)
        })?;
    }
    Ok(transport)
}

fn format_progress(progress: &RestoreProgress) -> String {
    format!(
        "{} restored, {} already equal, {} kept",
        format_count(progress.restored.get(), "key"),
        progress.equal.get(),
        progress.kept.get()
    )
}
