//! The memory for the idle connections of pools. Each connection has run one transaction with a token.
//!
//! So many sessions of PostgreSQL would take gigabytes, so a pgbouncer stands in front of that server.

use std::thread::sleep;
use std::time::Duration;

use futures_util::future::join_all;

use crate::accounts::{Client, Mysql, Postgres};
use crate::databases::{server_folder, start_mariadb, start_postgres};
use crate::options::{Candidate, candidates, is_selected, peer};
use crate::process::{allow_many_files, free_port};
use crate::proxy::Setup;
use crate::table::{Table, in_turns};

const CONNECTIONS: usize = 5000;
/// So many connections open at the same time.
const TOGETHER: u64 = 50;

pub fn measure(table: &mut Table) {
    if is_selected("idle-5000-postgres") {
        allow_many_files();
        let (port, folder) = (free_port(), server_folder());
        let server = start_postgres(port, folder.path(), "scram-sha-256");
        let pooler = for_many::<Postgres>(port).start(&peer("pgbouncer"));
        compare::<Postgres>(
            table,
            "idle-5000-postgres",
            pooler.port,
            &["haproxy", "pgbouncer"],
        );
        drop(pooler);
        server.stop();
    }
    if is_selected("idle-5000-mysql") {
        allow_many_files();
        let (port, folder) = (free_port(), server_folder());
        let _server = start_mariadb(port, folder.path());
        compare::<Mysql>(table, "idle-5000-mysql", port, &["haproxy"]);
    }
}

fn for_many<C: Client>(backend: u16) -> Setup<'static> {
    Setup {
        many_clients: true,
        ..Setup::tcp(backend, C::LISTENER)
    }
}

/// The resident KiB of a proxy.
struct Memory {
    without_clients: f64,
    with_clients: f64,
}

fn compare<C: Client>(table: &mut Table, case: &str, backend: u16, peers: &[&str]) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async { C::connect(backend, false).await.create_accounts().await });
    let candidates = candidates(peers);
    let memory = in_turns(&candidates, |candidate| {
        runtime.block_on(with_idle_clients::<C>(candidate, backend))
    });
    table.add(case, "MB", &candidates, &memory, |memory| {
        memory.with_clients / 1024.0
    });
    let per_connection =
        |memory: &Memory| (memory.with_clients - memory.without_clients) / CONNECTIONS as f64;
    table.add_relative(case, "the same", &candidates, &memory, |memory| {
        memory.with_clients
    });
    table.add(
        case,
        "KiB more for each connection",
        &candidates,
        &memory,
        per_connection,
    );
    table.add_relative(case, "the same", &candidates, &memory, per_connection);
}

async fn with_idle_clients<C: Client>(candidate: &Candidate, backend: u16) -> Memory {
    let proxy = for_many::<C>(backend).start(candidate);
    let open = async |account, token| {
        let mut client = C::connect(proxy.port, candidate.fences()).await;
        client.deposit(account, token).await.unwrap();
        client
    };
    // The code for a session is in memory after this.
    let mut clients = vec![open(0, 1).await];
    let without_clients = proxy.process.resident_kib();
    for token in (2..).take(CONNECTIONS / TOGETHER as usize) {
        clients.extend(join_all((0..TOGETHER).map(|account| open(account, token))).await);
    }
    sleep(Duration::from_secs(3));
    let with_clients = proxy.process.resident_kib();
    // The first connection has lived through all this.
    clients[0].deposit(0, CONNECTIONS as u64).await.unwrap();
    Memory {
        without_clients,
        with_clients,
    }
}
