//! Estimates the live and the hidden data in the SSTables from a sample, past the cache and the statistics.

use super::find_candidates;
use crate::blob::BlobHandle;
use crate::block::{Block, BlockCursor, SearchResult};
use crate::engine::KeyspaceTree;
use crate::env::Env;
use crate::table::{Index, Table};
use crate::version::{Expiry, LiveTable, Run, Version};
use crate::{EntryRef, Millis, Result, Seq, key_hash};
use std::f64::consts::GOLDEN_RATIO;

/// The runs share these by their size. Each gets at least one.
const SAMPLED_BLOCKS: f64 = 256.0;
/// An entry that has been replaced costs one more read.
const SAMPLED_ENTRIES_PER_BLOCK: usize = 4;
/// Larger blobs may be rare among the entries, so the sample takes all that its blocks have.
const MIN_LARGE_BLOB_BYTES: u64 = 16 << 10;
/// While blobs are a tenth of a keyspace, a run is sampled again until 32 of them are found, up to 16
/// times.
const MIN_BLOB_SHARE: f64 = 0.1;
const MIN_SAMPLED_BLOBS: usize = 32;
const MAX_ROUNDS: u32 = 16;

type Measure = fn(&[u8], &[u8]) -> usize;

/// The sampled part of some bytes on disk.
#[derive(Default)]
struct Share {
    /// As the caller measures them.
    live: f64,
    sampled: f64,
    entries: usize,
    /// The size of the sampled entries, and of those that have expired or that newer ones hide.
    entry_bytes: f64,
    hidden: f64,
}

#[derive(Default)]
struct Estimate {
    live: f64,
    hidden: f64,
    next_expiry: Option<Millis>,
}

impl Share {
    fn add_entry(&mut self, bytes: f64, is_hidden: bool) {
        self.entries += 1;
        self.entry_bytes += bytes;
        self.hidden += if is_hidden { bytes } else { 0.0 };
    }

    fn extrapolate(&self, total: u64, into: &mut Estimate) {
        into.live += total as f64 * if self.sampled > 0.0 { self.live / self.sampled } else { 1.0 };
        into.hidden += total as f64 * self.hidden / self.entry_bytes.max(1.0);
    }
}

/// Blobs are apart, because a sample of blocks may miss the few that make up most of the bytes.
#[derive(Default)]
struct RunSample {
    blocks: Share,
    blobs: Share,
    /// The first one that has not passed.
    next_expiry: Option<Millis>,
}

impl<E: Env> KeyspaceTree<E> {
    pub async fn estimate_live_bytes(&self, measure: Measure) -> Result<u64> {
        Ok(self.sample_tree(measure).await?.live as u64)
    }

    /// Bytes on disk of the entries that have expired or have a newer version, in an SSTable or a
    /// memtable. Also returns when the next entry of the sample expires.
    pub(crate) async fn estimate_hidden_bytes(&self) -> Result<(u64, Option<Millis>)> {
        let estimate = self.sample_tree(|_, _| 0).await?;
        Ok((estimate.hidden as u64, estimate.next_expiry))
    }

    async fn sample_tree(&self, measure: Measure) -> Result<Estimate> {
        let version = self.versions.current();
        let total = version.runs().map(|run| run.shape.bytes()).sum::<u64>() as f64;
        let files = version.runs().map(|run| run.bytes.files).sum::<u64>() as f64;
        let has_blobs = total - files >= total * MIN_BLOB_SHARE;
        let mut estimate = Estimate::default();
        for run in version.runs() {
            let blocks = (SAMPLED_BLOCKS * run.shape.bytes() as f64 / total).ceil();
            let blob_bytes = run.shape.bytes() - run.bytes.files;
            let needed_blobs = MIN_SAMPLED_BLOBS as f64 * blob_bytes as f64 / total;
            let mut sample = RunSample::default();
            for round in 0..MAX_ROUNDS {
                let phase = 0.5 + f64::from(round) / f64::from(MAX_ROUNDS);
                self.sample_run(&version, run, (blocks, phase), measure, &mut sample).await?;
                if !has_blobs || sample.blobs.entries as f64 >= needed_blobs {
                    break;
                }
            }
            sample.blocks.extrapolate(run.bytes.data, &mut estimate);
            sample.blobs.extrapolate(blob_bytes, &mut estimate);
            estimate.next_expiry = estimate.next_expiry.into_iter().chain(sample.next_expiry).min();
        }
        Ok(estimate)
    }

    /// Another `phase` selects other blocks.
    async fn sample_run(
        &self,
        version: &Version<E>,
        run: &Run<E>,
        (blocks, phase): (f64, f64),
        measure: Measure,
        sample: &mut RunSample,
    ) -> Result<()> {
        let stride = run.bytes.data as f64 / blocks;
        let mut taken = 0.0;
        let mut start = 0.0;
        for live in run.tables().iter() {
            let bytes = live.info().data_bytes as f64;
            loop {
                // A fixed stride could keep step with a pattern in the keys.
                // The fractional parts of its multiples spread evenly over 0 to 1.
                let at = (taken + (taken * GOLDEN_RATIO + phase).fract()) * stride;
                if at >= start + bytes || bytes == 0.0 {
                    break;
                }
                self.check_readable()?;
                let position = ((at - start) / bytes).max(0.0);
                self.sample_block(version, live, position, measure, sample).await?;
                taken += 1.0;
            }
            start += bytes;
        }
        Ok(())
    }

    /// `position` selects the block: from 0 for the first to 1 for the end of the table.
    async fn sample_block(
        &self,
        version: &Version<E>,
        live: &LiveTable<E>,
        position: f64,
        measure: Measure,
        sample: &mut RunSample,
    ) -> Result<()> {
        let table = live.file();
        let position = position * table.top_index().len() as f64;
        let index = table.read_index(position as usize).await?;
        let i = (position.fract() * index.len() as f64) as usize;
        let block = read_block(table, &index, i).await?;
        let damaged = |what| table.describe_damage(&index, i, what);
        let mut cursor = BlockCursor::default();
        let mut entries = usize::from(cursor.seek_to_first(block.clone()).map_err(damaged)?);
        while cursor.advance().map_err(damaged)? {
            entries += 1;
        }
        let step = entries.div_ceil(SAMPLED_ENTRIES_PER_BLOCK);
        // The first entry of a block is mostly a large one, which did not fit into the block before.
        let first = key_hash(&(table.info().uid.0 ^ index.offset(i)).to_le_bytes()) as usize;
        sample.blocks.sampled += index.handle(i).len as f64;
        cursor.seek_to_first(block).map_err(damaged)?;
        for n in 0..entries {
            if let Some(entry) = cursor.entry() {
                let blob = BlobHandle::of(&entry);
                if blob.is_some_and(|blob| blob.disk_bytes() >= MIN_LARGE_BLOB_BYTES) {
                    self.sample_entry(version, live, (entry, 1.0), measure, sample).await?;
                } else if n % step == first % step {
                    self.sample_entry(version, live, (entry, step as f64), measure, sample).await?;
                }
            }
            cursor.advance().map_err(damaged)?;
        }
        Ok(())
    }

    /// The entry stands for `weight` entries of its block.
    async fn sample_entry(
        &self,
        version: &Version<E>,
        live: &LiveTable<E>,
        (entry, weight): (EntryRef<'_>, f64),
        measure: Measure,
        sample: &mut RunSample,
    ) -> Result<()> {
        // Neither the entries nor the blobs outside the bounds of a table count as its own.
        if !live.table.covers(entry.key) {
            return Ok(());
        }
        let is_replaced = is_replaced(version, live, entry.key).await?;
        let expiry = entry.expires().filter(|at| *at != Expiry::NEVER);
        let is_expired = expiry.is_some_and(|at| at <= self.engine.purge_time());
        let is_hidden = is_replaced || is_expired || self.is_in_memtable(entry.key);
        sample.next_expiry =
            sample.next_expiry.into_iter().chain(expiry.filter(|_| !is_hidden)).min();
        let value = entry.visible(self.engine.now()).filter(|_| !is_replaced);
        if let Some(blob) = BlobHandle::of(&entry) {
            let bytes = weight * blob.disk_bytes() as f64;
            sample.blobs.sampled += bytes;
            sample.blobs.add_entry(bytes, is_hidden);
            sample.blobs.live +=
                value.map_or(0, |_| entry.key.len() + blob.value_bytes) as f64 * weight;
        } else {
            sample.blocks.live +=
                value.map_or(0, |value| measure(entry.key, value)) as f64 * weight;
        }
        sample.blocks.add_entry(weight * (entry.key.len() + entry.value.len()) as f64, is_hidden);
        Ok(())
    }

    pub(crate) fn is_in_memtable(&self, key: &[u8]) -> bool {
        let hash = key_hash(key);
        let memtables = self.memtables.borrow();
        memtables.newest_first().any(|it| it.borrow().get(key, hash, Seq(u64::MAX)).is_some())
    }
}

async fn read_block<E: Env>(table: &Table<E>, index: &Index, i: usize) -> Result<Block> {
    table.open_block(&table.read_blocks(index, i..i + 1).await?, index, i)
}

/// Whether a newer table than `own` has the key.
async fn is_replaced<E: Env>(version: &Version<E>, own: &LiveTable<E>, key: &[u8]) -> Result<bool> {
    for (_, live) in find_candidates(version, key).take_while(|(_, live)| live.id != own.id) {
        let table = live.file();
        if !table.may_contain(key_hash(key)).await {
            continue;
        }
        let index = table.read_index(table.top_index().find_block(key)).await?;
        let i = index.find_block(key);
        let found = read_block(table, &index, i).await?.search(key, Seq(u64::MAX));
        let found = found.map_err(|what| table.describe_damage(&index, i, what))?;
        if matches!(found, SearchResult::Found { .. }) {
            return Ok(true);
        }
    }
    Ok(false)
}
