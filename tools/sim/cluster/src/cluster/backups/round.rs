//! One backup and three restores: into an empty keyspace, after changes, and over these changes.

use coronet_lsm::env::Env;
use coronet_net::codec::{DeleteBody, GetReply, PutBody, PutReply, Request};
use coronet_net::{Quorum, RequestHeader};
use futures_util::future::join_all;

use super::BackupOperator;
use coronet_backup::create::{BackupOptions, clean_up_nodes, create_backup};
use coronet_backup::reader::BackupReader;
use coronet_backup::restore::{RestoreOptions, restore_objects};
use coronet_backup::{Destination, Repository, Result, Transport};

pub(super) const SOURCE_KEYSPACE: &str = "backed-up";
pub const TARGET_KEYSPACE: &str = "restored";
/// Large enough for the keys of a run to fill several SSTables.
pub(super) const VALUE_BYTES: usize = 1000;
/// Covers each of the 4 ways to write a key with each of the 3 ways to change it.
const KEYS_PER_ROUND: usize = 12;
const CACHE_BYTES: u64 = 1 << 30;

/// A key whose writes were all acknowledged. Each value repeats one byte.
#[derive(Clone)]
struct KnownKey {
    number: usize,
    key: Vec<u8>,
    /// The repeated byte of each sibling, sorted.
    values: Vec<u8>,
}

pub(super) struct Round<'a> {
    pub operator: &'a BackupOperator,
    pub number: u32,
}

impl Round<'_> {
    /// Name of the backup, and prefix of the round's keys.
    fn name(&self) -> String {
        format!("round-{}", self.number)
    }

    fn format_key(&self, number: usize) -> Vec<u8> {
        format!("{}/{number}", self.name()).into_bytes()
    }

    pub fn list_keys(&self) -> Vec<Vec<u8>> {
        (0..KEYS_PER_ROUND).map(|number| self.format_key(number)).collect()
    }

    pub async fn run(&self, repository: &Repository) -> Result<()> {
        let written = join_all((0..KEYS_PER_ROUND).map(|number| self.write_key(number))).await;
        let mut saved: Vec<_> = written.into_iter().flatten().collect();
        let reader = self.take_backup(repository).await?;
        self.restore_backup(&reader, false).await?;
        self.check_keys(&saved, "the first restore").await?;

        let changed = join_all(saved.iter().map(|known| self.change_key(known))).await;
        let changed: Vec<_> = changed.into_iter().flatten().collect();
        saved.retain(|known| changed.iter().any(|changed| changed.key == known.key));
        if self.number % 2 == 1 {
            self.operator.sleep_in_bursts(self.operator.aging_time).await;
        }
        self.restore_backup(&reader, false).await?;
        self.check_keys(&changed, "the repeated restore").await?;

        self.restore_backup(&reader, true).await?;
        saved.retain(|known| !known.values.is_empty());
        self.check_keys(&saved, "the overwriting restore").await
    }

    /// Leaves one value, a replaced one, two siblings or a deletion, with W = 1.
    async fn write_key(&self, number: usize) -> Option<KnownKey> {
        let key = self.format_key(number);
        let absent = self.call_source(&Request::Get { key: &key }).await?;
        let absent = GetReply::decode(&absent).ok()?.context();
        let first = self.call_source(&build_put(&key, absent, &[1; VALUE_BYTES])).await?;
        let context = PutReply::decode(&first).ok()?.context;
        let (request, values) = match number % 4 {
            0 => return Some(KnownKey { number, key, values: vec![1] }),
            1 => (build_put(&key, context, &[2; VALUE_BYTES]), vec![2]),
            2 => (build_put(&key, absent, &[2; VALUE_BYTES]), vec![1, 2]),
            _ => (Request::Delete(DeleteBody { key: &key, context }), Vec::new()),
        };
        self.call_source(&request).await?;
        Some(KnownKey { number, key, values })
    }

    async fn call_source(&self, request: &Request<'_>) -> Option<Vec<u8>> {
        let header =
            RequestHeader { r: Quorum(1), w: Quorum(1), ..RequestHeader::new(request.op(), 0) };
        let source = Destination::Keyspace(SOURCE_KEYSPACE);
        Some(self.operator.transport.send_with_header(source, request, header).await.ok()?.body)
    }

    async fn call_target(&self, request: &Request<'_>) -> Result<Vec<u8>> {
        let target = Destination::Keyspace(TARGET_KEYSPACE);
        Ok(self.operator.transport.send_request(target, request).await?.body)
    }

    /// Replaces a third of the restored keys, and deletes another third. Returns the key as a
    /// further restore leaves it.
    async fn change_key(&self, known: &KnownKey) -> Option<KnownKey> {
        let key = &known.key;
        let read = self.call_target(&Request::Get { key }).await.ok()?;
        let context = GetReply::decode(&read).ok()?.context();
        let (request, values) = match known.number % 3 {
            0 => return Some(known.clone()),
            1 => (build_put(key, context, &[3; VALUE_BYTES]), vec![3]),
            _ => (Request::Delete(DeleteBody { key, context }), known.values.clone()),
        };
        self.call_target(&request).await.ok()?;
        Some(KnownKey { values, ..known.clone() })
    }

    async fn take_backup(&self, repository: &Repository) -> Result<BackupReader> {
        let transport = &self.operator.transport;
        let options =
            BackupOptions { name: self.name(), is_new_cluster: true, ..BackupOptions::default() };
        let create =
            async || create_backup(transport, repository, &options, &Default::default()).await;
        let mut catalog = self.operator.repeat_command(create).await?;
        clean_up_nodes(transport, repository).await;
        catalog.keyspaces.retain(|name, _| name == SOURCE_KEYSPACE);
        BackupReader::new(repository, catalog, CACHE_BYTES)
    }

    async fn restore_backup(&self, reader: &BackupReader, overwrite: bool) -> Result<()> {
        let transport = &self.operator.transport;
        let options = RestoreOptions {
            run_id: transport.env.random(),
            prefix: self.name().into_bytes(),
            into: Some(TARGET_KEYSPACE.to_owned()),
            overwrite,
            bytes_per_second: 0,
        };
        let restore =
            async || restore_objects(transport, reader, &options, &Default::default()).await;
        self.operator.repeat_command(restore).await
    }

    async fn check_keys(&self, expected: &[KnownKey], step: &str) -> Result<()> {
        for KnownKey { key, values, .. } in expected {
            let read = async || self.call_target(&Request::Get { key }).await;
            let body = self.operator.repeat_command(read).await?;
            let reply = GetReply::decode(&body)?;
            let mut found: Vec<_> = reply.iter().map(|sibling| sibling.value).collect();
            found.sort_unstable();
            if !found.iter().copied().eq(values.iter().map(|byte| [*byte; VALUE_BYTES])) {
                let found: Vec<_> = found.iter().filter_map(|value| value.first()).collect();
                let text = format!("restore: {step} leaves {found:?}, expected {values:?}");
                self.operator.report_violation(key, &text);
            }
        }
        self.operator.count_checked_restore();
        Ok(())
    }
}

fn build_put<'a>(key: &'a [u8], context: &'a [u8], value: &'a [u8]) -> Request<'a> {
    Request::Put(PutBody { key, context, value })
}
