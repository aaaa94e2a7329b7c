//! The cases with a new token for each transaction, and for a Redis pipeline over new resources.
//!
//! A pool has 16 connections, and each of them changes accounts of its own. So no transaction waits for a lock. The
//! stores sync each commit, except Redis with `everysec`. Through haproxy the clients send the same statements, except for Redis's `FENCE`.

use std::cell::Cell;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use crate::accounts::{ACCOUNTS, Client, Mysql, Postgres, Redis};
use crate::databases::{server_folder, start_mariadb, start_postgres, start_postgres_with};
use crate::options::is_selected;
use crate::process::{Process, free_port, output};
use crate::proxy::{Proxy, Setup};
use crate::redis::command;
use crate::table::{Table, in_turns};

const REDIS_SESSIONS: &str = r#"    protocol: redis
    rules:
      - { name: r, match: { keys: "key:{id}" }, resource: "key/{id}", token: { connection: true } }
"#;

const CLIENTS: u64 = 16;
const TURN: Duration = Duration::from_secs(3);
/// The pipelines of a turn.
const PIPELINES: usize = 200;

pub fn measure(table: &mut Table) {
    if is_selected("transactions-postgres") {
        let (port, folder) = (free_port(), server_folder());
        let server = start_postgres(port, folder.path(), "scram-sha-256");
        compare::<Postgres>(table, "transactions-postgres", port, None);
        server.stop();
    }
    if is_selected("transactions-mysql") {
        let (port, folder) = (free_port(), server_folder());
        let _server = start_mariadb(port, folder.path());
        compare::<Mysql>(table, "transactions-mysql", port, None);
    }
    if is_selected("transactions-redis") {
        redis(table, "transactions-redis", "always", None);
    }
    with_slow_sync(table);
    for len in [16, 100] {
        let case = format!("pipeline-new-resources-{len}");
        if is_selected(&case) {
            pipelines(table, &case, len);
        }
    }
}

/// Each sync takes 2 ms longer, in the store and in the gate.
fn with_slow_sync(table: &mut Table) {
    let cases = [
        "slow-sync-postgres",
        "slow-sync-redis-always",
        "slow-sync-redis-everysec",
    ];
    if !cases.into_iter().any(is_selected) {
        return;
    }
    // PostgreSQL's user may read this folder.
    let home = server_folder();
    let library = home.path().join("slow_sync.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/peers/slow_sync.c");
    output(
        Command::new("cc")
            .args(["-std=gnu23", "-shared", "-fPIC", source, "-o"])
            .arg(&library),
    );
    for case in cases.into_iter().filter(|case| is_selected(case)) {
        if let Some(policy) = case.strip_prefix("slow-sync-redis-") {
            redis(table, case, policy, Some(&library));
            continue;
        }
        let (port, folder) = (free_port(), server_folder());
        let server = start_postgres_with(port, folder.path(), "scram-sha-256", Some(&library));
        compare::<Postgres>(table, case, port, Some(&library));
        server.stop();
    }
}

/// `policy` is the server's `appendfsync`.
fn redis(table: &mut Table, case: &str, policy: &str, library: Option<&Path>) {
    let (port, folder) = (free_port(), server_folder());
    let mut command = Command::new("redis-server");
    command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
    command.args(["--appendonly", "yes", "--appendfsync", policy]);
    command.envs(library.map(|library| ("LD_PRELOAD", library)));
    let _server = Process::listening(command.current_dir(&folder), port);
    compare::<Redis>(table, case, port, library);
}

/// The proxies load `library` before all others.
fn compare<C: Client>(table: &mut Table, case: &str, port: u16, library: Option<&Path>) {
    let proxies = Setup::tcp(port, C::LISTENER).start_all(&["haproxy"]);
    if let Some(library) = library {
        let with_library = |proxy: &Proxy| proxy.restart(Command::new("env").env("LD_PRELOAD", library));
        proxies.iter().for_each(with_library);
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let tokens = Cell::new(1);
    runtime.block_on(async {
        C::connect(port, false).await.create_accounts().await;
        for proxy in &proxies {
            // An account's first mark is not measured.
            load::<C>(proxy, &tokens, TURN / 6).await;
            let is_fenced = proxy.candidate.fences();
            let stale = C::connect(proxy.port, is_fenced).await.deposit(0, 1).await;
            assert_eq!(
                stale.as_ref().is_err_and(|error| error.contains("stale")),
                is_fenced,
                "{stale:?}"
            );
        }
    });
    let rates = in_turns(&proxies, |proxy| {
        runtime.block_on(load::<C>(proxy, &tokens, TURN))
    });
    let candidates: Vec<_> = proxies.iter().map(|proxy| proxy.candidate.clone()).collect();
    table.add(case, "transactions/s", &candidates, &rates, |rate| *rate);
    table.add_relative(case, "the same", &candidates, &rates, |rate| *rate);
}

/// Returns the transactions a second. None of them may fail.
async fn load<C: Client>(proxy: &Proxy, tokens: &Cell<u64>, time: Duration) -> f64 {
    let pool = join_all((0..CLIENTS).map(|_| C::connect(proxy.port, proxy.candidate.fences()))).await;
    let (start, first_token) = (Instant::now(), tokens.get());
    let workers = pool.into_iter().zip(0..).map(|(mut client, first)| async move {
        for account in (first..ACCOUNTS).step_by(CLIENTS as usize).cycle() {
            tokens.set(tokens.get() + 1);
            client.deposit(account, tokens.get()).await.unwrap();
            if start.elapsed() >= time {
                break;
            }
        }
    });
    join_all(workers).await;
    (tokens.get() - first_token) as f64 / start.elapsed().as_secs_f64()
}

/// One client with one token sends each pipeline twice. The first time, each of its keys is a new resource.
fn pipelines(table: &mut Table, case: &str, len: usize) {
    let port = free_port();
    let _server = crate::redis::server(port);
    let gates = Setup::tcp(port, REDIS_SESSIONS).start_all(&[]);
    let mut keys = 0..;
    let times = in_turns(&gates, |gate| {
        let mut client = BufReader::new(TcpStream::connect(("127.0.0.1", gate.port)).unwrap());
        client.get_ref().set_nodelay(true).unwrap();
        let mut micros = |request: &str, replies: usize| {
            let start = Instant::now();
            client.get_mut().write_all(request.as_bytes()).unwrap();
            for line in (&mut client).lines().take(replies) {
                assert_eq!(line.unwrap(), "+OK");
            }
            start.elapsed().as_secs_f64() * 1e6
        };
        micros(&(command("FENCE 34") + &command("SET key:first x")), 2);
        let mut means = [0.0; 2];
        for _ in 0..PIPELINES {
            let set = |key: u64| command(&format!("SET key:{key} x"));
            let request: String = keys.by_ref().take(len).map(set).collect();
            for mean in &mut means {
                *mean += micros(&request, len) / PIPELINES as f64;
            }
        }
        means
    });
    let candidates: Vec<_> = gates.iter().map(|gate| gate.candidate.clone()).collect();
    let unit = format!("µs for {len} SETs of new resources");
    table.add(case, &unit, &candidates, &times, |[new, _]| *new);
    table.add(
        case,
        "the same ÷ of known resources",
        &candidates,
        &times,
        |[new, known]| new / known,
    );
}
