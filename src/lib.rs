//! fencegate is a reverse proxy that checks a fencing token before a write reaches an unmodified store. Most people
//! run the program; `README.md` leads to its manual.
//!
//! # Embed a gate
//!
//! `examples/embed.rs` runs a gate inside another program. These items are meant for such use:
//!
//! | to do this | use |
//! | --- | --- |
//! | read and check a configuration | [`protocols::load`] for a file, [`protocols::parse`] for a text |
//! | start the log | [`observe::log::start`] |
//! | run the gate until a signal stops it | [`server::run`], with a [`server::Source`] for reloads |
//! | get an error, and not a signal, at `ulimit -f` | [`server::outlive_size_limit`] |
//! | add a protocol of your own | [`gate::Protocol`], [`gate::entry`] and [`config::load`] |
//! | offer all commands of the program | [`cli::run`] |
//!
//! A gate expects to have its process for itself:
//!
//! - It handles SIGTERM, SIGINT, SIGHUP, SIGUSR1 and SIGUSR2. It raises the limit of open files, and counts on all of them.
//! - The log sets the panic hook and the global subscriber of `tracing`. It panics if there is a subscriber already.
//! - [`server::run`] blocks and starts its own runtimes, so don't call it from async code.
//! - It never has its process killed. So if it shares its marks and is paused past its lease, it can send writes late.
//!
//! The other public items are the types that these need. Only a whole gate keeps the promise that no stale write lands.
//! A build that depends on this crate needs `protoc`.
//!
//! # The modules
//!
//! The modules form layers. A module imports only from lower layers (`tests/architecture/` checks it). The files
//! directly in a folder are one module here, and each folder in it that has a line of its own is another.
//!
//! ```text
//! 16 main.rs                   the program: it only calls cli/
//!    internals.rs              what our own tests and benchmarks need besides the public items
//! 15 cli/                      the commands
//! 14 server/                   start, reload and stop of the gates
//!    protocols/                the table of protocols, a line for each
//! 13 server/admin/             the address for operators
//!    protocols/http/           a gate for each protocol. These folders never import each other
//!    protocols/redis/          (in it, `session/machine/` is pure)
//!    protocols/tcp/
//!    protocols/sql/postgres/
//!    protocols/sql/mysql/
//! 12 protocols/sql/            what PostgreSQL and MySQL share: the session after the login
//! 11 gate/                     what all gates have in common, and how a new configuration replaces one
//!    gate/admission/           how a verdict becomes a flight: the comparison, the wait, the texts of refusals
//! 10 gate/upstream/            connections to the store. Sending needs a `&Flight`
//!  9 marks/                    the marks of a running gate
//!    marks/watcher/            follows and asks the lock services of the configuration
//!  8 marks/keeper/             the async shell around `decide/resource/`. Nothing else changes a fence or writes a mark
//!  7 marks/ledger/             where marks are durable: in a file, in etcd or in memory
//!  6 config/ observe/          from the text of a configuration to checked settings; logs, metrics and events
//!    setup/                    the steps of `init`, `verify` and `bypass`; one trait, with a folder for each store
//!  5 hold/                     runs a job under a lock, and adds the lock's token to its writes. In it, `verdict/` is pure
//!  4 locks/                    lock services: acquire, renew and release a lock, and read its token
//!    decide/                   decisions without input or output
//!  3 clients/                  our own connections to HTTP, Redis, etcd, PostgreSQL and MySQL, and their one error
//!    decide/resource/          pure: the keeper's decisions for one resource: joins, changes of the mark, other gates
//!  2 endpoint/                 a URL's hosts, login, TLS and path. It is parsed once
//!    report.rs                 what a gate tells `hold` and `verify` about a write
//!    decide/proof/             orphaned sessions at a store, and which raises wait for them
//!    decide/membership/        pure: how several active gates share the fences
//!  1 decide/owner/             pure: which instance may admit writes where several share the marks
//!    decide/rules/             pure: from a request to its claims, and from the claims to one verdict
//!    decide/fence/             pure: the state of one resource, and how it changes
//!    wire/                     pure: how the protocols are read and written
//!    net/                      sockets, TLS and pipes behind one type; the files of TLS
//!  0 base/                     tokens, reasons, the clock, and atomics that a model checker can replace
//!    wire/body/                pure: finds the values in a body of JSON, XML or a form
//!    mistakes.rs               deliberate mistakes for `.ci/chaos`. No normal build has them
//! ```
//!
//! # Glossary
//!
//! The code uses the usual words of proxies and consensus, such as lease, term, fast path and probe. These words have a
//! meaning of their own here:
//!
//! - *store*: the user's storage behind the gate. The code also calls it the *backend* or the *upstream*.
//! - *token*: the number that a client sends with a request. It grows with each holder of a lock.
//! - *claim*: a resource that a request names, with the token that it presents for it.
//! - *verdict*: what the rules say about a request, before any mark is read. In `hold`, it says whether the writes of a job
//!   have reached the store.
//! - *mark*: the highest token of a resource that is stored durably.
//! - *ledger*: the place where the marks are durable: a file or etcd.
//! - *fence*: the state of one resource in memory. The *keeper* holds all fences of a gate.
//! - *raise*: the change of a mark to a higher token.
//! - *floor*: the lowest token that the resources accept whose marks were deleted.
//! - *vacant*: a fence is vacant if the gate itself has raised its mark, to refuse a holder that has lost its lock.
//! - *flight*: a request that the gate has admitted, until it is settled.
//! - *commit point*: the moment before the last byte of a write goes to the store. Until then, the gate can *cut* the write.
//! - *in doubt*: a write is in doubt if it has passed its commit point and its response was lost. It may still take effect.
//! - *settled*: a write is settled if the store has responded, if it was cut, or if it is no longer in doubt.
//! - *drain*: the wait of a raise until the flights with older tokens are settled.
//! - *proof*: the store's confirmation that a session is gone, so that its writes are settled. An *orphaned session* is one
//!   that awaits proof.
//! - *owner*: an instance that may admit writes.
//! - *join*: a gate stores a *usage record* in the ledger before it admits writes to a resource. It deletes the record when
//!   it *leaves* the resource.
//! - *pending change*: a raise or a reset that is recorded in the ledger, and waits until the other gates have left the resource.
//! - *recovery record*: what a gate stores about its backends, sessions and resources, so that others wait less after its crash.

#![warn(unreachable_pub)]

pub mod base;
pub mod cli;
mod clients;
pub mod config;
pub mod decide;
mod endpoint;
pub mod gate;
mod hold;
#[doc(hidden)]
pub mod internals;
mod locks;
pub mod marks;
#[cfg(fence_mistakes)]
mod mistakes;
pub mod net;
pub mod observe;
pub mod protocols;
mod report;
pub mod server;
mod setup;
mod wire;
