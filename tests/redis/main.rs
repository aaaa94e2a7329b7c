//! Tests of the Redis gate with a real Redis.

#[path = "../harness/mod.rs"]
mod harness;

mod changed_keys;
mod credentials;
mod edges;
mod forgetting;
mod ignored_tokens;
mod late_writes;
mod lock_names;
mod plain;
mod random_holders;
mod several_rules;
