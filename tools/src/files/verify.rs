//! `coronet verify`.

use std::path::{Path, PathBuf};

use futures_util::stream::{FuturesUnordered, StreamExt};

use super::file_reader::{FileContent, FileReader, Source};
use super::journal;
use super::load::ensure_dir_readable;
use super::progress::{Progress, Total};
use super::summary::{Summary, format_key};
use super::{Store, TreeArgs};
use crate::common::exit::{CliError, Exit};
use crate::common::interrupt;

/// Read back what `load` stored and compare every byte. Exits with code 8 when a key is missing
/// or different, or a file is unreadable or over the limit of a value.
#[derive(Debug, clap::Args)]
pub struct VerifyArgs {
    #[command(flatten)]
    pub tree: TreeArgs,
    /// Verify only the keys in this journal of `load --acked`.
    #[arg(long, value_name = "FILE")]
    pub acked: Option<PathBuf>,
}

/// Reports each missing or different value and counts it in the summary.
pub async fn verify_tree<S: Store>(
    store: &S,
    args: &VerifyArgs,
    max_value: u64,
) -> Result<Summary, CliError> {
    ensure_dir_readable(&args.tree.dir)?;
    let source = match &args.acked {
        None => Source::Tree,
        Some(path) => Source::Paths(read_journal(path, args.tree.prefix.as_bytes())?),
    };
    let total = match &source {
        Source::Tree => Total::Tree(&args.tree.dir),
        Source::Paths(paths) => Total::Files(paths.len() as u64),
    };
    let mut progress = Progress::new("compared", args.tree.quiet, total);
    let mut summary = Summary::default();
    let mut reader = FileReader::start(&args.tree.dir, source, max_value);
    let mut reads = FuturesUnordered::new();
    let mut has_more = true;
    while has_more || !reads.is_empty() {
        let can_read = has_more && reads.len() < usize::from(args.tree.in_flight);
        tokio::select! {
            biased;
            Some(comparison) = reads.next(), if !reads.is_empty() => {
                record_comparison(&comparison?, &mut summary, &mut progress);
            }
            read = reader.next(), if can_read => match read {
                _ if interrupt::is_requested() => has_more = false,
                Some(Ok(file)) => reads.push(compare_file(store, &args.tree.prefix, file)),
                Some(Err(reason)) => summary.skipped.count_entry(&reason, &progress),
                None => has_more = false,
            },
        }
    }
    summary.seconds = progress.finish();
    Ok(summary)
}

/// Returns the keys of the journal without `prefix`, which are paths relative to the root.
fn read_journal(path: &Path, prefix: &[u8]) -> Result<Vec<Vec<u8>>, CliError> {
    let keys = journal::read(path)
        .map_err(|e| CliError::local(format_args!("cannot read {}", path.display()), &e))?;
    keys.into_iter()
        .map(|key| match key.strip_prefix(prefix) {
            Some(relative) => Ok(relative.to_vec()),
            None => {
                let message = format!(
                    "{} in the journal does not have the prefix: use the --prefix of the load",
                    format_key(&key)
                );
                Err(CliError::new(Exit::Usage, message))
            }
        })
        .collect()
}

struct Comparison {
    key: Vec<u8>,
    bytes: u64,
    verdict: Verdict,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Equal,
    Missing,
    Different { offset: usize, stored_bytes: usize },
}

async fn compare_file<S: Store>(
    store: &S,
    prefix: &str,
    file: FileContent,
) -> Result<Comparison, CliError> {
    let key = [prefix.as_bytes(), &file.relative].concat();
    let stored = store
        .get(&key)
        .await
        .map_err(|e| CliError::new(e.exit, format!("{}: {}", format_key(&key), e.message)))?;
    let verdict = compare_bytes(&file.content, stored.as_deref());
    Ok(Comparison { key, bytes: file.content.len() as u64, verdict })
}

fn compare_bytes(file: &[u8], stored: Option<&[u8]>) -> Verdict {
    match stored {
        None => Verdict::Missing,
        Some(stored) if stored == file => Verdict::Equal,
        Some(stored) => {
            let offset = file.iter().zip(stored).take_while(|(a, b)| a == b).count();
            Verdict::Different { offset, stored_bytes: stored.len() }
        }
    }
}

fn record_comparison(comparison: &Comparison, summary: &mut Summary, progress: &mut Progress) {
    match comparison.verdict {
        Verdict::Equal => {
            summary.files += 1;
            summary.bytes += comparison.bytes;
            progress.add_file(comparison.bytes);
        }
        Verdict::Missing => {
            summary.missing += 1;
            progress.print_note(&format!("missing: {}", format_key(&comparison.key)));
        }
        Verdict::Different { offset, stored_bytes } => {
            summary.different += 1;
            progress.print_note(&format!(
                "different: {} from byte {offset} on ({} bytes in the file, {stored_bytes} stored)",
                format_key(&comparison.key),
                comparison.bytes
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::args::RequestArgs;
    use crate::files::file_reader::block_on;
    use crate::files::load::{LoadArgs, load_tree};
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;
    use std::fs;

    /// A map that accepts at most `max_keys` keys.
    #[derive(Default)]
    struct MapStore {
        values: RefCell<BTreeMap<Vec<u8>, Vec<u8>>>,
        max_keys: Cell<Option<usize>>,
    }

    impl Store for MapStore {
        async fn put(&self, key: &[u8], value: Vec<u8>) -> Result<(), CliError> {
            tokio::task::yield_now().await;
            let mut values = self.values.borrow_mut();
            if self.max_keys.get().is_some_and(|max_keys| values.len() >= max_keys) {
                return Err(CliError::new(Exit::Unavailable, "gone"));
            }
            values.insert(key.to_vec(), value);
            Ok(())
        }

        async fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, CliError> {
            Ok(self.values.borrow().get(key).cloned())
        }
    }

    fn create_tree(files: usize) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("sub")).unwrap();
        for number in 0..files {
            let content = vec![number as u8; number * 37];
            fs::write(root.path().join(format!("sub/{number:04}")), content).unwrap();
        }
        root
    }

    fn build_tree_args(root: &Path) -> TreeArgs {
        TreeArgs {
            dir: root.to_owned(),
            prefix: "p/".into(),
            in_flight: 8,
            max_value: None,
            request: RequestArgs { deadline_ms: 1000, ..RequestArgs::default() },
            quiet: true,
            json: false,
        }
    }

    async fn load(
        store: &MapStore,
        root: &Path,
        acked: Option<PathBuf>,
    ) -> Result<Summary, CliError> {
        let durability = crate::common::args::DurabilityArg::Durable;
        let args = LoadArgs { tree: build_tree_args(root), acked, durability, yes: false };
        load_tree(store, &args, 1 << 20).await
    }

    async fn verify(store: &MapStore, root: &Path, acked: Option<PathBuf>) -> Summary {
        verify_tree(store, &VerifyArgs { tree: build_tree_args(root), acked }, 1 << 20)
            .await
            .unwrap()
    }

    #[test]
    fn missing_and_changed_values_are_found() {
        let root = create_tree(100);
        let store = MapStore::default();
        block_on(async {
            let loaded = load(&store, root.path(), None).await.unwrap();
            assert_eq!(loaded.files, 100);
            let clean = verify(&store, root.path(), None).await;
            assert_eq!(clean.files, 100);
            assert_eq!(clean.bytes, loaded.bytes);
            assert!(clean.is_clean());
            store.values.borrow_mut().remove(&b"p/sub/0007"[..]);
            store.values.borrow_mut().get_mut(&b"p/sub/0050"[..]).unwrap()[99] ^= 1;
            let dirty = verify(&store, root.path(), None).await;
            assert_eq!(dirty.files, 98);
            assert_eq!(dirty.missing, 1);
            assert_eq!(dirty.different, 1);
        });
    }

    #[test]
    fn journal_has_exactly_the_acknowledged_keys_after_failed_load() {
        let root = create_tree(60);
        let journal_dir = tempfile::tempdir().unwrap();
        let acked = journal_dir.path().join("acked");
        let store = MapStore::default();
        store.max_keys.set(Some(25));
        block_on(async {
            let failed = load(&store, root.path(), Some(acked.clone())).await;
            assert_eq!(failed.unwrap_err().exit, Exit::Unavailable);
            let keys = journal::read(&acked).unwrap();
            assert_eq!(keys.len(), 25);
            assert!(keys.iter().all(|key| store.values.borrow().contains_key(key)));
            let checked = verify(&store, root.path(), Some(acked)).await;
            assert_eq!(checked.files, 25);
            assert!(checked.is_clean());
        });
    }

    #[test]
    fn missing_tree_is_an_error() {
        block_on(async {
            let store = MapStore::default();
            let missing = Path::new("/nonexistent/tree");
            let error = load(&store, missing, None).await.unwrap_err();
            assert_eq!(error.exit, Exit::Data);
        });
    }

    #[test]
    fn different_values_report_the_first_differing_offset() {
        let different = |offset, stored_bytes| Verdict::Different { offset, stored_bytes };
        assert_eq!(compare_bytes(b"abc", Some(b"abd")), different(2, 3));
        assert_eq!(compare_bytes(b"abc", Some(b"ab")), different(2, 2));
        assert_eq!(compare_bytes(b"", Some(b"")), Verdict::Equal);
        assert_eq!(compare_bytes(b"", None), Verdict::Missing);
    }
}
