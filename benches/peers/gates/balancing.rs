//! The cases with a load balancer: plain round robin, and a rolling restart behind haproxy.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::etcd::Etcd;
use super::fleet::{Gate, Mode, Plan};
use super::holder::Holder;
use super::sheet::{Sheet, attempt};
use super::sized;
use super::stores::{Protocol, Servers, Store};
use crate::process::{Process, free_port};

/// A multiple of the three gates.
const WRITES: usize = 90;
const CLIENTS: usize = 8;
/// haproxy has seen a change of `/readyz` after this time.
const UNTIL_NOTICED: Duration = Duration::from_secs(1);

pub fn round_robin(sheet: &mut Sheet) {
    let (etcd, servers) = (Etcd::start(), Servers::start());
    for mode in [Mode::All, Mode::One] {
        for store in &servers.stores {
            let tally = attempt(|| write_in_a_circle(&Plan::new(mode, &etcd, *store).start(3)));
            if let Ok(tally) = &tally {
                eprintln!(
                    "round robin, {}, {}: {:?}",
                    store.name(),
                    mode.name(),
                    tally.failures
                );
            }
            let row = "round robin: % of good writes that fail, all stores";
            sheet.add_part(row, mode.name(), &tally, |tally| {
                100.0 * tally.failed() / tally.writes
            });
        }
    }
}

/// Each write has a new connection to the next gate, and each fifth one a new token.
fn write_in_a_circle(gates: &[Gate]) -> Tally {
    let mut tally = Tally::default();
    for (number, gate) in gates.iter().cycle().take(sized(WRITES)).enumerate() {
        tally.write(&mut gate.holder("r", 1 + number / 5));
    }
    tally
}

pub fn rolling_restart(sheet: &mut Sheet) {
    let (etcd, store) = (Etcd::start(), Store::http());
    for mode in [Mode::All, Mode::One] {
        let tally = attempt(|| roll_under_load(&Plan::new(mode, &etcd, store)));
        if let Ok(tally) = &tally {
            eprintln!("rolling restart, {}: {:?}", mode.name(), tally.failures);
        }
        let mut add = |what, part: fn(&Tally) -> f64| {
            sheet.add_part(&format!("rolling restart: {what}"), mode.name(), &tally, part);
        };
        add("failed requests", Tally::failed);
        add("all requests", |tally| tally.writes);
        add("ms of the slowest request", |tally| {
            tally.slowest.as_secs_f64() * 1e3
        });
    }
}

fn roll_under_load(plan: &Plan) -> Tally {
    let mut gates = plan.start(3);
    let (port, is_over) = (free_port(), AtomicBool::new(false));
    let _haproxy = haproxy(port, &gates);
    thread::sleep(UNTIL_NOTICED);
    let client = |number: usize| {
        let mut holder = Holder::new(Protocol::Http, vec![port], &format!("r{number}"), 1);
        let mut tally = Tally::default();
        for write in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            holder.token = 1 + write / 50;
            tally.write(&mut holder);
            thread::sleep(Duration::from_millis(2));
        }
        tally
    };
    thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|number| scope.spawn(move || client(number)))
            .collect();
        let rolled = attempt(|| roll(&mut gates, plan.mode));
        is_over.store(true, Ordering::Relaxed);
        rolled.unwrap();
        let tallies = clients.into_iter().map(|client| client.join().unwrap());
        tallies.fold(Tally::default(), Tally::with)
    })
}

fn roll(gates: &mut [Gate], mode: Mode) {
    thread::sleep(UNTIL_NOTICED);
    for gate in gates {
        gate.process.signal(libc::SIGTERM);
        gate.start_again();
        gate.wait_for(if mode == Mode::All { "/readyz" } else { "/healthz" });
        thread::sleep(UNTIL_NOTICED);
    }
}

/// It never sends a request twice. Its checks notice a stop within the default `drain_delay`.
fn haproxy(port: u16, gates: &[Gate]) -> Process {
    let server = |gate: &Gate| format!("  server g{0} 127.0.0.1:{0} port {1}\n", gate.port, gate.admin);
    let text = format!(
        "global
  maxconn 1000
listen l
  bind 127.0.0.1:{port}
  mode http
  balance roundrobin
  retries 0
  timeout connect 2s
  timeout client 120s
  timeout server 120s
  timeout check 2s
  option httpchk
  http-check send meth GET uri /readyz ver HTTP/1.1 hdr Host localhost
  default-server check inter 250ms fall 2 rise 1
{}",
        gates.iter().map(server).collect::<String>()
    );
    let config = tempfile::NamedTempFile::new().unwrap();
    fs::write(&config, text).unwrap();
    let mut command = Command::new("/usr/sbin/haproxy");
    Process::listening(command.args(["-db", "-f"]).arg(config.path()), port)
}

#[derive(Default)]
struct Tally {
    writes: f64,
    slowest: Duration,
    /// How often each error came.
    failures: BTreeMap<String, u32>,
}

impl Tally {
    fn write(&mut self, holder: &mut Holder) {
        let started = Instant::now();
        if let Err(why) = holder.write("x") {
            *self.failures.entry(why).or_default() += 1;
        }
        self.writes += 1.0;
        self.slowest = self.slowest.max(started.elapsed());
    }

    fn failed(&self) -> f64 {
        self.failures.values().sum::<u32>().into()
    }

    fn with(mut self, other: Tally) -> Tally {
        self.writes += other.writes;
        self.slowest = self.slowest.max(other.slowest);
        for (why, count) in other.failures {
            *self.failures.entry(why).or_default() += count;
        }
        self
    }
}
