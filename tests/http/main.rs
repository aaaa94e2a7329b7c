//! HTTP requests through the gate: which of them pass, which are refused, and which wait.

#[path = "../harness/mod.rs"]
mod harness;

mod all_active;
mod bodies;
mod claims;
mod crashes;
mod credentials;
mod field_reports;
mod flights;
mod h2;
mod h2_abuse;
mod h2_shares;
mod leases;
mod limits;
mod lock_names;
mod one_reading;
mod open_sessions;
mod policy;
mod probe;
mod random_holders;
mod redirects;
mod reload;
mod renamed;
mod rollouts;
mod rules;
mod s3;
mod second_places;
mod signed_chunks;
mod standby;
mod staying_up;
mod stopping;
mod tls;
mod tokens;
mod unfenced;
mod upgrades;
mod wire;
