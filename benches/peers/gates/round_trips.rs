//! The cases that count the round trips of an order, one after the other. An order is one transaction, with a new
//! token.
//!
//! One server is far from the gate: the store, or etcd. A figure is the order's time ÷ that of a round trip. The
//! scenes mostly wait, so they run side by side, each with its own gates.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::RUNTIME;
use super::distance::{ROUND_TRIP, far_port};
use super::etcd::Etcd;
use super::fleet::{Gate, Mode, Plan};
use super::sheet::{Outcome, Sheet, attempt};
use super::stores::{Protocol, Store};
use crate::accounts::{Client, Http, Mysql, Postgres, Redis};
use crate::databases::{server_folder, start_mariadb, start_postgres};
use crate::options::{Candidate, candidates, number};
use crate::process::free_port;

/// Before each measured order, so that it doesn't wait for what the one before has left to do.
const PAUSE: Duration = Duration::from_millis(500);
/// Between the starts of two scenes, so that they seldom need the processor at the same moment.
const OFFSET: Duration = Duration::from_millis(37);
const TIMEOUT: Duration = Duration::from_secs(30);

pub fn redis(sheet: &mut Sheet) {
    let port = free_port();
    let _server = crate::redis::server(port);
    measure::<Redis>(sheet, Store::new(Protocol::Redis, port));
}

pub fn postgres(sheet: &mut Sheet) {
    let (port, folder) = (free_port(), server_folder());
    // SCRAM has one more round trip, and its hashing would look like a part of another.
    let server = start_postgres(port, folder.path(), "md5");
    measure::<Postgres>(sheet, Store::new(Protocol::Postgres, port));
    server.signal(libc::SIGINT);
    server.wait();
}

pub fn mysql(sheet: &mut Sheet) {
    let (port, folder) = (free_port(), server_folder());
    let _server = start_mariadb(port, folder.path());
    measure::<Mysql>(sheet, Store::new(Protocol::Mysql, port));
}

pub fn http(sheet: &mut Sheet) {
    measure::<Http>(sheet, Store::http());
}

fn measure<C: Client>(sheet: &mut Sheet, store: Store) {
    RUNTIME.block_on(async { C::connect(store.port, false).await.create_accounts().await });
    let etcd = Etcd::start();
    let mut scenes = vec![Scene::direct(store)];
    for far in [Far::Store, Far::Etcd(Mode::One), Far::Etcd(Mode::All)] {
        let start = |build| Scene::start(build, far, &etcd, store, C::LISTENER);
        scenes.extend(candidates(&[]).into_iter().map(start));
    }
    thread::scope(|scope| {
        let run = |scene| {
            thread::sleep(OFFSET);
            scope.spawn(move || attempt(|| RUNTIME.block_on(Scene::run::<C>(scene))))
        };
        let threads: Vec<_> = scenes.iter().map(run).collect();
        for (scene, thread) in scenes.iter().zip(threads) {
            scene.report(sheet, thread.join().unwrap());
        }
    });
}

/// The server that is far from the gates.
#[derive(Clone, Copy, PartialEq)]
enum Far {
    /// The marks are in a file.
    Store,
    Etcd(Mode),
}

/// What a row measures.
#[derive(Clone, Copy)]
enum Work {
    Order,
    Pipeline,
    FirstOrder,
    Handover,
}

impl Work {
    fn name(self) -> &'static str {
        match self {
            Work::Order => "one order",
            Work::Pipeline => "ten orders in a pipeline",
            Work::FirstOrder => "the first order of a connection",
            Work::Handover => "an order that was at another gate half a second ago",
        }
    }
}

struct Scene {
    column: String,
    far: Far,
    store: Store,
    /// Without gates, the client talks to the store.
    gates: Vec<Gate>,
}

impl Scene {
    fn direct(store: Store) -> Scene {
        Scene {
            column: "direct".into(),
            far: Far::Store,
            store: Store::new(store.protocol, far_port(store.port)),
            gates: Vec::new(),
        }
    }

    fn start(build: Candidate, far: Far, etcd: &Etcd, store: Store, listener: &str) -> Scene {
        let plan = match far {
            Far::Store => Plan::new(Mode::File, etcd, Store::new(store.protocol, far_port(store.port))),
            Far::Etcd(mode) => Plan {
                etcd: far_port(etcd.port),
                ..Plan::new(mode, etcd, store)
            },
        };
        let plan = Plan {
            program: build.program,
            listener: listener.trim().into(),
            ..plan
        };
        Scene {
            column: build.name,
            far,
            store,
            gates: plan.start(if plan.mode == Mode::All { 2 } else { 1 }),
        }
    }

    fn works(&self) -> Vec<Work> {
        let has_pipelines = self.store.protocol == Protocol::Redis;
        let works = [
            Some(Work::Order),
            has_pipelines.then_some(Work::Pipeline),
            Some(Work::FirstOrder),
            (self.gates.len() > 1).then_some(Work::Handover),
        ];
        works.into_iter().flatten().collect()
    }

    async fn run<C: Client>(&self) -> Vec<(Work, f64)> {
        // A gate's very first order is not measured, because the gate then asks the store what it is.
        let mut clients =
            join_all((0..self.gates.len().max(1)).map(|gate| self.used_client::<C>(gate))).await;
        let mut counts = Vec::new();
        for work in self.works() {
            for _ in 0..number("FENCEGATE_SAMPLES", 5) {
                let count = timeout(TIMEOUT, self.count(work, &mut clients)).await;
                counts.push((work, count.expect("an order ends")));
            }
        }
        for gate in 0..self.gates.len() {
            self.check_fence::<C>(gate).await;
        }
        counts
    }

    /// `clients` has an open connection to each gate.
    async fn count<C: Client>(&self, work: Work, clients: &mut [C]) -> f64 {
        let account = next_number();
        if let Work::Handover = work {
            clients[1].deposit(account, next_number()).await.unwrap();
        }
        sleep(PAUSE).await;
        let started = Instant::now();
        match work {
            Work::Order | Work::Handover => clients[0].deposit(account, next_number()).await.unwrap(),
            Work::Pipeline => {
                let deposits = [(); 10].map(|()| (next_number(), next_number()));
                clients[0].deposit_all(&deposits).await.unwrap();
            }
            Work::FirstOrder => drop(self.used_client::<C>(0).await),
        }
        started.elapsed().div_duration_f64(ROUND_TRIP)
    }

    /// A new connection after its first order.
    async fn used_client<C: Client>(&self, gate: usize) -> C {
        let mut client = match self.gates.get(gate) {
            Some(gate) => C::connect(gate.port, true).await,
            None => C::connect(self.store.port, false).await,
        };
        client.deposit(next_number(), next_number()).await.unwrap();
        client
    }

    async fn check_fence<C: Client>(&self, gate: usize) {
        let mut client = C::connect(self.gates[gate].port, true).await;
        let (account, stale, present) = (next_number(), next_number(), next_number());
        client.deposit(account, present).await.unwrap();
        let response = client.deposit(account, stale).await;
        assert!(
            response.as_ref().is_err_and(|why| why.contains("stale")),
            "a stale token has got {response:?}"
        );
    }

    fn report(&self, sheet: &mut Sheet, counts: Outcome<Vec<(Work, f64)>>) {
        let server = match self.far {
            Far::Store => self.store.name(),
            Far::Etcd(mode) => format!("etcd, `{}`", mode.name()),
        };
        let mut add =
            |work: Work, count| sheet.add(&format!("to {server}: {}", work.name()), &self.column, count);
        match counts {
            Ok(counts) => counts.into_iter().for_each(|(work, count)| add(work, Ok(count))),
            Err(why) => add(Work::Order, Err(why)),
        }
    }
}

/// For an account or a token that no scene has used.
fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}
