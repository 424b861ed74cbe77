//! Reads files in a thread of its own, ahead of the requests.

use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use tokio::sync::mpsc;

use super::budget::{ByteBudget, ReservedBytes};
use super::walk::{SkipReason, TreeFile, walk_tree};

const MAX_QUEUED_FILES: usize = 64;
/// Limit for the contents of all files that are queued or in flight. A cluster that stores
/// 30 MB/s replies within 0.6 s, well before the client library repeats a write elsewhere.
const MAX_BUFFERED_BYTES: usize = 16 << 20;

#[derive(Debug)]
pub struct FileContent {
    /// Path relative to the root of the tree.
    pub relative: Vec<u8>,
    pub content: Vec<u8>,
    /// Dropped when `content` is no longer needed.
    pub reserved: ReservedBytes,
}

pub type ReadResult = Result<FileContent, SkipReason>;

/// Receives files from the reading thread; dropping it stops the thread.
pub struct FileReader {
    receiver: mpsc::Receiver<ReadResult>,
    budget: ByteBudget,
}

#[derive(Debug)]
pub enum Source {
    /// All files of the tree.
    Tree,
    /// Paths relative to the root.
    Paths(Vec<Vec<u8>>),
}

impl FileReader {
    /// Starts the reading thread. Files larger than `max_bytes` are skipped.
    pub fn start(root: &Path, source: Source, max_bytes: u64) -> FileReader {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_FILES);
        let budget = ByteBudget::new(MAX_BUFFERED_BYTES);
        let root = root.to_owned();
        let thread_budget = budget.clone();
        std::thread::spawn(move || {
            let mut send = |file: Result<TreeFile, SkipReason>| {
                let result = file.and_then(|file| read_file(file, max_bytes, &thread_budget));
                match result.transpose() {
                    Some(result) => sender.blocking_send(result).is_ok(),
                    None => false,
                }
            };
            match source {
                Source::Tree => walk_tree(&root, &mut send),
                Source::Paths(paths) => {
                    for relative in paths {
                        let path = root.join(Path::new(std::ffi::OsStr::from_bytes(&relative)));
                        if !send(Ok(TreeFile { path, relative })) {
                            return;
                        }
                    }
                }
            }
        });
        FileReader { receiver, budget }
    }

    /// Returns `None` after the last file.
    pub async fn next(&mut self) -> Option<ReadResult> {
        self.receiver.recv().await
    }
}

impl Drop for FileReader {
    fn drop(&mut self) {
        self.receiver.close();
        self.budget.close();
    }
}

/// Returns `None` if the budget is closed.
fn read_file(
    file: TreeFile,
    max_bytes: u64,
    budget: &ByteBudget,
) -> Result<Option<FileContent>, SkipReason> {
    let unreadable =
        |path: &PathBuf, e: &std::io::Error| SkipReason::Unreadable(path.clone(), e.to_string());
    let handle = File::open(&file.path).map_err(|e| unreadable(&file.path, &e))?;
    let length = handle.metadata().map_err(|e| unreadable(&file.path, &e))?.len();
    if length > max_bytes {
        return Err(SkipReason::TooLarge(file.path, length));
    }
    let Some(reserved) = budget.reserve_bytes(length as usize) else { return Ok(None) };
    let mut content = Vec::with_capacity(length as usize);
    // The file may have grown since its length was read.
    let read = handle.take(max_bytes + 1).read_to_end(&mut content);
    read.map_err(|e| unreadable(&file.path, &e))?;
    if content.len() as u64 > max_bytes {
        return Err(SkipReason::TooLarge(file.path, content.len() as u64));
    }
    Ok(Some(FileContent { relative: file.relative, content, reserved }))
}

/// Runs a future on a single-threaded runtime, as the command does.
#[cfg(test)]
pub fn block_on<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_files_are_skipped() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("a"), b"hello").unwrap();
        std::fs::write(root.path().join("b"), vec![7; 101]).unwrap();
        std::fs::write(root.path().join("c"), b"").unwrap();
        block_on(async {
            let mut reader = FileReader::start(root.path(), Source::Tree, 100);
            let first = reader.next().await.unwrap().unwrap();
            assert_eq!(&first.relative[..], &b"a"[..]);
            assert_eq!(&first.content[..], &b"hello"[..]);
            let second = reader.next().await.unwrap().unwrap_err();
            assert_eq!(second, SkipReason::TooLarge(root.path().join("b"), 101));
            assert!(reader.next().await.unwrap().unwrap().content.is_empty());
            assert!(reader.next().await.is_none());
        });
    }

    #[test]
    fn listed_paths_are_read_in_order() {
        let root = tempfile::tempdir().unwrap();
        std::fs::write(root.path().join("a"), b"1").unwrap();
        block_on(async {
            let paths = Source::Paths(vec![b"gone".to_vec(), b"a".to_vec()]);
            let mut reader = FileReader::start(root.path(), paths, 100);
            assert!(matches!(reader.next().await, Some(Err(SkipReason::Unreadable(..)))));
            assert_eq!(reader.next().await.unwrap().unwrap().content, b"1");
            assert!(reader.next().await.is_none());
        });
    }

    #[test]
    fn tree_larger_than_queue_and_budget_is_read() {
        let root = tempfile::tempdir().unwrap();
        for number in 0..80 {
            std::fs::write(root.path().join(format!("{number:03}")), vec![1; 1 << 20]).unwrap();
        }
        block_on(async {
            let mut reader = FileReader::start(root.path(), Source::Tree, 1 << 20);
            let mut bytes = 0;
            while let Some(item) = reader.next().await {
                bytes += item.unwrap().content.len();
            }
            assert_eq!(bytes, 80 << 20);
        });
    }
}
