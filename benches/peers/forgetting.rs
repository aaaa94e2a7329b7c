//! The case `forget`: memory and disk after ten million one-time resources, and after the first million.
//!
//! Redis pipelines name each key once, at a fixed rate, so that the number of resources in use stays the same.
//! `FENCEGATE_RESOURCES` is their total, and `FENCEGATE_RATE` their number in a second.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::configs::PASSWORD;
use crate::options::{Candidate, candidates, is_selected, number};
use crate::process::free_port;
use crate::proxy::{Proxy, Setup};
use crate::redis;
use crate::table::Table;

const LISTENER: &str = r#"    protocol: redis
    rules:
      - { name: keys, match: { keys: "key:{id}" }, resource: "key/{id}", token: { connection: true, pattern: 'holder-(\d+)' }, forget_after: 5s }
"#;
const CONNECTIONS: usize = 128;
const PIPELINE: usize = 16;

/// The peaks up to a tenth of the resources, and up to all of them.
#[derive(Default)]
struct Run {
    memory_mb: [f64; 2],
    disk_mb: [f64; 2],
    rate: f64,
}

pub fn measure(table: &mut Table) {
    if !is_selected("forget") {
        return;
    }
    let (total, rate) = (
        number("FENCEGATE_RESOURCES", 10_000_000),
        number("FENCEGATE_RATE", 20_000),
    );
    let builds = candidates(&[]);
    // One turn, because it takes minutes.
    let runs: Vec<_> = builds.iter().map(|build| vec![run(build, total, rate)]).collect();
    let mut add = |unit: &str, value: fn(&Run) -> f64| {
        table.add(&format!("forget-{total}"), unit, &builds, &runs, value)
    };
    add("resources/s", |run| run.rate);
    add("MB of memory after a tenth", |run| run.memory_mb[0]);
    add("memory after all ÷ after a tenth", |run| {
        run.memory_mb[1] / run.memory_mb[0]
    });
    add("MB of disk after a tenth", |run| run.disk_mb[0]);
    add("disk after all ÷ after a tenth", |run| {
        run.disk_mb[1] / run.disk_mb[0]
    });
}

fn run(build: &Candidate, total: usize, rate: usize) -> Run {
    let port = free_port();
    let _server = redis::server(port);
    let gate = Setup::tcp(port, LISTENER).start(build);
    let (next, started, mut run) = (AtomicUsize::new(0), Instant::now(), Run::default());
    let send = || {
        let mut connection = log_in(gate.port, "holder-34");
        loop {
            let first = next.fetch_add(PIPELINE, Ordering::Relaxed);
            if first >= total {
                return;
            }
            thread::sleep(
                Duration::from_secs_f64(first as f64 / rate as f64).saturating_sub(started.elapsed()),
            );
            // A deletion is a write that leaves Redis empty.
            let commands: Vec<_> = (first..first + PIPELINE)
                .map(|n| format!("DEL key:{n:010}"))
                .collect();
            assert_eq!(ask(&mut connection, &commands), ":0\r\n".repeat(PIPELINE));
        }
    };
    thread::scope(|scope| {
        let senders: Vec<_> = (0..CONNECTIONS).map(|_| scope.spawn(send)).collect();
        while !senders.iter().all(|sender| sender.is_finished()) {
            let (memory, disk) = (gate.process.resident_kib() * 1024.0 / 1e6, disk_mb(&gate));
            for phase in usize::from(next.load(Ordering::Relaxed) > total / 10)..2 {
                run.memory_mb[phase] = run.memory_mb[phase].max(memory);
                run.disk_mb[phase] = run.disk_mb[phase].max(disk);
            }
            thread::sleep(Duration::from_millis(100));
        }
    });
    run.rate = total as f64 / started.elapsed().as_secs_f64();
    let stale = ask(
        &mut log_in(gate.port, "holder-33"),
        &[format!("DEL key:{:010}", 0)],
    );
    assert!(
        stale.contains("FENCED stale") && stale.contains("floor"),
        "{stale}"
    );
    run
}

/// The blocks that the store's files have on the disk.
fn disk_mb(gate: &Proxy) -> f64 {
    let files = gate.config().with_file_name("data").read_dir().unwrap();
    let blocks = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.blocks()));
    blocks.sum::<u64>() as f64 * 512.0 / 1e6
}

fn log_in(port: u16, user: &str) -> BufReader<TcpStream> {
    let mut connection = BufReader::new(TcpStream::connect(("127.0.0.1", port)).unwrap());
    assert_eq!(
        ask(&mut connection, &[format!("AUTH {user} {PASSWORD}")]),
        "+OK\r\n"
    );
    connection
}

/// Sends the commands as one pipeline, and returns their replies of one line each.
fn ask(connection: &mut BufReader<TcpStream>, commands: &[String]) -> String {
    let mut bytes = Vec::new();
    for command in commands {
        write!(bytes, "*{}\r\n", command.split(' ').count()).unwrap();
        for word in command.split(' ') {
            write!(bytes, "${}\r\n{word}\r\n", word.len()).unwrap();
        }
    }
    connection.get_mut().write_all(&bytes).unwrap();
    let mut replies = String::new();
    for _ in commands {
        connection.read_line(&mut replies).unwrap();
    }
    replies
}
