//! Compares fencegate with other proxies, the peers, and prints a Markdown table. `benches/peers/run` installs
//! the peers and runs this bench. `cargo bench --bench peers` then runs it with the profile `release`.
//!
//! The proxies take turns in front of the same backend. Each proxy runs on the last core, and the clients and
//! the backend run on the other cores. Most cases measure the processor time of the proxy's process, with its
//! time in the kernel. Each fence must refuse a stale token, or the bench stops.
//!
//! For Redis, small queries and small HTTP requests, the proxies also alternate within a turn, every 50 ms. That removes
//! most of the noise. It adds some cost to each proxy, so these ratios may be a little too close to 1.
//!
//! - Words after `--` select the cases whose names contain them, for example `h2` or `put-1m`.
//! - The word `cost` selects small requests for HTTP, Redis and PostgreSQL, with haproxy, pgbouncer and 7 turns.
//! - The word `instructions` runs these cases once under valgrind, or those of them that further words select.
//!   `instructions json` counts the case with its id in JSON, and `instructions redis` all seven cases of Redis.
//! - `FENCEGATE_PEERS=haproxy,nginx-fence` selects peers. The default is all of them.
//! - `FENCEGATE_BINARIES=now=target/release/fencegate,before=../before` compares builds of fencegate.
//!   For the cases of `cost`, a name that ends in `-observing` gets a listener that only observes, and `-observing-rules` such rules.
//! - `FENCEGATE_TURNS` is the number of turns. The default is 3.
//! - `FENCEGATE_MARKS` is the number of marks in the cases `list` and `gates-start`. The default is a million.
//! - `FENCEGATE_TRIAL=1` gives the cases `gates-` short waits and little load. That shows only that they work.
//! - The README has the variables of the cases `orders-`, `round-trips-` and `steady`.

mod accounts;
mod batches;
mod configs;
mod cores;
mod counts;
mod databases;
mod forgetting;
mod gates;
mod http;
mod http1;
mod idle;
mod jobs;
mod listing;
mod logins;
mod options;
#[path = "../../tests/harness/postgres.rs"]
mod postgres;
mod process;
mod proxy;
mod redis;
mod rules;
mod s3;
mod store;
mod table;
mod tcp;
mod transactions;

fn main() {
    cores::move_load_to(&cores::all_but_last());
    let mut table = table::Table::default();
    http::measure(&mut table);
    redis::measure(&mut table);
    tcp::measure(&mut table);
    databases::measure(&mut table);
    transactions::measure(&mut table);
    batches::measure(&mut table);
    jobs::measure(&mut table);
    idle::measure(&mut table);
    http::measure_cores(&mut table);
    rules::measure(&mut table);
    s3::measure(&mut table);
    logins::measure(&mut table);
    store::measure(&mut table);
    listing::measure(&mut table);
    forgetting::measure(&mut table);
    let has_other_tables = gates::measure();
    if !table.is_empty() || !has_other_tables {
        table.print();
    }
}
