//! The case for the processor time of a write with the present token, and for the calls to etcd meanwhile.
//!
//! The gates get their load in alternating bursts of some milliseconds, so all meet the same changes of the machine's
//! speed. Each turn has new processes, because two processes of one build can differ by some percent.

use std::io::{BufReader, Write};
use std::iter::repeat_n;
use std::net::TcpStream;
use std::time::Instant;

use super::etcd::Etcd;
use super::fleet::{Gate, Mode, Plan, program};
use super::holder::{open_redis, read_line};
use super::sheet::{Outcome, Sheet, alternate, attempt, ratio};
use super::sized;
use super::stores::{Protocol, Store};
use crate::http1::{self, KIB};
use crate::options::turns;
use crate::process::free_port;
use crate::{cores, redis};

const BURSTS: usize = 20;
const CONNECTIONS: usize = 16;
/// The requests of a burst.
const PUTS: usize = 1000;
const SETS: usize = 32 * CONNECTIONS * PIPELINE;
const PIPELINE: usize = 16;

/// The mode, and whether the build is `before`.
const SUBJECTS: [(Mode, bool); 5] = [
    (Mode::All, false),
    (Mode::One, false),
    (Mode::File, false),
    (Mode::One, true),
    (Mode::File, true),
];

pub fn measure(sheet: &mut Sheet) {
    cores::move_load_to(&cores::all_but_last());
    // The gate with `active: all` has the first one to itself.
    let etcds = [Etcd::start(), Etcd::start()];
    let port = free_port();
    let _redis = redis::server(port);
    for store in [Store::http(), Store::new(Protocol::Redis, port)] {
        for _ in 0..turns() {
            turn(sheet, &etcds, store);
        }
    }
}

fn turn(sheet: &mut Sheet, etcds: &[Etcd; 2], store: Store) {
    let mut loads = SUBJECTS.map(|(mode, is_before)| {
        let plan = Plan {
            program: program(is_before),
            cores: cores::last(1),
            ..Plan::new(mode, &etcds[usize::from(mode != Mode::All)], store)
        };
        attempt(|| Load::new(&plan))
    });
    // This warms the gates up. The first write of a resource or of a connection is not measured.
    alternate(&mut loads, 2, Load::burst);
    let ([calls_before, ..], started) = (etcds[0].counts(), Instant::now());
    loads.iter_mut().flatten().for_each(Load::count_from_now);
    alternate(&mut loads, sized(BURSTS), Load::burst);
    let cost = |load: &Outcome<Load>| load.as_ref().map(Load::cost).map_err(String::clone);
    let [all, one, file, one_before, file_before] = loads.each_ref().map(cost);
    let (calls, seconds) = (
        etcds[0].counts()[0] - calls_before,
        started.elapsed().as_secs_f64(),
    );

    let row = |what| format!("{} with the present token: {what}", store.name());
    sheet.add(&row("CPU ÷ `one`"), "all", ratio(&all, &one));
    for (mode, now, before) in [
        (Mode::All, all, &one_before),
        (Mode::One, one, &one_before),
        (Mode::File, file, &file_before),
    ] {
        sheet.add(&row("CPU ÷ before"), mode.name(), ratio(&now, before));
        sheet.add(&row("µs of CPU a write"), mode.name(), now);
    }
    sheet.add_part(&row("writes in a turn"), "all", &loads[0], |load| {
        load.writes as f64
    });
    sheet.add_part(&row("calls to etcd in a turn"), "all", &loads[0], |_| calls);
    sheet.add_part(&row("the same a second"), "all", &loads[0], |_| calls / seconds);
}

struct Load {
    /// Empty for HTTP.
    pipelines: Vec<BufReader<TcpStream>>,
    gate: Gate,
    writes: usize,
    cpu_before: f64,
}

impl Load {
    fn new(plan: &Plan) -> Load {
        let gate = plan.start(1).remove(0);
        let mut holder = gate.holder("r", 34);
        holder.must_write();
        holder.check_fence().unwrap();
        let count = if plan.store.protocol == Protocol::Redis {
            CONNECTIONS
        } else {
            0
        };
        Load {
            pipelines: (0..count).map(|_| open_redis(gate.port, 34).unwrap()).collect(),
            gate,
            writes: 0,
            cpu_before: 0.0,
        }
    }

    fn count_from_now(&mut self) {
        (self.writes, self.cpu_before) = (0, self.gate.process.cpu());
    }

    /// The microseconds of processor time for a write. They include what the gate does between its bursts.
    fn cost(&self) -> f64 {
        (self.gate.process.cpu() - self.cpu_before) * 1e6 / self.writes as f64
    }

    fn burst(&mut self) {
        if self.pipelines.is_empty() {
            let request = http1::put("r", 34, KIB);
            http1::send(self.gate.port, CONNECTIONS, "200", repeat_n(&request, PUTS));
            self.writes += PUTS;
            return;
        }
        let request = redis::command("SET key:r x").repeat(PIPELINE);
        for _ in 0..SETS / CONNECTIONS / PIPELINE {
            for stream in &mut self.pipelines {
                stream.get_mut().write_all(request.as_bytes()).unwrap();
            }
            for stream in &mut self.pipelines {
                (0..PIPELINE).for_each(|_| assert_eq!(read_line(stream).unwrap(), "+OK"));
            }
        }
        self.writes += SETS;
    }
}
