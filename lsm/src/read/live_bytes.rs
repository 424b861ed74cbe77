//! Estimates the live data in the SSTables from a sample, past the cache and the statistics.

use super::find_candidates;
use crate::blob::BlobHandle;
use crate::block::{Block, BlockCursor, SearchResult};
use crate::engine::KeyspaceTree;
use crate::env::Env;
use crate::table::{Index, Table};
use crate::version::{LiveTable, Run, Version};
use crate::{Result, Seq, key_hash};

/// The runs share these by their size. Each gets at least one.
const SAMPLED_BLOCKS: f64 = 256.0;
/// An entry that has been replaced costs one more read.
const SAMPLED_ENTRIES_PER_BLOCK: usize = 4;
/// The fractional parts of its multiples spread evenly over 0 to 1.
const GOLDEN_RATIO: f64 = 1.618_033_988_749_895;

type Measure = fn(&[u8], &[u8]) -> usize;

/// Live bytes in the sampled part of some bytes on disk.
#[derive(Default)]
struct Share {
    live: f64,
    sampled: f64,
}

impl Share {
    fn extrapolate(&self, total: u64) -> f64 {
        total as f64 * if self.sampled > 0.0 { self.live / self.sampled } else { 1.0 }
    }
}

/// Blobs are apart, because a sample of blocks may miss the few that make up most of the bytes.
#[derive(Default)]
struct RunSample {
    blocks: Share,
    blobs: Share,
}

impl<E: Env> KeyspaceTree<E> {
    pub async fn estimate_live_bytes(&self, measure: Measure) -> Result<u64> {
        let version = self.versions.current();
        let total: u64 = version.runs().map(|run| run.shape.bytes()).sum();
        let mut live_bytes = 0.0;
        for run in version.runs() {
            let blocks = (SAMPLED_BLOCKS * run.shape.bytes() as f64 / total as f64).ceil();
            let sample = self.sample_run(&version, run, blocks, measure).await?;
            let blob_bytes = run.shape.bytes() - run.bytes.files;
            live_bytes += sample.blocks.extrapolate(run.bytes.data);
            live_bytes += sample.blobs.extrapolate(blob_bytes);
        }
        Ok(live_bytes as u64)
    }

    async fn sample_run(
        &self,
        version: &Version<E>,
        run: &Run<E>,
        blocks: f64,
        measure: Measure,
    ) -> Result<RunSample> {
        let mut sample = RunSample::default();
        let stride = run.bytes.data as f64 / blocks;
        let mut taken = 0.0;
        let mut start = 0.0;
        for live in run.tables().iter() {
            let bytes = live.info().data_bytes as f64;
            loop {
                // A fixed stride could keep step with a pattern in the keys.
                let at = (taken + (taken * GOLDEN_RATIO + 0.5_f64).fract()) * stride;
                if at >= start + bytes || bytes == 0.0 {
                    break;
                }
                self.check_readable()?;
                let position = ((at - start) / bytes).max(0.0);
                self.sample_block(version, live, position, measure, &mut sample).await?;
                taken += 1.0;
            }
            start += bytes;
        }
        Ok(sample)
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
        let weight = step as f64;
        // The first entry of a block is mostly a large one, which did not fit into the block before.
        let first = key_hash(&(table.info().uid.0 ^ index.offset(i)).to_le_bytes()) as usize;
        sample.blocks.sampled += index.handle(i).len as f64;
        cursor.seek_to_first(block).map_err(damaged)?;
        for n in 0..entries {
            if let Some(entry) = cursor.entry().filter(|_| n % step == first % step) {
                let value = entry.visible(self.engine.now());
                let is_visible = live.table.covers(entry.key);
                let is_live =
                    is_visible && value.is_some() && !is_replaced(version, live, entry.key).await?;
                let live_weight = if is_live { weight } else { 0.0 };
                match BlobHandle::of(&entry) {
                    // The blobs outside the bounds of a table do not count as its own.
                    Some(_) if !is_visible => {}
                    Some(blob) => {
                        sample.blobs.sampled += weight * blob.disk_bytes() as f64;
                        sample.blobs.live +=
                            live_weight * (entry.key.len() + blob.value_bytes) as f64;
                    }
                    None => {
                        let bytes = value.map_or(0, |value| measure(entry.key, value));
                        sample.blocks.live += live_weight * bytes as f64;
                    }
                }
            }
            cursor.advance().map_err(damaged)?;
        }
        Ok(())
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
