//! The cases with one order in each transaction: their rate, their p99, and the history that they leave in etcd.

use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::client::Client;
use super::{Fleet, Shape, THREE_GATES, add, forget_after, seconds, start_redis};
use crate::databases::{server_folder, start_postgres};
use crate::gates::fleet::Mode;
use crate::gates::sheet::{Sheet, attempt};
use crate::gates::sized;
use crate::gates::stores::{Protocol, Store};
use crate::options::{candidates, number};
use crate::process::{free_port, wait_until};
use crate::table::in_turns;

const FLEETS: [(&str, Shape); 3] = [
    ("three gates", THREE_GATES),
    ("one gate with `all`", (Mode::All, 1)),
    ("one gate with `one`", (Mode::One, 1)),
];

/// The first two are also shown as ratios.
const FIGURES: [&str; 7] = [
    "transactions/s",
    "p99 in ms",
    "median in ms",
    "µs of the gates' CPU a transaction",
    "µs of etcd's CPU a transaction",
    "etcd's revisions a transaction",
    "marks forgotten a transaction",
];

pub fn postgres(sheet: &mut Sheet) {
    let (port, folder) = (free_port(), server_folder());
    let server = start_postgres(port, folder.path(), "trust");
    Client::connect(Protocol::Postgres, port)
        .query("CREATE TABLE steps (id bigint)")
        .unwrap();
    compare_fleets(sheet, Store::new(Protocol::Postgres, port));
    server.stop();
}

pub fn redis(sheet: &mut Sheet) {
    let (_server, store) = start_redis();
    compare_fleets(sheet, store);
}

fn compare_fleets(sheet: &mut Sheet, store: Store) {
    let mut is_backwards = false;
    in_turns(&candidates(&[]), |build| {
        // The three gates run between the two fleets that they are compared with.
        is_backwards = !is_backwards;
        let order = if is_backwards { [2, 0, 1] } else { [1, 0, 2] };
        let run = |at: usize| attempt(|| measure(&Fleet::start(build, FLEETS[at].1, store, forget_after())));
        let mut runs = order.map(|at| (at, run(at)));
        runs.sort_by_key(|(at, _)| *at);
        for (figure, unit) in ["transactions/s", "p99"].iter().enumerate() {
            for (at, one) in &runs[1..] {
                let ratio = runs[0]
                    .1
                    .clone()
                    .and_then(|three| Ok(three[figure] / one.clone()?[figure]));
                sheet.add(
                    &format!("{unit}, three gates ÷ {}", FLEETS[*at].0),
                    &build.name,
                    ratio,
                );
            }
        }
        for (figure, unit) in FIGURES.iter().enumerate() {
            for (at, run) in &runs {
                sheet.add_part(&format!("{unit}, {}", FLEETS[*at].0), &build.name, run, |run| {
                    run[figure]
                });
            }
        }
    });
}

fn measure(fleet: &Fleet) -> [f64; FIGURES.len()] {
    let counters = || {
        let cpu: f64 = fleet.gates.iter().map(|gate| gate.process.cpu()).sum();
        [
            cpu * 1e6,
            fleet.etcd.process.cpu() * 1e6,
            fleet.etcd.revision(),
            fleet.forgotten(),
        ]
    };
    let mut pool = Pool::connect(fleet);
    pool.work_for(seconds("FENCEGATE_WARM_UP", 3));
    let (before, started) = (counters(), Instant::now());
    let mut millis = pool.work_for(seconds("FENCEGATE_SECONDS", 4));
    let (time, after, count) = (started.elapsed(), counters(), millis.len());
    fleet.check_fence();
    millis.sort_by(f64::total_cmp);
    let each = |at: usize| (after[at] - before[at]) / count as f64;
    let rate = count as f64 / time.as_secs_f64();
    [
        rate,
        millis[count * 99 / 100],
        millis[count / 2],
        each(0),
        each(1),
        each(2),
        each(3),
    ]
}

/// Counts up to the deletion of the last mark. A fleet waits for that while the next ones get their load.
pub fn history(sheet: &mut Sheet) {
    const TRANSACTIONS: usize = 4500;
    let ((_server, store), builds) = (start_redis(), candidates(&[]));
    let loaded = in_turns(&builds, |build| {
        attempt(|| {
            let fleet = Fleet::start(build, THREE_GATES, store, forget_after());
            let (before, mut pool) = (fleet.etcd.bytes(), Pool::connect(&fleet));
            let share = sized(TRANSACTIONS).div_ceil(pool.clients.len());
            let count = pool.work_while(|done| done < share).len();
            (fleet, before, count)
        })
    });
    let finish = |(fleet, before, count): (Fleet, f64, usize)| {
        wait_until("the deletion of all marks", || {
            thread::sleep(Duration::from_millis(200));
            fleet.keys("mark/") == 0.0
        });
        let bytes = fleet.etcd.bytes() - before;
        fleet.check_fence();
        [bytes / count as f64]
    };
    for (build, turns) in builds.iter().zip(loaded) {
        for turn in turns {
            let bytes = attempt(|| turn.map(finish)).flatten();
            add(sheet, ["bytes of etcd's history a transaction"], build, &bytes);
        }
    }
}

/// Connections that work on the same orders, each in a thread of its own.
struct Pool {
    clients: Vec<Client>,
    orders: Mutex<OpenOrders>,
}

impl Pool {
    fn connect(fleet: &Fleet) -> Pool {
        let count = number("FENCEGATE_CLIENTS", 18);
        let mut clients: Vec<_> = (0..count).map(|number| fleet.client(number)).collect();
        clients[0].write(0..1);
        let open = number("FENCEGATE_OPEN_ORDERS", 128).max(count);
        let orders = Mutex::new(OpenOrders {
            unlocked: (0..open).map(|id| Order { id, steps: 0 }).collect(),
            next_id: open,
            steps_max: number("FENCEGATE_STEPS", 3),
            random: 1,
        });
        Pool { clients, orders }
    }

    fn work_for(&mut self, time: Duration) -> Vec<f64> {
        let end = Instant::now() + time;
        self.work_while(|_| Instant::now() < end)
    }

    /// Returns the milliseconds of each transaction. `goes_on` gets the number of one connection's transactions.
    fn work_while(&mut self, goes_on: impl Fn(usize) -> bool + Sync) -> Vec<f64> {
        let work = |client: &mut Client| {
            let mut millis = Vec::new();
            while goes_on(millis.len()) {
                let order = self.orders.lock().take();
                let started = Instant::now();
                client.write(order.id..order.id + 1);
                millis.push(started.elapsed().as_secs_f64() * 1e3);
                self.orders.lock().put_back(order);
            }
            millis
        };
        thread::scope(|scope| {
            let spawn = |client| scope.spawn(|| attempt(|| work(client)));
            let workers: Vec<_> = self.clients.iter_mut().map(spawn).collect();
            workers
                .into_iter()
                .flat_map(|worker| worker.join().unwrap().unwrap())
                .collect()
        })
    }
}

/// This stands for the lock service: one connection at a time has an order.
struct OpenOrders {
    unlocked: Vec<Order>,
    next_id: usize,
    /// After this many transactions, a new order takes an order's place.
    steps_max: usize,
    random: u64,
}

struct Order {
    id: usize,
    steps: usize,
}

impl OpenOrders {
    fn take(&mut self) -> Order {
        // Lehmer's generator.
        self.random = self.random * 48_271 % 0x7fff_ffff;
        self.unlocked
            .swap_remove(self.random as usize % self.unlocked.len())
    }

    fn put_back(&mut self, mut order: Order) {
        order.steps += 1;
        if order.steps >= self.steps_max {
            order = Order {
                id: self.next_id,
                steps: 0,
            };
            self.next_id += 1;
        }
        self.unlocked.push(order);
    }
}
