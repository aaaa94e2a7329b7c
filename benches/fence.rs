//! Measures the path of nearly every request through a fence: hash the name, look up the fence, compare,
//! commit and settle.

use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use fencegate::internals::base::{Token, TokenFormat};
use fencegate::internals::decide::fence::{Claim, FenceTable, FenceTableBuilder, ResourceKey};
use fencegate::internals::decide::rules::MissingTokenPolicy;
use fencegate::internals::marks::keeper::{CurrentKeeper, FenceClaim, Keeper, LoadedMarks};
use fencegate::internals::marks::ledger::MetadataStore;
use fencegate::internals::marks::ledger::memory::MemoryLedger;
use fencegate::internals::observe::Metrics;

const TOKEN: Token = Token(34);

/// A table with this many marks, and its keys in a random order, so that caches don't help.
fn table(resources: usize) -> (FenceTable<()>, Vec<ResourceKey>) {
    let names = || (0..resources).map(|n| format!("bucket/{n:08}"));
    let mut builder = FenceTableBuilder::default();
    names().for_each(|name| builder.load(&name, TOKEN));
    let table = builder.build();
    let mut keys: Vec<ResourceKey> = names().map(|name| table.key(&name)).collect();
    // Sorted by the key itself, neighbours would be neighbours in the index too.
    keys.sort_by_cached_key(|key| table.key(&format!("{key:?}")));
    (table, keys)
}

fn fast_way(c: &mut Criterion) {
    let mut group = c.benchmark_group("fast_way");
    let claim = Claim::Token(TOKEN);
    for resources in [1_000, 1_000_000] {
        let (table, keys) = table(resources);
        let mut next = keys.iter().cycle();
        group.bench_function(BenchmarkId::from_parameter(resources), |b| {
            b.iter(|| {
                let key = *next.next().expect("a cycle has no end");
                let (entry, _) = table.get_unpinned(black_box(key)).expect("every key was loaded");
                assert!(entry.fast_path.admits(claim, None) && entry.fast_path.commit(claim, None));
                black_box(entry.fast_path.settle())
            });
        });
    }
    group.finish();
}

/// The fast path alone refuses a stale token.
fn refusal(c: &mut Criterion) {
    let (table, keys) = table(1_000);
    let mut next = keys.iter().cycle();
    c.bench_function("refusal", |b| {
        b.iter(|| {
            let key = *next.next().expect("a cycle has no end");
            let (entry, _) = table.get_unpinned(black_box(key)).expect("every key was loaded");
            black_box(entry.fast_path.admits(Claim::Token(Token(33)), None))
        });
    });
}

fn key(c: &mut Criterion) {
    let (table, _) = table(0);
    let mut group = c.benchmark_group("key");
    for length in [16, 64, 256] {
        let name = "r".repeat(length);
        group.bench_function(BenchmarkId::from_parameter(length), |b| {
            b.iter(|| table.key(black_box(&name)));
        });
    }
    group.finish();
}

/// All that a request does outside its own connection: the keeper, the fence, a counter and a histogram. Each
/// thread has its own resources. If they share no cache line, two threads need as long as one.
fn threads(c: &mut Criterion) {
    let names = |thread: usize| (0..16).map(move |n| format!("bucket/{thread}-{n}"));
    let (mut marks, metrics) = (LoadedMarks::default(), Arc::new(Metrics::new()));
    (0..2).flat_map(names).for_each(|name| marks.load(&name, TOKEN));
    let current = CurrentKeeper::new(
        Keeper::new(
            marks,
            Arc::new(MemoryLedger::new()),
            Arc::clone(&metrics),
            Duration::ZERO,
        ),
        Arc::new(MetadataStore::in_memory()),
        Default::default(),
    );
    let decisions = metrics.decisions("listener", "rule", "enforce");
    let work = &|thread, requests| {
        for name in names(thread).collect::<Vec<_>>().iter().cycle().take(requests) {
            let (keeper, asks) = (
                current.local(),
                [FenceClaim::new(
                    name,
                    Some(TOKEN),
                    MissingTokenPolicy::Deny,
                    TokenFormat::Integer,
                    None,
                )],
            );
            let mut flight = keeper
                .0
                .try_admit(&asks, true)
                .expect("the token equals the mark");
            FenceClaim::count(&asks, false, &decisions);
            flight.commit().expect("no newer holder comes");
            metrics.upstream_seconds.observe(Duration::from_micros(50));
            flight.settle();
        }
    };
    for threads in [1, 2] {
        c.bench_function(&format!("threads/{threads}"), |b| {
            b.iter_custom(|requests| {
                let began = Instant::now();
                std::thread::scope(|scope| {
                    for thread in 0..threads {
                        scope.spawn(move || work(thread, requests as usize));
                    }
                });
                began.elapsed()
            });
        });
    }
}

criterion_group!(benches, fast_way, refusal, key, threads);
criterion_main!(benches);
