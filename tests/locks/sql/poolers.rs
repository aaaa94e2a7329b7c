//! Locks behind a real pgbouncer.

use super::Hold;
use crate::harness::gate::{RULE, Setup, ask, start_with, wait_until};
use crate::harness::locks::{Database, Kind, PASSWORD, Service};
use crate::locks::services::Lock;
use crate::locks::status::assert_records_runs;

const IGNORES_OPTIONS: &str = "ignore_startup_parameters = options\n";
const LOCKS: &str = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'";

fn url(pooler: &Service) -> String {
    format!("postgres://me@127.0.0.1:{}/app", pooler.port)
}

#[test]
fn a_session_lock_is_refused_only_behind_a_pooler_that_shares_sessions() {
    let database = Database::primary(Kind::Postgres);
    let sharing = [
        "pool_mode = transaction\n".to_owned(),
        format!("{IGNORES_OPTIONS}pool_mode = transaction\n"),
        format!("{IGNORES_OPTIONS}pool_mode = statement\ndefault_pool_size = 1\n"),
        format!("{IGNORES_OPTIONS}pool_mode = transaction\nserver_round_robin = 1\nmin_pool_size = 2\n"),
    ];
    for settings in sharing {
        let pooler = Service::pgbouncer_with(database.port(), &settings);
        for _with_a_warm_pool in 0..2 {
            Hold::named(&url(&pooler)).assert_refused("--lease");
            assert_eq!(database.sql(LOCKS), "0", "{settings}");
        }
    }
    let pooler = Service::pgbouncer_with(database.port(), IGNORES_OPTIONS);
    let hold = Hold::named(&url(&pooler));
    let holder = hold.start();
    hold.assert_busy(Some(holder.number));
    assert_eq!(holder.finish().0, 0);
    let single = Service::pgbouncer_with(
        database.port(),
        &format!("{IGNORES_OPTIONS}default_pool_size = 1\n"),
    );
    Hold::named(&url(&single)).number();
}

/// pgpool's raw mode leaves a transaction open after an `INSERT` of the extended protocol.
#[test]
fn no_write_of_a_lock_uses_the_extended_protocol() {
    let options = &[
        "--log_statement=mod",
        "--logging_collector=on",
        "--log_filename=statements",
    ];
    let service = Service::postgres_with(options, &[]);
    let hold = Hold::named(&url(&service));
    assert!(hold.number() < hold.lease().number());
    let mut log = String::new();
    wait_until("the log", || {
        log = std::fs::read_to_string(service.folder.path().join("data/log/statements")).unwrap();
        log.contains("SET expires = 0")
    });
    assert!(
        log.contains("statement: INSERT") && !log.contains("execute <unnamed>"),
        "{log}"
    );
}

#[test]
fn a_lease_and_its_gate_work_behind_a_pooler_and_leave_nothing_in_its_session() {
    let database = Database::primary(Kind::Postgres);
    // The table is then outside the search path.
    database.sql("CREATE SCHEMA shop AUTHORIZATION me; ALTER DATABASE app OWNER TO postgres");
    database.sql("REVOKE CREATE ON SCHEMA public FROM PUBLIC");
    let pooler = Service::pgbouncer_with(
        database.port(),
        "pool_mode = transaction\ndefault_pool_size = 1\n",
    );
    let service = url(&pooler).replace("me@", &format!("me:{PASSWORD}@"));
    let (_stub, gate) = start_with(Setup::rules(RULE).top(&format!(
        "locks: [{{ name: jobs, url: '{service}', lock: job, resource: 'bucket/{{bucket}}', confirm: true }}]"
    )));
    let write = |token: u64| gate.send(ask("PUT", "/docs/report").token(token).body("text"));
    let holder = Hold::named(&format!("{}?currentSchema=shop", url(&pooler)))
        .lease()
        .start();
    let token = holder.number;
    wait_until("the holder's write", || write(token).status < 300);
    let hold = Hold::named(&url(&pooler)).lease();
    hold.assert_busy(Some(token));
    super::original(&database).assert_busy(Some(token));
    assert_eq!(holder.finish(), (0, String::new()));
    wait_until("the watch", || write(token).status == 412);
    assert!(hold.number() > token);

    let lock = Lock {
        options: &["--lease"],
        ..Lock::lasting(format!("{}?lock=recorded", url(&pooler)))
    };
    assert_records_runs(&lock, || {
        drop(database.sql("UPDATE shop.fencegate_leases SET expires = 0"))
    });
    let changed = "SELECT name FROM pg_settings WHERE source = 'session' AND setting <> reset_val \
        AND name NOT IN ('application_name', 'client_encoding')";
    let output = database
        .client("me")
        .args(["-p", &pooler.port.to_string(), "-c", changed])
        .output()
        .unwrap();
    assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
    assert_eq!(database.sql(LOCKS), "0");
}
