//! Sorts the keys of a listing in bounded memory: an external merge sort in unnamed temporary files.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};

use coronet_net::client::ListedKey;
use coronet_ring::Hlc;

/// This many files of one level are merged into one of the next, so 1 TB needs at most 60 files.
const MERGED_FILES: usize = 16;

/// Ascending keys.
type Run = Box<dyn Iterator<Item = io::Result<ListedKey>>>;

pub(super) struct KeySorter {
    max_buffer_bytes: usize,
    buffer: Vec<ListedKey>,
    buffer_bytes: usize,
    /// The files, by the number of merges that their keys have been through.
    levels: Vec<Vec<Run>>,
}

impl KeySorter {
    pub(super) fn new(max_buffer_bytes: usize) -> Self {
        KeySorter { max_buffer_bytes, buffer: Vec::new(), buffer_bytes: 0, levels: Vec::new() }
    }

    pub(super) fn push(&mut self, key: ListedKey) -> io::Result<()> {
        self.buffer_bytes += size_of::<ListedKey>() + key.key.len();
        self.buffer.push(key);
        if self.buffer_bytes < self.max_buffer_bytes {
            return Ok(());
        }
        let mut run = spill_run(self.take_buffer())?;
        for level in &mut self.levels {
            level.push(run);
            if level.len() < MERGED_FILES {
                return Ok(());
            }
            run = spill_run(merge_runs(std::mem::take(level))?)?;
        }
        self.levels.push(vec![run]);
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Run> {
        let last = self.take_buffer();
        merge_runs(self.levels.into_iter().flatten().chain([last]).collect())
    }

    fn take_buffer(&mut self) -> Run {
        self.buffer_bytes = 0;
        self.buffer.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        Box::new(std::mem::take(&mut self.buffer).into_iter().map(Ok))
    }
}

fn merge_runs(mut runs: Vec<Run>) -> io::Result<Run> {
    let count = runs.len();
    let mut read_head = move |at: usize| {
        let head = runs[at].next().transpose()?;
        io::Result::Ok(head.map(|it| Reverse((it.key, it.siblings, it.bytes, it.hlc, at))))
    };
    let mut heads = BinaryHeap::new();
    for at in 0..count {
        heads.extend(read_head(at)?);
    }
    Ok(Box::new(std::iter::from_fn(move || {
        let Reverse((key, siblings, bytes, hlc, at)) = heads.pop()?;
        let refilled = read_head(at).map(|head| heads.extend(head));
        Some(refilled.map(|()| ListedKey { key, siblings, bytes, hlc }))
    })))
}

/// Moves a run to a file.
fn spill_run(run: Run) -> io::Result<Run> {
    let mut writer = BufWriter::new(tempfile::tempfile()?);
    for listed in run {
        let ListedKey { key, siblings, bytes, hlc } = listed?;
        let fields = [key.len() as u64, siblings.into(), bytes, hlc.0];
        writer.write_all(fields.map(u64::to_le_bytes).as_flattened())?;
        writer.write_all(&key)?;
    }
    let mut reader = BufReader::new(writer.into_inner()?);
    reader.rewind()?;
    Ok(Box::new(std::iter::from_fn(move || read_key(&mut reader).transpose())))
}

fn read_key(reader: &mut BufReader<File>) -> io::Result<Option<ListedKey>> {
    if reader.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut fields = [[0; 8]; 4];
    reader.read_exact(fields.as_flattened_mut())?;
    let [len, siblings, bytes, hlc] = fields.map(u64::from_le_bytes);
    let mut key = vec![0; len as usize];
    reader.read_exact(&mut key)?;
    Ok(Some(ListedKey { key, siblings: siblings as u16, bytes, hlc: Hlc(hlc) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_key(n: u16) -> ListedKey {
        let key = n.to_be_bytes().repeat(usize::from(n % 3 + 1));
        ListedKey { key, siblings: n, bytes: u64::from(n) + 1, hlc: Hlc(u64::from(n) + 2) }
    }

    #[test]
    fn keys_beyond_the_buffer_are_sorted_in_few_files() {
        for (max_bytes, levels) in [(150, 3), (10_000, 1), (1 << 20, 0)] {
            let mut sorter = KeySorter::new(max_bytes);
            for n in 0..1000 {
                sorter.push(build_key(n * 37 % 1000)).unwrap();
                assert!(size_of_val(&sorter.buffer[..]) < max_bytes);
                assert!(sorter.levels.iter().all(|level| level.len() < MERGED_FILES));
            }
            assert_eq!(sorter.levels.len(), levels);
            assert!(sorter.finish().unwrap().map(Result::unwrap).eq((0..1000).map(build_key)));
        }
    }
}
