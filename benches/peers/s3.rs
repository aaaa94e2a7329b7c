//! The cases for a listener with `s3`: what a PUT costs with it and with a lock's name, against the same PUT
//! without them. Two gates of the same build take turns.

use std::iter::repeat_n;

use crate::http1::{self, KIB, MIB};
use crate::options::{Candidate, candidates, is_selected};
use crate::proxy::{Proxy, Setup, costs_in_turns};
use crate::table::{Table, in_turns};

/// The target and the host of a request.
const IN_PATH: &str = "/lake/report/part-0.parquet HTTP/1.1\r\nHost: s3.test";
const IN_HOST: &str = "/report/part-0.parquet HTTP/1.1\r\nHost: lake.s3.test";

const LOCK: &str = "\r\nFencing-Lock: tables/report";
/// `hold` sends this too.
const HOLDER: &str = "\r\nFencing-Holder: host=worker-17.example.com,pid=41872,program=report.py";

/// The name, the head of a request, the size of its body, and the requests of a batch.
const CASES: [(&str, &[&str], usize, usize); 4] = [
    ("s3-put-1k-path", &[IN_PATH, LOCK], KIB, 2000),
    ("s3-put-1k-host", &[IN_HOST, LOCK], KIB, 2000),
    ("s3-put-1k-holder", &[IN_PATH, LOCK, HOLDER], KIB, 2000),
    ("s3-put-1m", &[IN_PATH, LOCK, HOLDER], MIB, 64),
];

pub const RULES: &str = "    rules:
      - { name: t, match: { path: '/lake/{table}/{*key}' }, resource: 'table/{table}', token: { header: Fencing-Token } }
";

const S3_AND_LOCKS: &str = "    s3: { domains: [s3.test] }
locks:
  - { name: tables, lock: 'tables/{table}', resource: 'table/{table}' }
";

pub fn measure(table: &mut Table) {
    let builds = candidates(&[]);
    for (case, head, len, requests) in CASES.into_iter().filter(|case| is_selected(case.0)) {
        let backend = http1::serve();
        let pair = |build: &Candidate| {
            [
                Gate::start(build, backend, RULES, IN_PATH, len),
                Gate::start(
                    build,
                    backend,
                    &format!("{RULES}{S3_AND_LOCKS}"),
                    &head.concat(),
                    len,
                ),
            ]
        };
        let costs = in_turns(&builds, |build| costs(&pair(build), requests));
        table.add(
            case,
            "CPU a write, with `s3` and names ÷ without",
            &builds,
            &costs,
            |[without, with]| with / without,
        );
        table.add(
            case,
            "µs of CPU a write, with them",
            &builds,
            &costs,
            |[_, with]| *with,
        );
    }
}

/// The microseconds of processor time for a request to each gate.
fn costs(gates: &[Gate; 2], requests: usize) -> [f64; 2] {
    costs_in_turns(gates.each_ref().map(|gate| &gate.proxy), requests, |at| {
        gates[at].send(requests)
    })
}

/// A gate, and the request that it gets.
struct Gate {
    proxy: Proxy,
    request: Vec<u8>,
}

impl Gate {
    /// Also checks that the gate refuses a stale token, and the name of another lock.
    fn start(build: &Candidate, backend: u16, listener: &str, head: &str, len: usize) -> Gate {
        let proxy = Setup::tcp(backend, listener).start(build);
        let put =
            |head: &str, token, len| http1::message(&format!("PUT {head}\r\nFencing-Token: {token}"), len);
        http1::send(proxy.port, 1, "200", [put(head, 34, 0)]);
        http1::send(proxy.port, 1, "412", [put(head, 33, 0)]);
        if head.contains(LOCK) {
            http1::send(
                proxy.port,
                1,
                "403",
                [put(&head.replace("tables/report", "tables/raw"), 35, 0)],
            );
        }
        let request = put(head, 34, len);
        Gate { proxy, request }
    }

    fn send(&self, requests: usize) {
        http1::send(self.proxy.port, 32, "200", repeat_n(&self.request, requests));
    }
}
