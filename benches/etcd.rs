//! Measures how many raises a second become durable in a real etcd, first one by one and then all at once, and
//! how long a new owner needs to read many marks: `cargo bench --bench etcd`.

#[allow(dead_code, unused_imports, reason = "the bench uses only a part")]
#[path = "../tests/harness/mod.rs"]
mod harness;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use harness::etcd::instance::{PREFIX, STORED_MARK};
use harness::etcd::{Etcd, Instance, raise, settings};

fn main() {
    raises();
    for count in [100_000, 1_000_000] {
        take_over(count);
    }
}

fn take_over(count: usize) {
    let etcd = Etcd::one();
    // A prefix with marks needs a marker.
    drop(Instance::owning(settings(etcd.endpoints())));
    let keys: Vec<String> = (0..count).map(|n| format!("{PREFIX}mark/bucket/{n}")).collect();
    etcd.control().put_all(&keys, STORED_MARK);
    let started = Instant::now();
    let (_instance, owner) = Instance::owning(settings(etcd.endpoints()));
    println!(
        "a take-over with {} marks: {:.1?}",
        owner.marks.len(),
        started.elapsed()
    );
}

fn raises() {
    let etcd = Etcd::one();
    let mut long_lease = settings(etcd.endpoints());
    long_lease.owner_ttl = Duration::from_secs(60);
    let (instance, owner) = Instance::owning(long_lease);
    let (alone, together) = (2_000, 50_000);
    let started = Instant::now();
    for n in 0..alone {
        owner.make(raise(&format!("one/{n}"), 1)).unwrap();
    }
    let one_by_one = f64::from(alone) / started.elapsed().as_secs_f64();
    let before = instance.commits.load(Ordering::SeqCst);
    let started = Instant::now();
    owner.insist_on_all((0..together).map(|n| raise(&format!("all/{n}"), 1)));
    let at_once = f64::from(together) / started.elapsed().as_secs_f64();
    let commits = instance.commits.load(Ordering::SeqCst) - before;
    println!("one by one {one_by_one:.0}/s, at once {at_once:.0}/s in {commits} transactions");
}
