//! Tests of the PostgreSQL and MySQL gates with a real PostgreSQL and a real MariaDB.
//!
//! Some tests also use Oracle's MySQL. With `FENCEGATE_MYSQL=oracle`, all tests use it that don't need MariaDB.

/// Makes two tests of each function: it gets a PostgreSQL database in one, and a MariaDB database in the other.
macro_rules! for_both {
    ($($claim:ident),* $(,)?) => {$(
        mod $claim {
            #[test]
            fn postgres() {
                super::$claim(&crate::databases::database::Database::postgres());
            }

            #[test]
            fn mysql() {
                super::$claim(&crate::databases::database::Database::mysql());
            }
        }
    )*};
}

mod batches;
mod cancel_requests;
mod client;
pub mod database;
mod direct_tls;
mod failover;
mod full_gate;
mod late_writes;
mod living_sessions;
mod lock_names;
mod mysql;
mod mysql_passwords;
mod observing;
mod operating;
mod outages;
mod own_logins;
mod patient_stop;
mod paused_server;
mod pipelines;
mod postgres;
mod programs;
mod proof;
mod random_holders;
mod refused_statements;
mod reloads;
mod round_trips;
mod rules;
mod set_mysql;
mod set_postgres;
mod set_random;
mod slow_peers;
mod slow_writes;
mod tls;
mod transactions;
mod transactions_faults;
mod transactions_mysql;
mod transactions_postgres;
mod transactions_services;
mod try_again;
mod unseen_values;
mod verdicts;
mod warnings;
mod without_etcd;
