//! A Redis session: one client connection, and the connection to the server that belongs to it.
//!
//! The pure `machine/` makes all decisions about commands and replies. Read it first. `shell/` runs it in one task, with
//! the sockets, the timers and the fences. `tests/` runs the same machine against a model of Redis.

mod machine;
mod shell;
#[cfg(test)]
mod tests;

pub(super) use self::shell::{RedisSessionParts, RedisShell, SessionEnv};
