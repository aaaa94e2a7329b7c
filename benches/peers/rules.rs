//! The cases for a listener with 7,000 rules: what the last rule costs, and what a reload does to clients.

use std::fmt::Write as _;
use std::fs;
use std::iter::repeat_n;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use crate::options::{Candidate, candidates, is_selected};
use crate::process::{free_port, output};
use crate::proxy::{Proxy, Setup};
use crate::table::{Table, in_turns};
use crate::{cores, http1, redis};

const RULES: usize = 7000;

/// What the rules differ in, what a rule matches, and the target and fields of its requests. `#` is its number.
const HTTP: [(&str, &str, &str); 4] = [
    ("path", "path: '/t#/{*k}'", "/t#/a HTTP/1.1\r\nHost: h"),
    (
        "later-segment",
        "path: '/{b}/t#/{*k}'",
        "/b/t#/a HTTP/1.1\r\nHost: h",
    ),
    ("host", "host: t#.test", "/a HTTP/1.1\r\nHost: t#.test"),
    (
        "header",
        "headers: {X-T: t#}",
        "/a HTTP/1.1\r\nHost: h\r\nX-T: t#",
    ),
];

pub fn measure(table: &mut Table) {
    let builds = candidates(&[]);
    for (name, takes, request) in HTTP {
        let case = format!("rules-7000-{name}");
        if is_selected(&case) {
            let rules = http_rules(takes, RULES);
            let send = |port, rule| http1::send(port, 32, "200", repeat_n(put(request, rule), 1000));
            last_to_first(table, &case, &builds, Setup::tcp(http1::serve(), &rules), send);
        }
    }
    if is_selected("rules-7000-redis") {
        let rules = list("keys: 't#:{id}'", "connection: true, pattern: 'r-(\\d+)'", RULES);
        let (rules, port) = (format!("    protocol: redis\n{rules}"), free_port());
        let _server = redis::server(port);
        let send = |port, rule| redis::set(port, &format!("t{rule}"), 8000);
        last_to_first(table, "rules-7000-redis", &builds, Setup::tcp(port, &rules), send);
    }
    if is_selected("rules-7000-reload") {
        measure_reloads(table, &builds);
    }
}

/// `send` sends a batch of writes for the rule with this number.
fn last_to_first(
    table: &mut Table,
    case: &str,
    builds: &[Candidate],
    setup: Setup,
    send: impl Fn(u16, usize),
) {
    let gates: Vec<Proxy> = builds.iter().map(|build| setup.start(build)).collect();
    let ratios = in_turns(&gates, |gate| {
        let mut seconds = [0.0; 2];
        // Short batches take turns, because the speed of a virtual machine changes within a second.
        for batch in 0..22 {
            let before = gate.process.cpu();
            send(gate.port, batch % 2 * (RULES - 1));
            // The first batch for each rule has raises.
            if batch >= 2 {
                seconds[batch % 2] += gate.process.cpu() - before;
            }
        }
        seconds[1] / seconds[0]
    });
    table.add(case, "CPU a write, last rule ÷ first", builds, &ratios, |ratio| {
        *ratio
    });
}

fn measure_reloads(table: &mut Table, builds: &[Candidate]) {
    let backend = http1::serve();
    let results = in_turns(builds, |build| {
        [RULES, RULES / 4].map(|rules| reload(build, backend, rules))
    });
    let mut row =
        |unit, value: fn(&[Reload; 2]) -> f64| table.add("rules-7000-reload", unit, builds, &results, value);
    row("ms of the slowest write", |[all, _]| {
        all.write.as_secs_f64() * 1000.0
    });
    row("ms of the slowest /healthz", |[all, _]| {
        all.health.as_secs_f64() * 1000.0
    });
    row("seconds", |[all, _]| all.whole.as_secs_f64());
    row("time ÷ that of 1,750 rules", |[all, quarter]| {
        all.whole.div_duration_f64(quarter.whole)
    });
}

/// How long a reload took, and the slowest requests meanwhile.
struct Reload {
    whole: Duration,
    write: Duration,
    health: Duration,
}

/// Puts a rule in front of all others, so that the place of each key changes. Each request has a new connection.
fn reload(build: &Candidate, backend: u16, rules: usize) -> Reload {
    let (_, takes, request) = HTTP[0];
    let listener = http_rules(takes, rules);
    let setup = Setup {
        cores: cores::count(),
        ..Setup::tcp(backend, &listener)
    };
    let gate = setup.start(build);
    let text = fs::read_to_string(gate.config()).unwrap();
    let admin = text
        .split_once("127.0.0.1:")
        .unwrap()
        .1
        .split_once('\'')
        .unwrap()
        .0;
    let write = || http1::send(gate.port, 1, "200", [put(request, 0)]);
    let health = || {
        http1::send(
            admin.parse().unwrap(),
            1,
            "200",
            ["GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"],
        )
    };
    write();
    let added = "rules:\n    - {name: new, match: {path: /new}, action: deny}\n";
    fs::write(gate.config(), text.replacen("rules:\n", added, 1)).unwrap();
    thread::scope(|scope| {
        let reloading = scope.spawn(|| {
            let started = Instant::now();
            output(Command::new(&build.program).args(["reload", "--admin", &format!("127.0.0.1:{admin}")]));
            let whole = started.elapsed();
            // The old rules may be freed after the response.
            thread::sleep(Duration::from_millis(300));
            whole
        });
        let mut slowest = [Duration::ZERO; 2];
        thread::scope(|probes| {
            for (ask, slowest) in [&write as &(dyn Fn() + Sync), &health]
                .into_iter()
                .zip(&mut slowest)
            {
                probes.spawn(|| {
                    while !reloading.is_finished() {
                        let started = Instant::now();
                        ask();
                        *slowest = started.elapsed().max(*slowest);
                        thread::sleep(Duration::from_millis(2));
                    }
                });
            }
        });
        Reload {
            whole: reloading.join().unwrap(),
            write: slowest[0],
            health: slowest[1],
        }
    })
}

fn http_rules(takes: &str, count: usize) -> String {
    list(takes, "header: Fencing-Token", count)
}

fn list(takes: &str, token: &str, count: usize) -> String {
    let mut text = "    rules:\n".to_owned();
    for rule in 0..count {
        let takes = takes.replace('#', &rule.to_string());
        writeln!(
            text,
            "    - {{name: r{rule}, match: {{{takes}}}, resource: t{rule}, token: {{{token}}}}}"
        )
        .unwrap();
    }
    text
}

fn put(request: &str, rule: usize) -> String {
    let request = request.replace('#', &rule.to_string());
    format!("PUT {request}\r\nFencing-Token: 34\r\nContent-Length: 1\r\n\r\nx")
}
