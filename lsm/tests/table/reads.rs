//! The cost of SSTable reads: disk read units, single-flight loads and the block cache.

use super::*;
use crate::engine_support::simulate;

#[test]
fn concurrent_readers_of_a_block_share_one_read() {
    let model = build_small_model();
    simulate(6, async |env| {
        write_table(&env, "/t", UID, &model).await;
        let table = open_table(&env, "/t").await.unwrap();
        let cache = Rc::new(BlockCache::new(1 << 20));
        let before = env.disk().stats().reads;
        let key = b"k\x01";
        let gets = (0..8).map(|_| table.get(&cache, key, key_hash(key), Seq(100)));
        let hits = futures_util::future::try_join_all(gets).await.unwrap();
        assert!(
            hits.iter()
                .all(|hit| hit.as_ref().map(copy_hit) == find_newest_version(&model, key, 100))
        );
        assert_eq!(env.disk().stats().reads - before, 1);
        // If the leader of a load is dropped, the next reader loads the block again.
        let last = b"k\x0b";
        {
            let get = table.get(&cache, last, key_hash(last), Seq(100));
            let mut get = std::pin::pin!(get);
            assert!(futures_util::poll!(get.as_mut()).is_pending());
        }
        let hit = table.get(&cache, last, key_hash(last), Seq(100)).await.unwrap();
        assert_eq!(hit.as_ref().map(copy_hit), find_newest_version(&model, last, 100));
        let stats = cache.stats();
        assert!(stats.bytes > 0 && stats.bytes <= stats.budget && stats.hits + stats.misses > 8);
    });
}

#[test]
fn get_reads_only_the_disk_units_of_its_block() {
    let mut units = Vec::new();
    for seed in 0..2 {
        simulate(seed, async |env| {
            let info = write_table(&env, "/t", UID, &build_small_model()).await;
            let report = check_table(&env.disk().read_raw(Path::new("/t")).unwrap(), |_, _| {});
            let mut end = 0;
            for block in &report.blocks {
                assert_eq!(block.offset, end);
                end += block.disk_bytes as u64;
            }
            assert_eq!(end, info.data_bytes);
            assert!(report.blocks.len() > 3);
            let unit = env.open(Path::new("/t"), OpenMode::Read).await.unwrap().read_unit() as u64;
            units.push(unit);
            let table = open_table(&env, "/t").await.unwrap();
            let cache = BlockCache::new(1 << 20);
            let before = env.disk().stats().read_bytes;
            let first = table.info().smallest.clone();
            table.get(&cache, &first, key_hash(&first), Seq(100)).await.unwrap().unwrap();
            let expected_bytes = (report.blocks[0].disk_bytes as u64).next_multiple_of(unit);
            assert_eq!(env.disk().stats().read_bytes - before, expected_bytes);
            assert_eq!(cache.stats().loaded_bytes, expected_bytes);
            let last = table.info().largest.clone();
            table.get(&cache, &last, key_hash(&last), Seq(100)).await.unwrap().unwrap();
            // A cached block holds no more than the pages it needs.
            assert!(cache.stats().bytes < 2 * (4096 + 512), "{:?}", cache.stats());
        });
    }
    assert_eq!(units, [4096, 512]);
}

#[test]
fn scans_and_compactions_bypass_the_cache() {
    let model: Model = (0..2000u32)
        .map(|i| ((i.to_be_bytes().to_vec(), Reverse(1)), Some(vec![1; 500])))
        .collect();
    simulate(7, async |env| {
        let info = write_table(&env, "/t", UID, &model).await;
        let table = open_table(&env, "/t").await.unwrap();
        let cache = Rc::new(BlockCache::new(4 << 20));
        let before = env.disk().stats().reads;
        let whole = VirtualTable::whole(table);
        let mut cursor = TableCursor::new(whole.clone(), CursorOptions::compaction());
        assert_eq!(scan_entries_from(&mut cursor, b"").await.unwrap(), model);
        assert_eq!(cache.stats().bytes, 0);
        let reads = env.disk().stats().reads - before;
        assert!(reads <= info.file_bytes / (200 << 10) + 1, "{reads} reads");
        let mut cursor = TableCursor::new(whole, CursorOptions::scan(cache.clone()));
        assert_eq!(scan_entries_from(&mut cursor, b"").await.unwrap(), model);
        assert!(cache.stats().bytes < 16 << 10, "more than the first block is cached");
    });
}
