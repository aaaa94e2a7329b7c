//! The cases for Redis transactions over many orders: their time at another gate, and their revisions in etcd.

use std::thread;
use std::time::{Duration, Instant};

use super::{AN_HOUR, Fleet, THREE_GATES, add, compare, start_redis};
use crate::gates::sheet::{Sheet, attempt};
use crate::options::{candidates, number, turns};

pub fn handover(sheet: &mut Sheet) {
    let ((_server, store), len) = (start_redis(), number("FENCEGATE_PIPELINE", 2000));
    let rows = [
        &format!("a pipeline that raises {len} resources of another gate ÷ of its own"),
        "ms for those of another gate",
        "ms for its own",
        "ms for new ones",
    ];
    compare(sheet, rows, |build| {
        let fleet = Fleet::start(build, THREE_GATES, store, AN_HOUR);
        let mut clients = [1, 2].map(|gate| fleet.client(gate));
        // A connection's first write also records its session.
        clients.iter_mut().for_each(|client| client.write(len..len + 1));
        let [new, own, other] = [0, 0, 1].map(|at| {
            let started = Instant::now();
            clients[at].write(0..len);
            started.elapsed().as_secs_f64() * 1e3
        });
        fleet.check_fence();
        [other / own, other, own, new]
    });
}

/// The load has a fixed rate, and the figures are counts. So the builds run side by side.
pub fn revisions(sheet: &mut Sheet) {
    let ((_server, store), builds) = (start_redis(), candidates(&[]));
    let len = number("FENCEGATE_PIPELINE", 500);
    let rows = [
        &format!("etcd's revisions for a pipeline of {len}, while marks are forgotten ÷ before"),
        "revisions while marks are forgotten",
        "revisions before",
        "marks forgotten for a pipeline",
    ];
    let measure = |build| count_revisions(&Fleet::start(build, THREE_GATES, store, WINDOW + PERIOD), len);
    for _ in 0..turns() {
        thread::scope(|scope| {
            let spawn = |build| (build, scope.spawn(move || attempt(|| measure(build))));
            for (build, run) in builds.iter().map(spawn).collect::<Vec<_>>() {
                add(sheet, rows, build, &run.join().unwrap());
            }
        });
    }
}

/// The time from one pipeline to the next.
const PERIOD: Duration = Duration::from_millis(500);
const WINDOW: Duration = Duration::from_secs(4);

/// Compares the [`WINDOW`] before the first deletion with the one that begins with it. All revisions count, also
/// those that leave resources and delete marks.
fn count_revisions(fleet: &Fleet, len: usize) -> [f64; 4] {
    let mut clients = [0, 1, 2].map(|gate| fleet.client(gate));
    let (pipelines, end) = (
        WINDOW.div_duration_f64(PERIOD) as usize,
        Instant::now() + 15 * WINDOW,
    );
    let (mut before, mut during, mut last) = (Vec::new(), Vec::new(), fleet.etcd.revision());
    while during.len() < pipelines {
        let (number, started) = (before.len() + during.len(), Instant::now());
        assert!(started < end || !during.is_empty(), "no mark was forgotten");
        clients[number % 3].write(number * len..(number + 1) * len);
        thread::sleep(PERIOD.saturating_sub(started.elapsed()));
        let revision = fleet.etcd.revision();
        let phase = if fleet.forgotten() == 0.0 {
            &mut before
        } else {
            &mut during
        };
        phase.push(revision - last);
        last = revision;
    }
    let forgotten = fleet.forgotten() / pipelines as f64;
    fleet.check_fence();
    let mean = |counts: &[f64]| counts.iter().sum::<f64>() / counts.len() as f64;
    let (before, during) = (
        mean(&before[before.len().saturating_sub(pipelines)..]),
        mean(&during),
    );
    [during / before, during, before, forgotten]
}
