//! `coronet import` and `coronet export`.

use coronet_net::client::Client;
// The requests in flight share one task, which tokio's budget would make poll them in vain.
use tokio::task::unconstrained;

use super::key::parse_key;
use super::{client, print, print_json};
use crate::common::args::{GlobalArgs, RequestArgs};
use crate::common::exit::CliError;
use crate::common::interrupt;
use crate::records::{ExportArgs, ImportArgs, export_keys, import_keys};

pub(super) async fn import(global: &GlobalArgs, args: &ImportArgs) -> Result<(), CliError> {
    let client = connect(global, args.shared.deadline_ms).await?;
    let (summary, result) = unconstrained(import_keys(&client, args)).await?;
    if args.json {
        print_json(&summary)?;
    } else {
        print(format!("{summary}\n").as_bytes())?;
    }
    result
}

pub(super) async fn export(global: &GlobalArgs, args: &ExportArgs) -> Result<(), CliError> {
    let prefix = parse_key(&args.prefix, args.escaped)?;
    let client = connect(global, args.shared.deadline_ms).await?;
    unconstrained(export_keys(&client, &prefix, args)).await
}

async fn connect(global: &GlobalArgs, deadline_ms: u32) -> Result<Client, CliError> {
    let request = RequestArgs { deadline_ms, ..RequestArgs::default() };
    let client = client::connect_for(&global.addr, &request).await?;
    interrupt::defer_signals();
    Ok(client.keyspace(&global.keyspace))
}
