//! `fencegate hold` with real lock services.

#[path = "../harness/mod.rs"]
mod harness;

mod clusters;
mod databases;
mod documentation;
mod hold;
mod random_leases;
mod services;
mod watch_and_confirm;
