//! Embeds the engine on the real disk: `engine EMPTY_DIR`.

use std::path::{Path, PathBuf};

use coronet_lsm::env::Env;
use coronet_lsm::{
    Engine, KeyspaceId, KeyspaceOptions, Millis, Options, Result, ScanRange, SyncMode, WriteBatch,
};
use coronet_server::rt::{CoresConfig, executor};

const OTHER: KeyspaceId = KeyspaceId(7);

fn build_options() -> Options {
    let mut options = Options { memtable_bytes: 1 << 20, ..Options::tiny() };
    options.max_wal_bytes = 4 << 20;
    options.wal_segment_bytes = 64 << 10;
    options.max_immutable_memtables = 3;
    options
}

async fn write<E: Env>(env: E, dir: &Path) -> Result<()> {
    let engine = Engine::open(env, &dir.join("engine"), build_options()).await?;
    let other = engine.create_keyspace(OTHER, KeyspaceOptions::default()).await?;
    let mut batch = WriteBatch::new();
    (0..100).for_each(|n| batch.put(&[b'k', n], &[n; 100]));
    batch.put_until(b"expired", b"value", Millis(1));
    engine.write(&batch, SyncMode::Buffered)?.await?;
    engine.flush().await?;
    engine.compact().await?;
    other.put(b"other", b"value")?.await?;
    let mut batch = WriteBatch::new();
    batch.delete(&[b'k', 0]);
    engine.write(&batch, SyncMode::Durable)?.await?;
    let stats = engine.stats();
    assert!(stats.user_bytes >= 10_000 && stats.wal_syncs > 0 && stats.quarantined_ranges == 0);
    engine.checkpoint(&dir.join("checkpoint")).await?;
    engine.close().await
}

async fn check<E: Env>(env: E, dir: &Path) -> Result<()> {
    let engine = Engine::open(env, dir, build_options()).await?;
    assert_eq!(engine.get(b"expired").await?, None);
    assert_eq!(engine.keyspace(OTHER)?.get(b"other").await?.unwrap(), b"value");
    let both = engine.multi_get(&[vec![b'k', 0], vec![b'k', 1]]).await?;
    assert_eq!(both, [None, Some(vec![1; 100])]);
    let mut scan = engine.scan(ScanRange::prefix(b"k")).await?;
    for n in 1..100 {
        assert_eq!(scan.next().await?, Some((vec![b'k', n], vec![n; 100])));
    }
    scan.reverse().await?;
    assert!(scan.next().await?.unwrap() > scan.next().await?.unwrap());
    drop(scan);
    engine.close().await
}

fn main() -> std::result::Result<(), Box<dyn std::error::Error>> {
    let dir = PathBuf::from(std::env::args().nth(1).ok_or("usage: engine EMPTY_DIR")?);
    let cores = executor::start(&CoresConfig::first(1), move |core| async move {
        write(core.env.clone(), &dir).await?;
        check(core.env.clone(), &dir.join("engine")).await?;
        check(core.env.clone(), &dir.join("checkpoint")).await
    })?;
    for result in cores.join() {
        result??;
    }
    println!("the engine and its checkpoint have all keys");
    Ok(())
}
pub fn run_main() -> std::process::ExitCode { std::process::Termination::report(main()) }
