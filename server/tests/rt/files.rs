//! Files of the runtime on a real disk.
#![allow(clippy::type_complexity)]

use std::future::{Future, poll_fn};
use std::io;
use std::path::Path;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use coronet_lsm::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES, TaskClass};
use coronet_server::node::NodeEnv;
use coronet_server::rt::{self, CoresConfig, RtEnv};

fn run_on_core<F, Fut, T>(test: F) -> T
where
    F: FnOnce(RtEnv) -> Fut + Send + 'static,
    Fut: Future<Output = T> + 'static,
    T: Send + 'static,
{
    let mut test = Some(test);
    let cores = rt::executor::start_each(&CoresConfig::first(1), |_| {
        let test = test.take().unwrap();
        |context| test(context.env)
    })
    .unwrap();
    cores.join().pop().unwrap().unwrap()
}

fn fill_pattern(pages: usize, salt: u8) -> AlignedBuf {
    let mut buf = AlignedBuf::zeroed(pages * PAGE_BYTES);
    for (at, byte) in buf.iter_mut().enumerate() {
        *byte = (at / 7) as u8 ^ salt;
    }
    buf
}

async fn poll_once<F: Future>(future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}

#[test]
fn written_data_is_read_back() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("deep/er/file");
    run_on_core(|env| async move {
        let dir = path.parent().unwrap();
        env.create_dir_all(dir).await.unwrap();
        env.create_dir_all(dir).await.unwrap();
        let file = env.open(&path, OpenMode::CreateNew).await.unwrap();
        let taken = env.open(&path, OpenMode::CreateNew).await.err().unwrap();
        assert_eq!(taken.kind(), io::ErrorKind::AlreadyExists);
        assert!(file.read_at(0, PAGE_BYTES).await.unwrap().is_empty());

        let written = fill_pattern(9, 3);
        let (result, back) = file.write_at(PAGE_BYTES as u64, written.clone()).await;
        result.unwrap();
        assert_eq!(&back[..], &written[..]);
        file.sync().await.unwrap();
        env.sync_dir(dir).await.unwrap();
        assert_eq!(file.len().await.unwrap(), 10 * PAGE_BYTES as u64);
        assert_eq!(
            &file.read_at(PAGE_BYTES as u64, 9 * PAGE_BYTES).await.unwrap()[..],
            &written[..]
        );
        // A read across the end is short, one beyond it empty.
        assert_eq!(
            file.read_at(9 * PAGE_BYTES as u64, 8 * PAGE_BYTES).await.unwrap().len(),
            PAGE_BYTES
        );
        assert!(file.read_at(64 * PAGE_BYTES as u64, PAGE_BYTES).await.unwrap().is_empty());

        let (result, synced) = file.write_synced_at(0, fill_pattern(1, 5)).await;
        result.unwrap();
        assert_eq!(&file.read_at(0, PAGE_BYTES).await.unwrap()[..], &synced[..]);

        file.set_len(32 * PAGE_BYTES as u64).await.unwrap();
        let zeros = file.read_at(10 * PAGE_BYTES as u64, 22 * PAGE_BYTES).await.unwrap();
        assert!(zeros.len() == 22 * PAGE_BYTES && zeros.iter().all(|byte| *byte == 0));
        file.set_len(PAGE_BYTES as u64).await.unwrap();
        assert_eq!(file.len().await.unwrap(), PAGE_BYTES as u64);
    });
}

#[test]
fn files_are_linked_renamed_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().to_owned();
    run_on_core(|env| async move {
        let at = |name: &str| root.join(name);
        for name in ["b", "a"] {
            env.open(&at(name), OpenMode::CreateNew).await.unwrap();
        }
        env.link(&at("a"), &at("c")).await.unwrap();
        env.rename(&at("a"), &at("d")).await.unwrap();
        env.rename(&at("d"), &at("b")).await.unwrap();
        let missing = [
            env.open(Path::new("/nowhere/at/all"), OpenMode::Read).await.err().unwrap(),
            env.remove(&at("nothing")).await.unwrap_err(),
            env.list(&at("nothing")).await.unwrap_err(),
        ];
        assert!(missing.iter().all(|error| error.kind() == io::ErrorKind::NotFound));
        env.remove(&at("c")).await.unwrap();
        env.create_dir_all(&at("e")).await.unwrap();
        assert!(env.create_dir_all(&at("b/x")).await.is_err());
        assert_eq!(env.list(&root).await.unwrap().last(), Some(&at("e")));
        env.remove_dir(&at("e")).await.unwrap();
        env.remove(&at("b")).await.unwrap();
        assert_eq!(env.list(&root).await.unwrap().len(), 0);
    });
}

#[test]
fn dropped_operations_own_their_memory_until_completion() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("dropped-in-flight");
    run_on_core(|env| async move {
        let file = env.open(&path, OpenMode::CreateNew).await.unwrap();
        file.write_at(0, fill_pattern(256, 1)).await.0.unwrap();
        for round in 0..200u8 {
            assert!(poll_once(file.read_at(0, 256 * PAGE_BYTES)).await.is_none());
            assert!(
                poll_once(file.write_at(512 * PAGE_BYTES as u64, fill_pattern(16, round)))
                    .await
                    .is_none()
            );
            assert!(poll_once(env.open(&path, OpenMode::Read)).await.is_none());
            // The allocator reuses freed buffers of this size at once; the kernel must not write to
            // them.
            let canary = fill_pattern(256, round);
            env.sleep(Duration::from_micros(50)).await;
            assert_eq!(&canary[..], &fill_pattern(256, round)[..]);
        }
        assert_eq!(
            &file.read_at(0, 256 * PAGE_BYTES).await.unwrap()[..],
            &fill_pattern(256, 1)[..]
        );
    });
    let open = std::fs::read_dir("/proc/self/fd").unwrap().flatten().filter(|fd| {
        std::fs::read_link(fd.path()).is_ok_and(|to| to.ends_with("dropped-in-flight"))
    });
    assert_eq!(open.count(), 0, "descriptors leaked");
}

/// A killed process leaves writes in flight with no task waiting for them, as a dropped future
/// does.
#[test]
fn opening_for_writing_waits_for_the_last_write() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    run_on_core(|env| async move {
        let pages = 4096;
        let file = env.open(&path, OpenMode::CreateNew).await.unwrap();
        file.write_at(0, fill_pattern(pages, 1)).await.0.unwrap();
        assert!(poll_once(file.write_at(0, fill_pattern(pages, 2))).await.is_none());
        drop(file);
        let file = env.open(&path, OpenMode::ReadWrite).await.unwrap();
        let found = file.read_at(0, pages * PAGE_BYTES).await.unwrap();
        assert!(found[..] == fill_pattern(pages, 2)[..], "the write was still in flight");
        // Readers need no lock.
        env.open(&path, OpenMode::Read).await.unwrap();
    });
}

#[test]
fn operations_beyond_the_ring_size_complete() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    run_on_core(|env| async move {
        let file = env.open(&path, OpenMode::CreateNew).await.unwrap();
        let pages = 2000; // several times the ring's depth
        let writes =
            (0..pages).map(|page| {
                let file = file.clone();
                async move {
                    file.write_at((page * PAGE_BYTES) as u64, fill_pattern(1, page as u8)).await.0
                }
            });
        for result in futures_util::future::join_all(writes).await {
            result.unwrap();
        }
        file.sync().await.unwrap();
        let (send, receive) = std::sync::mpsc::channel();
        for page in 0..pages {
            let env = env.clone();
            let file = file.clone();
            let send = send.clone();
            let class = [TaskClass::Foreground, TaskClass::Flush, TaskClass::Compaction][page % 3];
            env.clone().spawn(class, async move {
                let got = file.read_at((page * PAGE_BYTES) as u64, PAGE_BYTES).await.unwrap();
                env.coop().await;
                send.send(got[..] == fill_pattern(1, page as u8)[..]).unwrap();
            });
        }
        drop(send);
        let mut seen = 0;
        while seen < pages {
            while let Ok(equal) = receive.try_recv() {
                assert!(equal);
                seen += 1;
            }
            env.sleep(Duration::from_micros(200)).await;
        }
    });
}

/// Only a lower bound is certain: a busy host makes any step long.
#[test]
fn each_offer_to_yield_ends_a_step() {
    run_on_core(|env| async move {
        let before = env.long_steps();
        for steps in 1..=3 {
            std::thread::sleep(Duration::from_millis(1));
            env.coop().await;
            assert!(env.long_steps() - before >= steps);
        }
    });
}
