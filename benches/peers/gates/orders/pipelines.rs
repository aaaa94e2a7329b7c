//! The cases for Redis pipelines over many orders: their time at another gate, and their revisions in etcd.

use std::time::{Duration, Instant};

use super::{AN_HOUR, Fleet, THREE_GATES, compare, listener, seconds, start_redis};
use crate::gates::etcd::Etcd;
use crate::gates::sheet::Sheet;
use crate::options::number;

/// Three holders write the same orders, without a pause. The first two come to one gate, and the third to another.
pub fn handover(sheet: &mut Sheet) {
    let ((_server, store), len) = (start_redis(), length());
    for scope in ["transaction", "session"] {
        let rows = [
            &format!("a pipeline that raises {len} resources of another gate ÷ of its own"),
            "ms for those of another gate",
            "ms for its own",
            "ms for new ones",
        ]
        .map(|row| format!("{row}, `scope: {scope}`"));
        compare(sheet, rows.each_ref().map(String::as_str), |build| {
            let listener = listener(store.protocol, AN_HOUR).replace("transaction", scope);
            let fleet = Fleet::start_on(Etcd::start(), build, THREE_GATES, store, listener);
            let [new, own, other] = match scope {
                "session" => hand_over_sessions(&fleet, len),
                _ => hand_over_transactions(&fleet, len),
            };
            [other / own, other, own, new]
        });
    }
}

const HOLDERS_GATES: [usize; 3] = [1, 1, 2];

fn hand_over_transactions(fleet: &Fleet, len: usize) -> [f64; 3] {
    let clients = HOLDERS_GATES.map(|gate| fleet.client(gate));
    let times = clients.map(|mut client| millis(|| client.write(0..len)));
    fleet.check_fence();
    times
}

fn hand_over_sessions(fleet: &Fleet, len: usize) -> [f64; 3] {
    let times = HOLDERS_GATES.map(|gate| fleet.client(gate)).map(|mut client| {
        client.present_new_token();
        millis(|| client.write_in_session(0..len))
    });
    for gate in &fleet.gates {
        let stale = gate.holder("order/0000000000", 33).write("x");
        assert!(
            stale.as_ref().is_err_and(|why| why.contains("stale")),
            "a stale token has got {stale:?}"
        );
    }
    times
}

pub fn revisions(sheet: &mut Sheet) {
    let ((_server, store), len) = (start_redis(), length());
    let rows = [
        &format!("etcd's revisions for a pipeline of {len}, while marks are forgotten ÷ before"),
        "revisions while marks are forgotten",
        "revisions before",
        "marks forgotten during a pipeline",
        "ms for a pipeline while marks are forgotten",
        "ms before",
    ];
    let window = seconds("FENCEGATE_SECONDS", 3);
    compare(sheet, rows, |build| {
        let [before, during] = count_revisions(&Fleet::start(build, THREE_GATES, store, window), len, window);
        [
            during[0] / before[0],
            during[0],
            before[0],
            during[1],
            during[2],
            before[2],
        ]
    });
}

/// Sends one pipeline of new orders after the other, to the gates in turn, until marks have been forgotten for the
/// time `window`. Returns the mean revisions, forgotten marks and milliseconds of the pipelines before the first
/// deletion, and of those with deletions. All revisions count, also those that leave resources and delete marks.
fn count_revisions(fleet: &Fleet, len: usize, window: Duration) -> [[f64; 3]; 2] {
    let mut clients = [0, 1, 2].map(|gate| fleet.client(gate));
    let (mut before, mut during) = (Vec::new(), Vec::new());
    let (mut last, mut end) = ((fleet.etcd.revision(), 0.0), Instant::now() + 20 * window);
    for number in 0.. {
        let time = millis(|| clients[number % 3].write(number * len..(number + 1) * len));
        let now = (fleet.etcd.revision(), fleet.forgotten());
        let figures = [now.0 - last.0, now.1 - last.1, time];
        if now.1 == 0.0 {
            before.push(figures);
        } else if now.1 > last.1 {
            end = end.min(Instant::now() + window);
            during.push(figures);
        }
        last = now;
        if Instant::now() > end {
            break;
        }
    }
    fleet.check_fence();
    assert!(!during.is_empty(), "no mark was forgotten");
    [before, during].map(|phase| {
        [0, 1, 2].map(|at| phase.iter().map(|figures| figures[at]).sum::<f64>() / phase.len() as f64)
    })
}

fn length() -> usize {
    number("FENCEGATE_PIPELINE", 2000)
}

fn millis(work: impl FnOnce()) -> f64 {
    let started = Instant::now();
    work();
    started.elapsed().as_secs_f64() * 1e3
}
