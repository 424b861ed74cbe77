//! `coronet import` and `coronet export`.

use coronet_net::client::Client;
// The requests in flight share one task, which tokio's budget would make poll them in vain.
use tokio::task::unconstrained;

use super::confirm::require_consent;
use super::key::parse_key;
use super::{client, print, print_json};
use crate::common::args::{GlobalArgs, RequestArgs};
use crate::common::exit::CliError;
use crate::common::interrupt;
use crate::records::{
    ExportArgs, ImportArgs, export_keys, find_replaced_key, has_keys, import_keys,
};

pub(super) async fn import(global: &GlobalArgs, args: &ImportArgs) -> Result<(), CliError> {
    args.check_options()?;
    let client = connect(global, args.shared.deadline_ms).await?;
    let is_guarded = confirm_replacements(&client, args).await?;
    interrupt::defer_signals();
    let (summary, result) = unconstrained(import_keys(&client, args, is_guarded)).await?;
    if args.json {
        print_json(&summary)?;
    } else {
        print(format!("{summary}\n").as_bytes())?;
    }
    result
}

/// Asks for consent if the import would change stored keys. Returns whether it has to find that
/// out as it goes, because its source is a pipe.
async fn confirm_replacements(client: &Client, args: &ImportArgs) -> Result<bool, CliError> {
    if args.yes || args.keep_existing || args.is_read_only() || !has_keys(client, args).await {
        return Ok(false);
    }
    if !args.can_read_twice() {
        return Ok(true);
    }
    if let Some(loss) = unconstrained(find_replaced_key(client, args)).await? {
        let loss = format!("{loss}, and others may, unless you pass --keep-existing");
        require_consent(&loss, "change them?", false)?;
    }
    Ok(false)
}

pub(super) async fn export(global: &GlobalArgs, args: &ExportArgs) -> Result<(), CliError> {
    args.check_options()?;
    let prefix = parse_key(&args.prefix, args.escaped)?;
    let client = connect(global, args.shared.deadline_ms).await?;
    interrupt::defer_signals();
    unconstrained(export_keys(&client, &prefix, args)).await
}

async fn connect(global: &GlobalArgs, deadline_ms: u32) -> Result<Client, CliError> {
    let request = RequestArgs { deadline_ms, ..RequestArgs::default() };
    let client = client::connect_for(&global.addr, &request).await?;
    Ok(client.keyspace(&global.keyspace))
}
