//! fencegate is a reverse proxy that checks a fencing token before a write reaches an unmodified store.
//!
//! The modules stand on floors. A module imports only from lower floors (`tests/architecture/` checks it).
//!
//! ```text
//! 12 main.rs           the program: it only calls cli/
//! 11 cli/              the commands: serve, check, explain, hold, fences, health, store, schema, demo
//! 10 server/           start, reload and stop of the gates
//!   hold/              runs a job under a lock, and adds the lock's number to its writes
//!   protocols.rs       the table of protocols, a line for each
//! 9 http/ tcp/ redis/  a gate for each protocol. These folders never import each other
//!   postgres/ mysql/
//!   admin/             the address for operators
//! 8 database/          what the gates for PostgreSQL and MySQL share: the session after the login
//! 7 admission/         how a verdict becomes a flight: the comparison, the wait, the connection, the texts of refusals
//!   gate/              what all gates have in common, and how a new configuration replaces one
//! 6 upstream/          connections to the backend. Sending needs a `&Flight`
//!   watcher/           follows and asks the lock services of the configuration
//! 5 keeper/            the async shell around the fences. Nothing else changes a fence or writes to the ledger
//! 4 ledger/            where marks are durable: in a file, in etcd or in memory
//! 3 config/ observe/   from the text of a configuration to checked settings; logs, metrics and events
//! 2 locks/             lock services: take a lock, keep it, give it back, and read its number
//!   proof/             old sessions at a store, and which raises wait for them
//!   crew/              pure: how several active gates share the fences
//! 1 fence/             pure: the state of one resource, and how it changes. The caller passes the time
//!   rules/             pure: from a request to its claims, and from the claims to one verdict
//!   owner/             pure: which instance may admit writes where several share a store
//!   wire/              pure: how the protocols are read and written
//!   net/               sockets, TLS and pipes behind one type; the files of TLS
//! 0 base/              tokens, reasons, the clock, and atomics that a model checker can replace
//!   mistakes.rs        deliberate mistakes for `.ci/chaos`. No normal build has them
//! ```
//!
//! These words have one meaning each:
//!
//! - *token*: the number that a client sends with a request.
//! - *claim*: a resource that a request names, with the token that it presents for it.
//! - *verdict*: what the rules say about a request, before any mark is looked at.
//! - *mark*: the highest token of a resource that is stored durably.
//! - *fence*: the state of one resource.
//! - *raise*: a higher token lifts the mark.
//! - *flight*: a request that was let through and isn't settled yet.
//! - *commit point*: the moment before the last byte of a write goes to the backend. After it the write can't be cut any more.
//! - *in doubt*: a write that has passed its commit point, and whose answer was lost. It may still take effect.
//! - *settled*: a write that was answered, was cut before its commit point, or is no longer in doubt.
//! - *drain*: a raise waits until older flights are settled.
//! - *ledger*: where marks are durable.
//! - *owner*: an instance that may admit writes.
//! - *join*: a gate records durably that it uses a resource. Until then, and after it *leaves*, the fence is *away*.
//! - *proof*: the store confirms that a session is gone, so that its writes have settled.

pub mod admin;
pub mod admission;
pub mod base;
pub mod cli;
pub mod config;
pub mod crew;
pub mod database;
pub mod fence;
pub mod gate;
pub mod hold;
pub mod http;
pub mod keeper;
pub mod ledger;
pub mod locks;
#[cfg(fence_mistakes)]
pub mod mistakes;
pub mod mysql;
pub mod net;
pub mod observe;
pub mod owner;
pub mod postgres;
pub mod proof;
pub mod protocols;
pub mod redis;
pub mod rules;
pub mod server;
pub mod tcp;
pub mod upstream;
pub mod watcher;
pub mod wire;
