//! Which backup, keyspaces and time a restore reads. Where there are two meanings, it refuses.

use std::ops::Range;

use anstream::eprintln;
use coronet_backup::BackupError;
use coronet_backup::catalog::format_time;
use coronet_backup::reader::BackupReader;
use coronet_text::parse_time;

use super::manage::SourceArgs;
use crate::common::exit::CliError;

/// How much of the change logs a restore adds to the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    Backup,
    /// Microseconds since the Unix epoch.
    Time(u64),
    Latest,
}

pub fn parse_until(text: &str) -> Result<Until, &'static str> {
    match (text, parse_time(text)) {
        ("backup", _) => Ok(Until::Backup),
        ("latest", _) => Ok(Until::Latest),
        (_, Some(time)) => Ok(Until::Time(time.as_micros() as u64)),
        _ if parse_time(&format!("{text}Z")).is_some() => {
            Err("the time has no zone: append Z for UTC, or an offset such as +01:00")
        }
        _ => Err("use latest, backup, or a time with its zone as in 2027-01-31T12:00:00Z"),
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Part {
    /// 1 to `count`.
    number: u16,
    count: u16,
}

impl Part {
    pub const ALL: Part = Part { number: 1, count: 1 };

    pub fn is_all(self) -> bool {
        self.count == 1
    }

    pub fn select_partitions(self, partitions: u32) -> Range<u16> {
        let find_end = |number| (partitions * u32::from(number) / u32::from(self.count)) as u16;
        find_end(self.number - 1)..find_end(self.number)
    }
}

pub fn parse_part(text: &str) -> Result<Part, &'static str> {
    let part = text.split_once('/').and_then(|(number, count)| {
        Some(Part { number: number.parse().ok()?, count: count.parse().ok()? })
    });
    part.filter(|part| (1..=part.count).contains(&part.number)).ok_or("use 1/N to N/N, as in 2/4")
}

/// An empty `only` selects all keyspaces. Without `until` they must have no change log.
pub async fn open_selection(
    source: &SourceArgs,
    only: &[String],
    until: Option<Until>,
) -> Result<BackupReader, CliError> {
    let time = if let Some(Until::Time(micros)) = until { Some(micros) } else { None };
    let mut reader = source.open_reader(time).await?;
    let keyspaces = &mut reader.catalog.keyspaces;
    if let Some(name) = only.iter().find(|name| !keyspaces.contains_key(*name)) {
        return Err(BackupError::Unknown(format!("keyspace {name} in the backup")).into());
    }
    keyspaces.retain(|name, _| only.is_empty() || only.contains(name));
    if source.name.is_none() && matches!(until, None | Some(Until::Latest)) {
        check_newest(&reader).await?;
    }
    match until {
        None => check_no_log(&reader).await?,
        Some(Until::Backup) => {}
        Some(Until::Time(_) | Until::Latest) => reader.include_logs(time).await?,
    }
    for (keyspace, log) in reader.logs().iter().filter(|_| until == Some(Until::Latest)) {
        match log.complete_until() {
            0 => eprintln!("keyspace {keyspace} is complete up to the start of the backup"),
            time => eprintln!("keyspace {keyspace} is complete up to {}", format_time(time)),
        }
    }
    Ok(reader)
}

/// After a lost cluster the operator wants the log; after a wrong write or deletion, not all of it.
async fn check_no_log(reader: &BackupReader) -> Result<(), CliError> {
    let Some(keyspace) = reader.find_logged_keyspace().await? else { return Ok(()) };
    Err(CliError::usage(format!(
        "the changes of keyspace {keyspace} since backup {} are logged: pass --until latest to \
         restore them too, --until backup to leave them out, or --until TIME",
        reader.catalog.name
    )))
}

async fn check_newest(reader: &BackupReader) -> Result<(), CliError> {
    let Some((previous, reach)) = reader.find_longer_log().await? else { return Ok(()) };
    let newest = &reader.catalog.name;
    Err(CliError::usage(format!(
        "the log of backup {previous} reaches {}, further than the newer backup {newest}: name \
         {previous} with --until latest for the last logged changes, or name {newest}",
        format_time(reach)
    )))
}
