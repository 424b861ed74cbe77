//! `mutate`: changes a counter, set, register or map.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::{Args, ValueEnum};
use coronet_net::Mutation;
use coronet_net::client::Client;
use coronet_text::format_count;

use super::client::print_reply_info;
use super::key::KeyArg;
use super::options::{WriteArgs, parse_ttl};
use super::print;
use crate::common::exit::{CliError, Exit};

#[derive(Debug, Args)]
pub struct MutateArgs {
    #[command(flatten)]
    key: KeyArg,
    operation: OperationArg,
    /// The amount, members, value or fields of the operation.
    #[arg(allow_negative_numbers = true)]
    operands: Vec<OsString>,
    /// Change this field of a map. Repeat the option for nested maps.
    #[arg(long, value_name = "FIELD")]
    at: Vec<OsString>,
    /// Let the whole key expire after this time: seconds, a time such as `30s` or `2h`, or `never`.
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    ttl: Option<Duration>,
    #[command(flatten)]
    pub write: WriteArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum OperationArg {
    /// Add an amount to a counter, 1 by default.
    Increment,
    /// Add members to a set.
    Add,
    /// Remove members from a set.
    Remove,
    /// Assign one value to a register.
    Assign,
    /// Assign registers in a map, given as pairs of name and value.
    AssignFields,
    /// Remove fields from a map.
    RemoveFields,
    /// Change only the expiry of any value, with --ttl. Exits with code 3 if there is none.
    Touch,
}

impl MutateArgs {
    fn to_mutation(&self) -> Result<Mutation, CliError> {
        let operands: Vec<&[u8]> = self.operands.iter().map(|text| text.as_bytes()).collect();
        let mutation = match (self.operation, operands.as_slice()) {
            (OperationArg::Increment, []) => Mutation::increment(1),
            (OperationArg::Increment, [amount]) => Mutation::increment(parse_amount(amount)?),
            (OperationArg::Add, [_, ..]) => Mutation::add_members(operands),
            (OperationArg::Remove, [_, ..]) => Mutation::remove_members(operands),
            (OperationArg::Assign, [value]) => Mutation::assign(*value),
            (OperationArg::AssignFields, [_, ..]) if operands.len().is_multiple_of(2) => {
                Mutation::assign_fields(
                    operands.as_chunks::<2>().0.iter().map(|pair| (pair[0], pair[1])),
                )
            }
            (OperationArg::RemoveFields, [_, ..]) => Mutation::remove_fields(operands),
            (OperationArg::Touch, []) => Mutation::touch(),
            _ => {
                return Err(CliError::usage(format!(
                    "the operation does not take {}: see `coronet mutate --help`",
                    format_count(operands.len(), "operand")
                )));
            }
        };
        Ok(mutation.at(self.at.iter().map(|field| field.as_bytes())))
    }
}

fn parse_amount(bytes: &[u8]) -> Result<i64, CliError> {
    let text = String::from_utf8_lossy(bytes);
    text.parse()
        .map_err(|_| CliError::usage(format!("the amount is {text:?}: use a 64-bit integer")))
}

pub async fn mutate_value(client: &Client, args: &MutateArgs) -> Result<Exit, CliError> {
    let mut options = args.write.to_options();
    if let Some(ttl) = args.ttl {
        options = options.ttl(ttl);
    }
    let response =
        client.mutate_with(&args.key.to_bytes()?, &args.to_mutation()?, &options).await?;
    print_reply_info(&response.info, args.write.verbose);
    print(format!("{}\n", response.result).as_bytes())?;
    if matches!(args.operation, OperationArg::Touch) && response.result == 0 {
        return Err(CliError::new(Exit::NotFound, "the key has no value: store one first"));
    }
    Ok(Exit::Ok)
}
