//! Finds the records whose key an earlier one has, in bounded memory.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};

/// Their hashes take 34 MiB.
pub const MAX_REMEMBERED_KEYS: usize = 1_500_000;
/// Up to 96 million keys, each temporary file is read once.
const SPILL_FILES: usize = 64;

/// What this import has done to a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Predecessor {
    None,
    Stored,
    /// The key had the value of the record before the import.
    Rewritten,
    /// The import has more keys than it remembers.
    Unknown,
}

/// The hashes of a record.
#[derive(Clone, Copy)]
pub struct Fingerprint {
    pub key: u128,
    pub content: u32,
    pub line: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat {
    Equal,
    /// One of the two records is lost.
    Different,
}

impl Repeat {
    fn between(earlier: u32, later: u32) -> Repeat {
        if earlier == later { Repeat::Equal } else { Repeat::Different }
    }
}

pub struct Repeats {
    max_keys: usize,
    /// The latest content of the first keys.
    remembered: HashMap<u64, (u32, Predecessor)>,
    /// The fingerprints of all further keys and their number, split by key.
    spilled: Vec<(BufWriter<File>, usize)>,
}

impl Repeats {
    pub fn new(max_keys: usize) -> Repeats {
        Repeats { max_keys, remembered: HashMap::new(), spilled: Vec::new() }
    }

    /// If the predecessor is unknown, only `spill` and `visit_spilled` can find a repeat.
    pub fn insert(&mut self, record: Fingerprint) -> (Predecessor, Option<Repeat>) {
        if let Some((content, predecessor)) = self.remembered.get_mut(&(record.key as u64)) {
            let earlier = std::mem::replace(content, record.content);
            return (*predecessor, Some(Repeat::between(earlier, record.content)));
        }
        if self.remembered.len() == self.max_keys {
            return (Predecessor::Unknown, None);
        }
        self.remembered.insert(record.key as u64, (record.content, Predecessor::None));
        (Predecessor::None, None)
    }

    /// Only the first write of a key meets its value from before the import.
    pub fn record_write(&mut self, key: u128, write: Predecessor) {
        if let Some((_, first @ Predecessor::None)) = self.remembered.get_mut(&(key as u64)) {
            *first = write;
        }
    }

    pub fn spill(&mut self, record: Fingerprint) -> io::Result<()> {
        while self.spilled.len() < SPILL_FILES {
            self.spilled.push((BufWriter::new(tempfile::tempfile()?), 0));
        }
        let (file, count) = &mut self.spilled[record.key as usize % SPILL_FILES];
        *count += 1;
        file.write_all(&record.key.to_le_bytes())?;
        file.write_all(&record.content.to_le_bytes())?;
        file.write_all(&record.line.to_le_bytes())
    }

    /// `visit` gets the line of each repeat.
    pub fn visit_spilled(&mut self, mut visit: impl FnMut(u64, Repeat)) -> io::Result<()> {
        self.remembered = HashMap::new();
        for (file, count) in self.spilled.drain(..) {
            let mut file = BufReader::new(file.into_inner()?);
            let passes = count.div_ceil(self.max_keys);
            for pass in 0..passes {
                let mut contents = HashMap::new();
                file.rewind()?;
                for _ in 0..count {
                    let key = u128::from_le_bytes(read_array(&mut file)?);
                    let content = u32::from_le_bytes(read_array(&mut file)?);
                    let line = u64::from_le_bytes(read_array(&mut file)?);
                    if (key >> 64) as usize % passes == pass
                        && let Some(earlier) = contents.insert(key, content)
                    {
                        visit(line, Repeat::between(earlier, content));
                    }
                }
            }
        }
        Ok(())
    }
}

fn read_array<const N: usize>(file: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact(&mut bytes).map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_of_keys_beyond_the_memory_are_found() {
        let mut repeats = Repeats::new(4);
        let mut found = Vec::new();
        let records = (0..1000).map(|key| (key, 0)).chain([(1, 7), (500, 0), (999, 7), (999, 7)]);
        for (line, (key, content)) in (0..).zip(records) {
            let record = Fingerprint { key: key + ((key / 64) << 64), content, line };
            match repeats.insert(record) {
                (Predecessor::Unknown, _) => repeats.spill(record).unwrap(),
                (_, repeat) => found.extend(repeat.map(|repeat| (line, repeat))),
            }
        }
        assert_eq!(repeats.remembered.len(), 4);
        repeats.visit_spilled(|line, repeat| found.push((line, repeat))).unwrap();
        found.sort_by_key(|(line, _)| *line);
        let (equal, different) = (Repeat::Equal, Repeat::Different);
        assert_eq!(found, [(1000, different), (1001, equal), (1002, different), (1003, equal)]);
    }
}
