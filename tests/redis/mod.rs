//! Tests of the Redis gate with a real Redis.

mod changed_keys;
mod clients;
mod cluster;
mod credentials;
mod edges;
mod failover;
mod forgetting;
mod full_gate;
mod ignored_tokens;
mod late_writes;
mod living_sessions;
mod lock_names;
mod orders;
mod outages;
mod paused_gate;
mod pipelines;
mod plain;
mod proof;
mod queues;
mod random_holders;
mod round_trips;
mod several_rules;
mod slow_clients;
mod transactions;
mod transactions_ahead;
