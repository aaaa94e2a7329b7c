//! The cases for what may grow with the number of orders: resources in use, the gates' memory, and etcd's keys.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::client::Client;
use super::{AN_HOUR, Fleet, THREE_GATES, add, compare, forget_after, listener, seconds, start_redis};
use crate::gates::etcd::Etcd;
use crate::gates::fleet::{Mode, Plan};
use crate::gates::sheet::{Sheet, attempt};
use crate::gates::sized;
use crate::gates::start::MARK;
use crate::options::{candidates, number};

fn usual_orders() -> usize {
    number("FENCEGATE_ORDERS", sized(226_500))
}

/// One of three gates gets new orders as fast as it takes them. There is one turn, because it is long.
pub fn saturated(sheet: &mut Sheet) {
    let ((_server, store), orders) = (start_redis(), usual_orders());
    let rows = [
        &format!("resources that a saturated gate still uses after {orders} orders"),
        "the same in seconds of its load",
        "marks in etcd",
    ];
    for build in candidates(&[]) {
        let mut rates = Vec::new();
        let figures = attempt(|| {
            let fleet = Fleet::start(&build, THREE_GATES, store, forget_after());
            let load = Load {
                orders,
                rate: f64::INFINITY,
                gates: |_| vec![1],
            };
            let (started, mut last) = (Instant::now(), (0, Instant::now()));
            load.run(&fleet, |sent| {
                rates.push((sent - last.0) as f64 / last.1.elapsed().as_secs_f64());
                last = (sent, Instant::now());
            });
            let rate = orders as f64 / started.elapsed().as_secs_f64();
            let (uses, marks) = (fleet.keys("use:"), fleet.keys("mark/"));
            fleet.check_fence();
            [uses, uses / rate, marks]
        });
        add(sheet, rows, &build, &figures);
        for rate in rates {
            sheet.add("orders in each second", &build.name, Ok(rate));
        }
    }
}

/// Three gates start on an etcd that has the marks. All builds and turns share this etcd, because it is slow to fill.
pub fn memory(sheet: &mut Sheet) {
    let ((_server, store), etcd) = (start_redis(), Etcd::start());
    let marks = number("FENCEGATE_MARKS", sized(600_000));
    let plan = Plan {
        listener: listener(store.protocol, AN_HOUR),
        ..Plan::new(Mode::All, &etcd, store)
    };
    // A prefix with marks needs a marker.
    plan.start(1).remove(0).process.stop();
    let key = |order| format!("{}mark/order/{order:010}", plan.prefix);
    etcd.put_all(&(0..marks).map(key).collect::<Vec<_>>(), MARK);
    let rows = [
        &format!("memory of the oldest gate ÷ the others, with {marks} marks"),
        "MB of the oldest gate",
        "MB of another gate",
    ];
    compare(sheet, rows, |build| {
        let program = build.program.clone();
        let gates = Plan {
            program,
            ..plan.clone()
        }
        .start(3);
        // The oldest gate may read the marks now. It has finished when it and etcd are nearly idle.
        let cpu = || gates[0].process.cpu() + etcd.process.cpu();
        for _ in 0..30 {
            let before = cpu();
            thread::sleep(Duration::from_secs(1));
            if cpu() - before < 0.05 {
                break;
            }
        }
        let (oldest, others) = (
            gates[0].megabytes(),
            gates[1].megabytes().midpoint(gates[2].megabytes()),
        );
        for gate in &gates {
            Client::connect(store.protocol, gate.port).check_fence(marks - 1);
        }
        gates.iter().for_each(|gate| gate.process.signal(libc::SIGTERM));
        gates.iter().for_each(|gate| gate.process.wait());
        [oldest / others, oldest, others]
    });
}

const LEVELS: [&str; 4] = [
    "MB of the oldest gate",
    "MB of the largest other gate",
    "keys in etcd",
    "MB in etcd",
];

/// Ten times the usual orders at a fixed rate, on an etcd that compacts. Each tenth pipeline comes again at the next
/// gate. The first tenth of the run fills the history, so the last one is compared with the second.
pub fn steady(sheet: &mut Sheet) {
    let ((_server, store), orders) = (start_redis(), 10 * usual_orders());
    let load = Load {
        orders,
        rate: number("FENCEGATE_RATE", 2500) as f64,
        gates: |pipeline| {
            (pipeline..)
                .take(if pipeline % 10 == 0 { 2 } else { 1 })
                .collect()
        },
    };
    let retention = format!(
        "--auto-compaction-retention={}s",
        seconds("FENCEGATE_RETENTION", 20).as_secs()
    );
    for build in candidates(&[]) {
        let run = attempt(|| {
            let etcd = Etcd::start_with(&[&retention]);
            peaks_of_tenths(
                &Fleet::start_on(
                    etcd,
                    &build,
                    THREE_GATES,
                    store,
                    listener(store.protocol, forget_after()),
                ),
                &load,
            )
        });
        sheet.add_part(
            &format!("orders/s over {orders} orders"),
            &build.name,
            &run,
            |(rate, _)| *rate,
        );
        for (at, level) in LEVELS.iter().enumerate() {
            let row = format!("{level}: peak of the last tenth ÷ of the second");
            sheet.add_part(&row, &build.name, &run, |(_, peaks)| peaks[9][at] / peaks[1][at]);
            for tenth in 1..10 {
                let row = format!("{level}: peak of each tenth after the first");
                sheet.add_part(&row, &build.name, &run, |(_, peaks)| peaks[tenth][at]);
            }
        }
    }
}

/// Returns the orders a second, and the highest [`LEVELS`] in each tenth of the load.
fn peaks_of_tenths(fleet: &Fleet, load: &Load) -> (f64, [[f64; LEVELS.len()]; 10]) {
    let (started, mut peaks) = (Instant::now(), [[f64::NAN; LEVELS.len()]; 10]);
    load.run(fleet, |sent| {
        let [oldest, second, third] = [0, 1, 2].map(|at| fleet.gates[at].megabytes());
        let levels = [
            oldest,
            second.max(third),
            fleet.keys(""),
            fleet.etcd.bytes() / 1e6,
        ];
        let peaks = &mut peaks[(sent * 10 / load.orders).min(9)];
        if peaks[0].is_nan() {
            eprintln!(
                "steady, {sent} orders in {:.0?}: {LEVELS:?} = {levels:.0?}",
                started.elapsed()
            );
        }
        *peaks = std::array::from_fn(|at| peaks[at].max(levels[at]));
    });
    let rate = load.orders as f64 / started.elapsed().as_secs_f64();
    fleet.check_fence();
    assert!(
        peaks[1..].iter().all(|peaks| !peaks[0].is_nan()),
        "a tenth of the run was too short to measure. Raise FENCEGATE_ORDERS"
    );
    (rate, peaks)
}

/// New orders in pipelines.
struct Load {
    orders: usize,
    /// The most orders in a second.
    rate: f64,
    /// The gates that the pipeline with this number goes to, one after the other.
    gates: fn(usize) -> Vec<usize>,
}

impl Load {
    const SENDERS: usize = 8;

    /// Calls `sample` every second, with the number of finished orders.
    fn run(&self, fleet: &Fleet, mut sample: impl FnMut(usize)) {
        let len = number("FENCEGATE_PIPELINE", 100);
        let (next, sent, started) = (AtomicUsize::new(0), AtomicUsize::new(0), Instant::now());
        let send = || {
            let mut clients = [0, 1, 2].map(|gate| fleet.client(gate));
            loop {
                let first = next.fetch_add(len, Ordering::Relaxed);
                if first >= self.orders {
                    return;
                }
                let orders = first..self.orders.min(first + len);
                thread::sleep(
                    Duration::from_secs_f64(first as f64 / self.rate).saturating_sub(started.elapsed()),
                );
                for gate in (self.gates)(first / len) {
                    clients[gate % 3].write(orders.clone());
                }
                sent.fetch_add(orders.len(), Ordering::Relaxed);
            }
        };
        let stop_all = |_: &String| next.store(self.orders, Ordering::Relaxed);
        thread::scope(|scope| {
            let senders = [(); Load::SENDERS].map(|()| scope.spawn(|| attempt(send).inspect_err(stop_all)));
            for tick in (1..).take_while(|_| !senders.iter().all(|sender| sender.is_finished())) {
                thread::sleep(Duration::from_millis(20));
                if tick % 50 == 0 {
                    sample(sent.load(Ordering::Relaxed));
                }
            }
            senders
                .into_iter()
                .for_each(|sender| sender.join().unwrap().unwrap());
        });
    }
}
