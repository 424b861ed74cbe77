//! Memtable: inserts, overwrites, point reads and iteration.

mod data;

use coronet_lsm::{EntryKind, EntryRef, Memtable, Seq, key_hash};
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use data::{build_key, build_value, scatter_bits};
use std::hint::black_box;

const KEY_COUNT: u64 = 50_000;

fn put_value(memtable: &mut Memtable, seq: Seq, key: &[u8], value: &[u8]) {
    memtable.insert(EntryRef { key, seq, kind: EntryKind::Put, value }, key_hash(key));
}

fn fill_memtable(keys: u64, value: &[u8]) -> Memtable {
    let mut memtable = Memtable::new();
    for i in 0..keys {
        let key = build_key(scatter_bits(i) % (keys * 4));
        put_value(&mut memtable, Seq(i + 1), &key, value);
    }
    memtable
}

fn bench_memtable(c: &mut Criterion) {
    for (name, len) in [("100B", 100), ("1KB", 1000)] {
        let value = build_value(1, len);
        let mut group = c.benchmark_group(format!("memtable/{name}"));
        group.throughput(Throughput::Elements(KEY_COUNT));
        group.sample_size(20);
        group.bench_function("fill 50k random keys", |b| {
            b.iter_batched(|| (), |()| fill_memtable(KEY_COUNT, &value), BatchSize::PerIteration);
        });
        group.bench_function("overwrite 50k keys", |b| {
            let write = |mut memtable: Memtable| {
                for i in 0..KEY_COUNT {
                    let key = build_key(scatter_bits(i) % (KEY_COUNT * 4));
                    put_value(&mut memtable, Seq(KEY_COUNT + i), &key, &value);
                }
                memtable
            };
            b.iter_batched(|| fill_memtable(KEY_COUNT, &value), write, BatchSize::PerIteration);
        });
        let memtable = fill_memtable(KEY_COUNT, &value);
        group.throughput(Throughput::Elements(1));
        group.sample_size(100);
        let mut i = 0;
        group.bench_function("get", |b| {
            b.iter(|| {
                i = (i + 1) % KEY_COUNT;
                let key = build_key(scatter_bits(i) % (KEY_COUNT * 4));
                let entry = memtable.get(&key, key_hash(&key), Seq(u64::MAX));
                black_box(entry.map(|e| e.value.len()))
            });
        });
        group.bench_function("get absent", |b| {
            b.iter(|| {
                i += 1;
                let key = build_key(KEY_COUNT * 4 + i);
                black_box(memtable.get(&key, key_hash(&key), Seq(u64::MAX)).is_none())
            });
        });
        group.throughput(Throughput::Elements(memtable.len() as u64));
        group.bench_function("walk", |b| {
            b.iter(|| {
                let mut pos = memtable.first();
                let mut bytes = 0;
                while let Some(at) = pos {
                    bytes += memtable.entry(at).key.len();
                    pos = memtable.next(at);
                }
                black_box(bytes)
            });
        });
    }
}

criterion_group!(benches, bench_memtable);
criterion_main!(benches);
