//! Damaged, misplaced and foreign files are detected.

use super::*;
use crate::engine_support::simulate;

/// Selects every nonzero byte, the byte after it, and 1 in 61 of the other zeros.
fn is_worth_flipping(bytes: &[u8], at: usize) -> bool {
    bytes[at] != 0 || (at > 0 && bytes[at - 1] != 0) || at.is_multiple_of(61)
}

#[test]
fn flipped_byte_is_detected_and_never_yields_a_wrong_value() {
    let model = build_small_model();
    simulate(2, async |env| {
        let info = write_table(&env, "/t", UID, &model).await;
        let path = Path::new("/t");
        let good = env.disk().read_raw(path).unwrap();
        assert_eq!(good.len() as u64, info.file_bytes);
        check_reads(&env, &model).await.unwrap();
        // Damage in the padding before the footer is harmless and not checked.
        let ends = good.len() - PAGE_BYTES;
        let padding = good[..ends].iter().rposition(|byte| *byte != 0).unwrap() + 1..ends;
        assert!(padding.len() > 61);
        for at in (0..good.len()).filter(|at| is_worth_flipping(&good, *at)) {
            let mask = 1 << (at % 8);
            env.disk().flip(path, at as u64, mask).unwrap();
            match check_reads(&env, &model).await {
                Err(Error::Corruption { path, .. }) => assert_eq!(path, Path::new("/t")),
                Ok(()) if padding.contains(&at) => {}
                other => panic!("flip at {at}: {other:?}"),
            }
            env.disk().flip(path, at as u64, mask).unwrap();
        }
        assert_eq!(env.disk().read_raw(path).unwrap(), good);
    });
}

#[test]
fn misplaced_page_is_detected() {
    let model = build_small_model();
    simulate(3, async |env| {
        write_table(&env, "/t", UID, &model).await;
        write_table(&env, "/other", TableUid(1), &model).await;
        let path = Path::new("/t");
        let good = env.disk().read_raw(path).unwrap();
        let other = env.disk().read_raw(Path::new("/other")).unwrap();
        let pages = good.len() / PAGE_BYTES;
        for a in 0..pages {
            for b in 0..pages {
                let mut bytes = good.clone();
                if a == b {
                    // Substitute the same page of an SSTable with equal content and another uid.
                    bytes[a * PAGE_BYTES..][..PAGE_BYTES]
                        .copy_from_slice(&other[a * PAGE_BYTES..][..PAGE_BYTES]);
                } else {
                    bytes[a * PAGE_BYTES..][..PAGE_BYTES]
                        .copy_from_slice(&good[b * PAGE_BYTES..][..PAGE_BYTES]);
                }
                env.disk().write_raw(path, bytes).unwrap();
                let result = check_reads(&env, &model).await;
                let is_corrupt = matches!(result, Err(Error::Corruption { .. }));
                assert!(is_corrupt, "page {a} replaced by {b}: {result:?}");
            }
        }
        env.disk().write_raw(path, other).unwrap();
        assert!(matches!(open_table(&env, "/t").await, Err(Error::Corruption { .. })));
    });
}

#[test]
fn truncated_foreign_and_unknown_files_are_rejected() {
    simulate(4, async |env| {
        write_table(&env, "/t", UID, &build_small_model()).await;
        let path = Path::new("/t");
        let good = env.disk().read_raw(path).unwrap();
        for len in
            (0..good.len()).step_by(PAGE_BYTES).chain([1, 100, PAGE_BYTES + 1, good.len() - 1])
        {
            env.disk().write_raw(path, good[..len].to_vec()).unwrap();
            let result = open_table(&env, "/t").await;
            assert!(matches!(result, Err(Error::Corruption { .. })), "{len} bytes: {result:?}");
        }
        env.disk().write_raw(path, vec![7; 8 * PAGE_BYTES]).unwrap();
        assert!(matches!(open_table(&env, "/t").await, Err(Error::Corruption { .. })));
        let mut newer = good.clone();
        let footer = good.len() - PAGE_BYTES;
        newer[footer + 8] = 99;
        env.disk().write_raw(path, newer.clone()).unwrap();
        let damaged = open_table(&env, "/t").await;
        assert!(matches!(damaged, Err(Error::Corruption { .. })), "{damaged:?}");
        let parts = [&UID.0.to_le_bytes()[..], &(footer as u64).to_le_bytes()];
        let parts = parts.into_iter().chain([&newer[footer..footer + 12], &newer[footer + 16..]]);
        let crc = parts.fold(0, crc32c::crc32c_append);
        newer[footer + 12..footer + 16].copy_from_slice(&crc.to_le_bytes());
        env.disk().write_raw(path, newer).unwrap();
        let result = open_table(&env, "/t").await;
        let Err(Error::UnknownVersion { found: 99, .. }) = result else { panic!("{result:?}") };
        let missing = open_table(&env, "/missing").await;
        assert!(matches!(missing, Err(Error::Corruption { .. })), "{missing:?}");
    });
}

#[test]
fn flipped_byte_of_a_compressed_table_is_detected() {
    let sim = Sim::new(10);
    let env = sim.node_env("a");
    let (_, info) = sim.block_on(write_rows(&env, "/t", Codec::Lz4));
    let mut rng = sim.rng();
    for _ in 0..300 {
        let at = rng.below(info.data_bytes);
        let mask = 1 << rng.below(8);
        env.disk().flip(Path::new("/t"), at, mask).unwrap();
        sim.block_on(async {
            let table = open_table(&env, "/t").await.unwrap();
            let mut cursor =
                TableCursor::new(VirtualTable::whole(table), CursorOptions::compaction());
            let found = scan_entries_from(&mut cursor, b"").await;
            assert!(matches!(found, Err(Error::Corruption { .. })), "flip at {at}");
        });
        env.disk().flip(Path::new("/t"), at, mask).unwrap();
    }
}
