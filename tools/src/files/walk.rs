//! Walks a directory tree in a fixed order.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A regular file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeFile {
    pub path: PathBuf,
    /// Path relative to the root.
    pub relative: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SkipReason {
    /// A symbolic link.
    Link,
    /// A socket, pipe or device.
    Special(PathBuf),
    /// Path and error text.
    Unreadable(PathBuf, String),
    /// Path and size of a file above the maximum size of a value.
    TooLarge(PathBuf, u64),
}

/// Calls `visit` for each entry that is not a directory, depth first, names in byte order, until it
/// returns false.
pub fn walk_tree(root: &Path, visit: &mut dyn FnMut(Result<TreeFile, SkipReason>) -> bool) {
    walk_dir(root, &mut Vec::new(), visit);
}

/// Returns false if `visit` did.
fn walk_dir(
    path: &Path,
    relative: &mut Vec<u8>,
    visit: &mut dyn FnMut(Result<TreeFile, SkipReason>) -> bool,
) -> bool {
    let entries = fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let mut entries = match entries {
        Ok(entries) => entries,
        Err(e) => return visit(Err(SkipReason::Unreadable(path.to_owned(), e.to_string()))),
    };
    entries.sort_unstable_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let parent_len = relative.len();
        if parent_len > 0 {
            relative.push(b'/');
        }
        relative.extend_from_slice(entry.file_name().as_bytes());
        let should_continue = match entry.file_type() {
            Ok(kind) if kind.is_dir() => walk_dir(&entry.path(), relative, visit),
            Ok(kind) if kind.is_file() => {
                visit(Ok(TreeFile { path: entry.path(), relative: relative.clone() }))
            }
            Ok(kind) if kind.is_symlink() => visit(Err(SkipReason::Link)),
            Ok(_) => visit(Err(SkipReason::Special(entry.path()))),
            Err(e) => visit(Err(SkipReason::Unreadable(entry.path(), e.to_string()))),
        };
        relative.truncate(parent_len);
        if !should_continue {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_visited_in_order_and_others_skipped() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        fs::create_dir_all(at("b/deep")).unwrap();
        fs::create_dir(at("empty")).unwrap();
        fs::write(at("b/deep/file"), "1").unwrap();
        fs::write(at("b/a"), "").unwrap();
        fs::write(at("a"), "2").unwrap();
        std::os::unix::fs::symlink("a", at("link")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(at("socket")).unwrap();
        let mut found = Vec::new();
        let mut skipped = Vec::new();
        walk_tree(root.path(), &mut |item| {
            match item {
                Ok(file) => found.push(String::from_utf8(file.relative).unwrap()),
                Err(skip) => skipped.push(skip),
            }
            true
        });
        assert_eq!(found, ["a", "b/a", "b/deep/file"]);
        assert_eq!(skipped, [SkipReason::Link, SkipReason::Special(at("socket"))]);
    }

    #[test]
    fn missing_root_is_reported() {
        let mut skipped = 0;
        walk_tree(Path::new("/nonexistent/tree"), &mut |item| {
            skipped += usize::from(matches!(item, Err(SkipReason::Unreadable(..))));
            true
        });
        assert_eq!(skipped, 1);
    }

    #[test]
    fn walk_stops_when_visit_returns_false() {
        let root = tempfile::tempdir().unwrap();
        for name in ["a", "b", "c"] {
            fs::write(root.path().join(name), "").unwrap();
        }
        let mut seen = 0;
        walk_tree(root.path(), &mut |_| {
            seen += 1;
            seen < 2
        });
        assert_eq!(seen, 2);
    }
}
