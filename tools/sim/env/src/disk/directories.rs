//! Directories: the names that processes see, the names that are durable, and the operations
//! between them.
//!
//! Per directory, a power failure preserves a prefix of the operations since its last sync. A
//! rename between two directories belongs to both, so it survives completely or not at all.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Component, Path, PathBuf};

use crate::rng::Rng;

pub(crate) const ROOT: u64 = 0;

/// The inode that a name refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entry {
    Dir(u64),
    File(u64),
}

type DirectoryMap = BTreeMap<u64, BTreeMap<OsString, Entry>>;
type EntryName = (u64, OsString);

#[derive(Debug, Clone)]
enum NameOp {
    Add(EntryName, Entry),
    Remove(EntryName),
    Rename(EntryName, EntryName),
}

impl NameOp {
    fn directories(&self) -> [u64; 2] {
        match self {
            NameOp::Add((dir, _), _) | NameOp::Remove((dir, _)) => [*dir, *dir],
            NameOp::Rename((from, _), (to, _)) => [*from, *to],
        }
    }

    fn apply(&self, directories: &mut DirectoryMap) {
        match self {
            NameOp::Add((dir, name), entry) => {
                directories.entry(*dir).or_default().insert(name.clone(), *entry);
            }
            NameOp::Remove((dir, name)) => {
                directories.entry(*dir).or_default().remove(name);
            }
            NameOp::Rename((from, old), (to, new)) => {
                if let Some(entry) = directories.entry(*from).or_default().remove(old) {
                    directories.entry(*to).or_default().insert(new.clone(), entry);
                }
            }
        }
    }
}

/// All directories of one disk.
#[derive(Debug, Clone)]
pub(crate) struct Directories {
    current: DirectoryMap,
    durable: DirectoryMap,
    pending: Vec<(u64, NameOp)>,
    ops: u64,
}

impl Directories {
    pub(crate) fn new() -> Self {
        let root = DirectoryMap::from([(ROOT, BTreeMap::new())]);
        Directories { current: root.clone(), durable: root, pending: Vec::new(), ops: 0 }
    }

    fn record_op(&mut self, op: NameOp) {
        op.apply(&mut self.current);
        self.ops += 1;
        self.pending.push((self.ops, op));
    }

    fn has_entries(&self, dir: u64) -> bool {
        self.current.get(&dir).is_some_and(|names| !names.is_empty())
    }

    fn lookup(&self, dir: u64, name: &OsStr) -> Option<Entry> {
        self.current.get(&dir)?.get(name).copied()
    }

    pub(crate) fn resolve(&self, path: &Path) -> io::Result<Entry> {
        let mut entry = Entry::Dir(ROOT);
        for name in split_path(path) {
            let Entry::Dir(dir) = entry else { return Err(io::ErrorKind::NotADirectory.into()) };
            entry = self.lookup(dir, name).ok_or_else(|| build_not_found_error(path))?;
        }
        Ok(entry)
    }

    pub(crate) fn resolve_directory(&self, path: &Path) -> io::Result<u64> {
        match self.resolve(path)? {
            Entry::Dir(dir) => Ok(dir),
            Entry::File(_) => Err(io::ErrorKind::NotADirectory.into()),
        }
    }

    fn resolve_entry_name(&self, path: &Path) -> io::Result<EntryName> {
        let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
        let parent = path.parent().unwrap_or(Path::new(""));
        Ok((self.resolve_directory(parent)?, name.to_owned()))
    }

    pub(crate) fn add_file(&mut self, path: &Path, ino: u64) -> io::Result<()> {
        let entry_name = self.resolve_entry_name(path)?;
        if self.lookup(entry_name.0, &entry_name.1).is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.record_op(NameOp::Add(entry_name, Entry::File(ino)));
        Ok(())
    }

    /// Creates a directory and its parents; `next` issues inode numbers.
    pub(crate) fn create_dir_all(
        &mut self,
        path: &Path,
        mut next: impl FnMut() -> u64,
    ) -> io::Result<()> {
        let mut dir = ROOT;
        for name in split_path(path) {
            dir = match self.lookup(dir, name) {
                Some(Entry::Dir(found)) => found,
                Some(Entry::File(_)) => return Err(io::ErrorKind::NotADirectory.into()),
                None => {
                    let ino = next();
                    self.current.insert(ino, BTreeMap::new());
                    self.record_op(NameOp::Add((dir, name.to_owned()), Entry::Dir(ino)));
                    ino
                }
            };
        }
        Ok(())
    }

    pub(crate) fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        match self.resolve(path)? {
            Entry::Dir(_) => Err(io::ErrorKind::IsADirectory.into()),
            Entry::File(_) => {
                let entry_name = self.resolve_entry_name(path)?;
                self.record_op(NameOp::Remove(entry_name));
                Ok(())
            }
        }
    }

    pub(crate) fn remove_dir(&mut self, path: &Path) -> io::Result<()> {
        let dir = self.resolve_directory(path)?;
        if self.has_entries(dir) {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        let entry_name = self.resolve_entry_name(path)?;
        self.record_op(NameOp::Remove(entry_name));
        Ok(())
    }

    pub(crate) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let entry = self.resolve(from)?;
        let old = self.resolve_entry_name(from)?;
        let new = self.resolve_entry_name(to)?;
        if old == new {
            return Ok(());
        }
        match (entry, self.lookup(new.0, &new.1)) {
            (Entry::File(_), Some(Entry::Dir(_))) => return Err(io::ErrorKind::IsADirectory.into()),
            (Entry::Dir(_), Some(Entry::File(_))) => {
                return Err(io::ErrorKind::NotADirectory.into());
            }
            (Entry::Dir(_), Some(Entry::Dir(target))) if self.has_entries(target) => {
                return Err(io::ErrorKind::DirectoryNotEmpty.into());
            }
            _ => {}
        }
        self.record_op(NameOp::Rename(old, new));
        Ok(())
    }

    pub(crate) fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let dir = self.resolve_directory(path)?;
        let names = self.current.get(&dir).into_iter().flat_map(BTreeMap::keys);
        Ok(names.map(|name| path.join(name)).collect())
    }

    /// Number of the newest operation: a sync that starts now covers it.
    pub(crate) fn last_op_number(&self) -> u64 {
        self.ops
    }

    /// Makes the operations of a directory up to number `upto` durable, together with the earlier
    /// operations of the other directory of a rename.
    pub(crate) fn sync(&mut self, dir: u64, upto: u64) {
        let mut directories = BTreeSet::from([dir]);
        let mut covered = BTreeSet::new();
        for (number, op) in self.pending.iter().rev().filter(|(number, _)| *number <= upto) {
            if op.directories().iter().any(|directory| directories.contains(directory)) {
                directories.extend(op.directories());
                covered.insert(*number);
            }
        }
        let durable = &mut self.durable;
        self.pending.retain(|(number, op)| {
            let is_synced = covered.contains(number);
            if is_synced {
                op.apply(durable);
            }
            !is_synced
        });
    }

    /// Per directory, preserves a random prefix of the unsynced operations.
    pub(crate) fn lose_power(&mut self, rng: &mut Rng) {
        let lose = [0, 50_000, 300_000, 1_000_000][rng.index(4)];
        let mut cut = BTreeSet::new();
        for (_, op) in std::mem::take(&mut self.pending) {
            let directories = op.directories();
            if directories.iter().any(|directory| cut.contains(directory)) || rng.chance(lose) {
                cut.extend(directories);
            } else {
                op.apply(&mut self.durable);
            }
        }
        self.current.clone_from(&self.durable);
    }

    /// Files with a name.
    pub(crate) fn list_named_files(&self) -> BTreeSet<u64> {
        collect_inode_numbers(&self.current)
    }

    /// Files with a name now or possibly after a power failure.
    pub(crate) fn list_reachable_files(&self) -> BTreeSet<u64> {
        let mut files = collect_inode_numbers(&self.current);
        files.extend(collect_inode_numbers(&self.durable));
        files.extend(self.pending.iter().filter_map(|(_, op)| match op {
            NameOp::Add(_, Entry::File(ino)) => Some(*ino),
            _ => None,
        }));
        files
    }

    /// All files, sorted by path.
    pub(crate) fn files(&self) -> Vec<(PathBuf, u64)> {
        let mut found = Vec::new();
        self.collect_files(ROOT, Path::new("/"), &mut found);
        found.sort();
        found
    }

    fn collect_files(&self, dir: u64, path: &Path, into: &mut Vec<(PathBuf, u64)>) {
        for (name, entry) in self.current.get(&dir).into_iter().flatten() {
            match entry {
                Entry::Dir(ino) => self.collect_files(*ino, &path.join(name), into),
                Entry::File(ino) => into.push((path.join(name), *ino)),
            }
        }
    }
}

fn collect_inode_numbers(directories: &DirectoryMap) -> BTreeSet<u64> {
    let entries = directories.values().flat_map(BTreeMap::values);
    entries
        .filter_map(|entry| if let Entry::File(ino) = entry { Some(*ino) } else { None })
        .collect()
}

fn split_path(path: &Path) -> impl Iterator<Item = &OsStr> {
    path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(name),
        _ => None,
    })
}

fn build_not_found_error(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{} does not exist", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_directories() -> Directories {
        let mut names = Directories::new();
        let mut next = 10..;
        names.create_dir_all(Path::new("/a"), || next.next().unwrap_or(0)).unwrap();
        names.create_dir_all(Path::new("/b"), || next.next().unwrap_or(0)).unwrap();
        names.sync(ROOT, names.last_op_number());
        names
    }

    fn list_paths(names: &Directories) -> Vec<String> {
        names.files().into_iter().map(|(path, _)| path.display().to_string()).collect()
    }

    #[test]
    fn power_failure_preserves_prefix_per_directory() {
        let mut seen = BTreeSet::new();
        for seed in 0..200 {
            let mut names = create_directories();
            for (ino, name) in ["/a/1", "/a/2", "/a/3"].iter().enumerate() {
                names.add_file(Path::new(name), 100 + ino as u64).unwrap();
            }
            names.lose_power(&mut Rng::new(seed));
            let left = list_paths(&names);
            assert!(
                ["/a/1", "/a/2", "/a/3"]
                    .starts_with(&left.iter().map(String::as_str).collect::<Vec<_>>())
            );
            seen.insert(left.len());
        }
        assert_eq!(seen, BTreeSet::from([0, 1, 2, 3]));
    }

    #[test]
    fn rename_between_directories_is_atomic_and_synced_through_either() {
        for seed in 0..100 {
            let mut names = create_directories();
            names.add_file(Path::new("/a/x"), 7).unwrap();
            names.sync(names.resolve_directory(Path::new("/a")).unwrap(), names.last_op_number());
            names.rename(Path::new("/a/x"), Path::new("/b/y")).unwrap();
            let mut synced = names.clone();
            names.lose_power(&mut Rng::new(seed));
            assert!(
                [vec!["/a/x"], vec!["/b/y"]]
                    .contains(&list_paths(&names).iter().map(String::as_str).collect())
            );
            synced
                .sync(synced.resolve_directory(Path::new("/b")).unwrap(), synced.last_op_number());
            synced.lose_power(&mut Rng::new(seed));
            assert_eq!(list_paths(&synced), ["/b/y"]);
        }
    }

    #[test]
    fn files_of_lost_directory_are_lost() {
        let mut names = Directories::new();
        names.create_dir_all(Path::new("/d"), || 5).unwrap();
        names.add_file(Path::new("/d/f"), 9).unwrap();
        names.sync(5, names.last_op_number());
        let lost = (0..100).any(|seed| {
            let mut copy = names.clone();
            copy.lose_power(&mut Rng::new(seed));
            copy.files().is_empty()
        });
        assert!(lost);
    }

    #[test]
    fn errors_match_those_of_linux() {
        let mut names = create_directories();
        names.add_file(Path::new("/a/x"), 7).unwrap();
        let kind = |result: io::Result<()>| result.unwrap_err().kind();
        assert_eq!(kind(names.add_file(Path::new("/a/x"), 8)), io::ErrorKind::AlreadyExists);
        assert_eq!(kind(names.remove_dir(Path::new("/a"))), io::ErrorKind::DirectoryNotEmpty);
        assert_eq!(kind(names.remove_file(Path::new("/a"))), io::ErrorKind::IsADirectory);
        assert_eq!(kind(names.remove_file(Path::new("/q"))), io::ErrorKind::NotFound);
        assert_eq!(
            names.resolve(Path::new("/a/x/y")).unwrap_err().kind(),
            io::ErrorKind::NotADirectory
        );
    }
}
