//! One client connection, and the server's connection that belongs to it.
//!
//! The pure `machine/` makes all decisions about commands and replies. Read it first. `shell/` runs it in one task, with
//! the sockets, the timers and the fences.

mod machine;
mod shell;

pub(super) use self::shell::{Connection, Env, Shell};
