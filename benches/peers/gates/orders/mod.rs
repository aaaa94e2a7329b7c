//! The cases for a lock on each order: `scope: transaction`, `forget_after`, and one counter for all tokens.
//!
//! Each build has a column. Each measurement has new gates and a new etcd, which end with it, so the work that gates
//! put off never slows another build down. It ends with a stale token, which each gate must refuse.

mod client;
pub mod growth;
pub mod pipelines;
pub mod transactions;

use std::time::Duration;

use super::etcd::Etcd;
use super::fleet::{Gate, Mode, Plan};
use super::sheet::{Outcome, Sheet, attempt};
use super::stores::{Protocol, Store};
use crate::options::{Candidate, candidates, number};
use crate::process::{Process, free_port};
use crate::table::in_turns;
use client::Client;

/// The mode, and the number of gates.
type Shape = (Mode, usize);

const THREE_GATES: Shape = (Mode::All, 3);
/// A `forget_after` that no case reaches.
const AN_HOUR: Duration = Duration::from_secs(3600);

/// Gates with an etcd of their own. The first gate is the oldest.
struct Fleet {
    gates: Vec<Gate>,
    etcd: Etcd,
    prefix: String,
    protocol: Protocol,
}

impl Fleet {
    fn start(build: &Candidate, shape: Shape, store: Store, forget_after: Duration) -> Fleet {
        Fleet::start_on(
            Etcd::start(),
            build,
            shape,
            store,
            listener(store.protocol, forget_after),
        )
    }

    fn start_on(
        etcd: Etcd,
        build: &Candidate,
        (mode, gates): Shape,
        store: Store,
        listener: String,
    ) -> Fleet {
        let plan = Plan {
            program: build.program.clone(),
            listener,
            ..Plan::new(mode, &etcd, store)
        };
        Fleet {
            gates: plan.start(gates),
            prefix: plan.prefix,
            protocol: store.protocol,
            etcd,
        }
    }

    /// The connection with this number, as a load balancer with round robin places it.
    fn client(&self, number: usize) -> Client {
        Client::connect(self.protocol, self.gates[number % self.gates.len()].port)
    }

    fn forgotten(&self) -> f64 {
        self.gates
            .iter()
            .map(|gate| gate.metric("fencegate_forgotten_marks_total"))
            .sum()
    }

    /// The number of etcd's keys of this kind, such as `mark/`.
    fn keys(&self, kind: &str) -> f64 {
        self.etcd.keys(&format!("{}{kind}", self.prefix))
    }

    /// Each load begins with order 0. By now it has a mark, or a floor stands for it.
    fn check_fence(&self) {
        (0..self.gates.len()).for_each(|gate| self.client(gate).check_fence(0));
    }
}

fn listener(protocol: Protocol, forget_after: Duration) -> String {
    let keys = format!(
        "name: r, scope: transaction, forget_after: {}s",
        forget_after.as_secs()
    );
    protocol.listener().replace("name: r", &keys)
}

fn forget_after() -> Duration {
    seconds("FENCEGATE_FORGET_AFTER", 2)
}

fn seconds(variable: &str, default: usize) -> Duration {
    Duration::from_secs(number(variable, default) as u64)
}

fn start_redis() -> (Process, Store) {
    let port = free_port();
    (crate::redis::server(port), Store::new(Protocol::Redis, port))
}

/// Measures each build once in each turn. `measure` returns a figure for each row.
fn compare<const N: usize>(sheet: &mut Sheet, rows: [&str; N], measure: impl Fn(&Candidate) -> [f64; N]) {
    in_turns(&candidates(&[]), |build| {
        add(sheet, rows, build, &attempt(|| measure(build)))
    });
}

fn add<const N: usize>(sheet: &mut Sheet, rows: [&str; N], build: &Candidate, figures: &Outcome<[f64; N]>) {
    for (at, row) in rows.iter().enumerate() {
        sheet.add_part(row, &build.name, figures, |figures| figures[at]);
    }
}
