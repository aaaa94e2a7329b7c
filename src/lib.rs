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
//! The other items are public for the tests and benchmarks. They stay as they were released, but only a whole gate
//! keeps the promise that no stale write lands. A build that depends on this crate needs `protoc`.
//!
//! # The modules
//!
//! The modules form layers. A module imports only from lower layers (`tests/architecture/` checks it). The files
//! directly in a folder are one module here, and each folder in it that has a line of its own is another.
//!
//! ```text
//! 16 main.rs                   the program: it only calls cli/
//!    released/                 paths and functions that only older callers use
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
//!  4 locks/                    lock services: take a lock, keep it, give it back, and read its number
//!    decide/                   decisions without input or output
//!  3 clients/                  our own connections to HTTP, Redis, etcd, PostgreSQL and MySQL, and their one error
//!    decide/resource/          pure: the keeper's decisions for one resource: joins, changes of the mark, other gates
//!  2 endpoint/                 a URL's hosts, login, TLS and place. It is parsed once
//!    report.rs                 what a gate tells `hold` and `verify` about a write
//!    decide/proof/             old sessions at a store, and which raises wait for them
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
//! These words have one meaning each:
//!
//! - *token*: the number that a client sends with a request.
//! - *claim*: a resource that a request names, with the token that it presents for it.
//! - *verdict*: what the rules say about a request, before any mark is looked at. In `hold`, whether the success of
//!   a job is shown, refuted or unknown.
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
//! - *use*: the ledger's record that a gate has joined a resource and has not left it. (The pool's `Use` only says what a
//!   connection is for.)
//! - *footprint*: what a gate records about itself in the ledger, so that others wait less after its crash: its backends,
//!   its sessions and its uses.
//! - *proof*: the store confirms that a session is gone, so that its writes have settled.
//! - *case*: a session that awaits proof.
//! - *look*: one check of something that can change. A look for a case asks the store whether the session is still there.
//! - *sighting*: the result of the latest look for a case, as the gates share it: gone, alive or out of sight.
//! - *door*: the atomics of a fence. A request with the current token needs nothing else.
//! - *floor*: the lowest token for the resources whose marks are forgotten.
//! - *vacant*: no known holder has the fence's highest token. The watch has set it, to shut out a holder that is gone.
//! - *hold* (of a change): the moment before which a change of a mark must not go to the ledger, as after a crash.
//! - *link*: after a rename, it makes the new name of a resource wait for the writes under the old one.
//! - *tenure*: one period of ownership. It *lapses* when the instance can't be sure of it.
//! - *crew*: all active gates. A *seat* is one gate's part in one resource.
//! - *brief use*: a gate leaves a resource right after a new holder's requests, so that the next holder need not wait for it.
//! - *want*: a raise or a reset that is recorded in the shared ledger, and waits until the other gates have left the resource.
//! - *offer*: a token that comes with a join. If it is higher than the mark, it becomes the mark, or a want if the
//!   change has to wait.
//! - *cached mark*: a mark that a join has read without recording a use. It refuses stale tokens for a moment.
//! - *standing*: the shared ledger's answer to a join or a change: whether the gate has joined, the mark, and any want that
//!   has kept the gate out.
//! - *memo*: a list that is stored beside the marks.
//! - *way*: one `--via` or `--catch` of `hold`.
//! - *prelude*: a request that only prepares writes, such as a login or a `BEGIN`. If it fails, the client may give up a
//!   write that `hold` never sees.

pub mod base;
pub mod cli;
mod clients;
pub mod config;
pub mod decide;
mod endpoint;
pub mod gate;
pub mod hold;
pub mod locks;
pub mod marks;
#[cfg(fence_mistakes)]
pub mod mistakes;
pub mod net;
pub mod observe;
pub mod protocols;
mod released;
mod report;
pub mod server;
mod setup;
pub mod wire;

#[doc(hidden)]
pub use self::released::*;
