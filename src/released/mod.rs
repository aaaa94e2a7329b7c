//! Paths and functions that only programs written against a release use. Our own code, tests and benches don't.

mod membership;
mod methods;
pub(crate) mod names;
mod verdicts;

pub use crate::decide::{fence, membership as crew, owner, proof, rules};
pub use crate::gate::{admission, upstream};
pub use crate::marks::{keeper, ledger, watcher};
pub use crate::protocols::sql::{self as database, mysql, postgres};
pub use crate::protocols::{http, redis, tcp};
pub use crate::server::admin;
