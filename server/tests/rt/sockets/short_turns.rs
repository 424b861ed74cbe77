//! Input that a saturated core spreads over short turns.

use coronet_lsm::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES, TaskClass};

use super::*;

const SYNCS: u64 = 40;

/// Keeps the core busy beside small synced writes.
fn saturate(env: RtEnv, path: std::path::PathBuf, syncs: Arc<AtomicU64>) {
    let spinner = env.clone();
    env.spawn(TaskClass::Compaction, async move {
        loop {
            spinner.coop().await;
        }
    });
    env.clone().spawn(TaskClass::Foreground, async move {
        let file = env.open(&path, OpenMode::CreateNew).await.unwrap();
        while syncs.fetch_add(1, Ordering::Relaxed) < SYNCS {
            file.write_synced_at(0, AlignedBuf::zeroed(PAGE_BYTES)).await.0.unwrap();
            env.sleep(Duration::from_millis(5)).await;
        }
    });
}

#[test]
fn input_keeps_its_order_beside_the_syncs_of_a_saturated_core() {
    // Together more than the receive buffers hold.
    let inputs: Vec<_> = (0..150).map(|it| generate_bytes(2 * it, 40_000)).collect();
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let syncs = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&syncs);
    let (address, cores) = start_server(1, 1000, move |env| {
        saturate(env, path.clone(), Arc::clone(&counter));
        EchoHandler::default()
    });
    let mut clients: Vec<_> = inputs.into_iter().map(|data| (connect(address), data)).collect();
    let mut is_done = false;
    while !is_done {
        is_done = syncs.load(Ordering::Relaxed) > SYNCS;
        clients.iter_mut().for_each(|(stream, data)| stream.write_all(data).unwrap());
        for (stream, data) in &mut clients {
            let mut back = vec![0; data.len()];
            stream.read_exact(&mut back).unwrap();
            assert!(back == *data);
        }
    }
    drop(clients);
    stop_server(cores);
}
