//! The commands on keys, which need nothing but a client. The shell runs them on its own.

use coronet_net::client::Client;

use super::options::Command;
use super::{listing, mutate, verbs};
use crate::common::args::RequestArgs;
use crate::common::exit::{CliError, Exit};

/// `None` for all other commands.
pub fn find_request(command: &Command) -> Option<&RequestArgs> {
    Some(match command {
        Command::Put(args) => &args.write.request,
        Command::Get(args) => &args.read.request,
        Command::Mget(args) => &args.read.request,
        Command::Delete(args) => &args.write.request,
        Command::Mutate(args) => &args.write.request,
        Command::Ls(args) => &args.read.request,
        _ => return None,
    })
}

pub async fn run(client: &Client, command: &Command) -> Result<Exit, CliError> {
    match command {
        Command::Put(args) => verbs::put_value(client, args).await,
        Command::Get(args) => verbs::get_value(client, args).await,
        Command::Mget(args) => verbs::get_values(client, args).await,
        Command::Delete(args) => verbs::delete_key(client, args).await,
        Command::Mutate(args) => mutate::mutate_value(client, args).await,
        Command::Ls(args) => listing::list_keys(client, args).await,
        _ => unreachable!("is no command on keys"),
    }
}
