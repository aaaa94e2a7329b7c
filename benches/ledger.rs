//! Measures the file store: the time until raises are durable, and the time to open a store and read its marks.

use std::hint::black_box;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use fencegate::internals::base::{Token, TokenFormat};
use fencegate::internals::marks::ledger::file::FileLedger;
use fencegate::internals::marks::ledger::{Ledger, Mark, MarkChange};
use tempfile::TempDir;

/// Raises that are submitted together share a commit.
fn raise(c: &mut Criterion) {
    let mut group = c.benchmark_group("raise");
    for together in [1, 128] {
        group.throughput(Throughput::Elements(together));
        let folder = folder();
        let ledger = open(folder.path());
        let mut token = 0;
        group.bench_function(BenchmarkId::from_parameter(together), |b| {
            b.iter(|| {
                token += 1;
                raise_all(&ledger, together, Token(token));
            });
        });
    }
    group.finish();
}

fn reopen(c: &mut Criterion) {
    let folder = folder();
    raise_all(&open(folder.path()), 100_000, Token(34));
    c.bench_function("reopen/100000", |b| {
        b.iter(|| open(folder.path()).close(true).unwrap())
    });
}

/// Not in the system's temporary folder, because that may be in memory, where fdatasync costs nothing.
fn folder() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn open(folder: &Path) -> FileLedger {
    let mut on_mark = |name: &str, mark| {
        black_box((name, mark));
    };
    FileLedger::open(folder, Duration::ZERO, Arc::new(|_| ()), &mut on_mark)
        .unwrap()
        .0
}

/// Raises this many marks, and waits until all are durable.
fn raise_all(ledger: &FileLedger, resources: u64, token: Token) {
    let mark = Mark {
        token,
        format: TokenFormat::Integer,
        raised_at_ms: 1,
    };
    let (done, results) = mpsc::channel();
    for number in 0..resources {
        let (name, done) = (format!("bucket/{number:08}").into(), done.clone());
        ledger.submit(
            MarkChange::Raise { name, mark },
            Box::new(move |result| done.send(result).unwrap()),
        );
    }
    drop(done);
    results.iter().for_each(Result::unwrap);
}

criterion_group!(benches, raise, reopen);
criterion_main!(benches);
