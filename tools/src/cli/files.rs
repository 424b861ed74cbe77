//! `coronet load` and `coronet verify`.

use std::pin::pin;

use coronet_net::client::{Client, ClientError, ListOptions, Sibling};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::client::{RemoteStore, connect_for};
use super::confirm::confirm_replacement;
use super::{print, print_json};
use crate::common::args::{DurabilityArg, GlobalArgs};
use crate::common::exit::{CliError, Exit};
use crate::common::interrupt;
use crate::files::TreeArgs;
use crate::files::file_reader::{FileContent, FileReader, Source};
use crate::files::load::{LoadArgs, ensure_dir_readable, load_tree};
use crate::files::summary::Summary;
use crate::files::verify::{VerifyArgs, verify_tree};

pub(super) async fn load(global: &GlobalArgs, args: &LoadArgs) -> Result<Exit, CliError> {
    let client = connect(global, &args.tree).await?;
    let store = RemoteStore::new(client.clone(), &args.tree.request, args.durability);
    let max_value = store.max_value(args.tree.max_value);
    if !args.yes {
        confirm_replacement(find_replaced_key(&client, &args.tree, max_value).await)?;
    }
    interrupt::defer_signals();
    print_summary(&load_tree(&store, args, max_value).await?, "stored", &args.tree)
}

pub(super) async fn verify(global: &GlobalArgs, args: &VerifyArgs) -> Result<Exit, CliError> {
    let client = connect(global, &args.tree).await?;
    let store = RemoteStore::new(client, &args.tree.request, DurabilityArg::Durable);
    interrupt::defer_signals();
    let summary = verify_tree(&store, args, store.max_value(args.tree.max_value)).await?;
    print_summary(&summary, "verified", &args.tree)
}

async fn connect(global: &GlobalArgs, tree: &TreeArgs) -> Result<Client, CliError> {
    ensure_dir_readable(&tree.dir)?;
    Ok(connect_for(&global.addr, &tree.request).await?.keyspace(&global.keyspace))
}

/// The first key whose value, type or expiry the load would change.
async fn find_replaced_key(
    client: &Client,
    tree: &TreeArgs,
    max_value: u64,
) -> Result<Option<Vec<u8>>, ClientError> {
    // A read with --lww would hide siblings that the write drops.
    let options = &tree.request.to_options().last_write_wins(false);
    let first_key = ListOptions::new().page_size(1).request(options.clone());
    if matches!(client.list_with(tree.prefix.as_bytes(), first_key).next().await, Ok(None)) {
        return Ok(None);
    }
    let has_ttl = has_ttl(client).await?;
    let compare = async |file: FileContent| {
        let key = [tree.prefix.as_bytes(), &file.relative].concat();
        let is_kept = |stored: &Sibling| {
            let keeps_expiry = has_ttl || stored.expires_at.is_none();
            stored.tombstone
                || (stored.typed.is_none() && stored.value == file.content && keeps_expiry)
        };
        let found = client.get_with(&key, options).await?;
        Ok::<_, ClientError>((!found.siblings.iter().all(is_kept)).then_some(key))
    };
    let reader = FileReader::start(&tree.dir, Source::Tree, max_value);
    let entries = stream::unfold(reader, async |mut reader| Some((reader.next().await?, reader)));
    let files = entries.filter_map(async |entry| entry.ok());
    let results = files.map(compare).buffer_unordered(tree.in_flight.into());
    pin!(results.try_filter_map(async |key| Ok(key))).try_next().await
}

/// Whether the keyspace gives each value an expiry.
async fn has_ttl(client: &Client) -> Result<bool, ClientError> {
    let keyspaces = client.keyspaces().await?.into_iter();
    let mut settings =
        keyspaces.filter(|it| it.id == client.keyspace_id()).flat_map(|it| it.settings);
    Ok(settings
        .any(|(name, value)| name == "ttl" || (name == "compaction" && value.contains("ttl"))))
}

fn print_summary(summary: &Summary, verb: &str, tree: &TreeArgs) -> Result<Exit, CliError> {
    if tree.json {
        print_json(summary)?;
    } else {
        print(format!("{}\n", summary.format_text(verb)).as_bytes())?;
    }
    if interrupt::is_requested() {
        return Err(CliError::new(Exit::Interrupted, "interrupted: repeat it to cover all files"));
    }
    if !summary.is_clean() {
        return Ok(Exit::Data);
    }
    if summary.files == 0 {
        let text = format!("no regular file of {} was {verb}: check the paths", tree.dir.display());
        return Err(CliError::new(Exit::Data, text));
    }
    Ok(Exit::Ok)
}
