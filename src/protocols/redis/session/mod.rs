//! One client connection, and the server's connection that belongs to it. One task drives both.
//!
//! The [`Relay`] moves requests and replies, and decides about no command. `commands.rs` takes each command to
//! `connection.rs`, or to the [`Judge`] if it may touch data. Only `admit.rs` waits at fences.
//! `fast_path.rs` takes the usual commands without a wait, and `steady.rs` is the short loop around it.

mod access;
mod admit;
mod ahead;
mod backend;
mod budget;
mod client;
mod commands;
mod connection;
mod decision;
mod env;
mod eviction;
mod fast_path;
mod fence;
mod holder;
mod judge;
mod last;
mod login;
mod pending;
mod record;
mod relay;
mod report;
mod reservation;
mod resource;
mod room;
mod server;
mod steady;
#[cfg(test)]
mod tests;
mod traffic;
mod used;

use std::convert::Infallible;

use self::admit::admit_again;
use self::ahead::RaisedAhead;
use self::client::{Client, Profile};
use self::commands::take_commands;
pub(super) use self::env::Env;
use self::eviction::refuse_backlog;
use self::judge::Judge;
use self::login::check_client;
use self::relay::Relay;
pub use self::resource::Resource;
use self::server::Server;
use crate::base::Reason;
use crate::net::Stream;

/// A client connection under one configuration.
pub struct Session<'a> {
    relay: Relay<'a>,
    /// It stands behind `relay`, so that the server's connection is closed before its record ends.
    judge: Judge,
}

/// The parts of a session that stay when there is a new configuration, in the same order.
pub struct Connection {
    client: Client,
    profile: Profile,
    server: Server,
    judge: Judge,
}

impl Connection {
    /// A new connection.
    pub fn new(client: Stream) -> Connection {
        Connection {
            client: Client::new(client),
            profile: Profile::default(),
            server: Server::default(),
            judge: Judge::default(),
        }
    }
}

/// Why a session ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum End {
    /// There is a new configuration, and no command is under way.
    Replaced,
    /// The client has got all its replies.
    Order,
    /// The client has left, or doesn't read.
    Gone,
    /// Some replies can't be given any more.
    Lost(Reason),
}

/// Why a transaction, a blocking command or a large one doesn't go on under the rules that it began with.
const RULES_CHANGED: &str = "a reload has brought stricter rules since this began; send it again";

/// After so many turns in which something was moved, other tasks get their turn.
const BUSY_TURNS_MAX: u32 = 16;

impl<'a> Session<'a> {
    /// Goes on with a connection under the gate of `env`.
    pub(super) fn new(env: Env<'a>, mut connection: Connection) -> Self {
        connection.profile.identity.read_again(env.rules());
        connection.judge.record.adopt_settings(&env.gate.settings);
        connection.judge.ahead = RaisedAhead::default();
        Session {
            relay: Relay::new(env, connection.client, connection.profile, connection.server),
            judge: connection.judge,
        }
    }

    /// Takes no more commands. The client still gets the replies that wait for it.
    pub fn end(&mut self) {
        self.relay.is_ending = true;
    }

    /// Serves the connection until it ends, and closes both sides. Returns the connection if it has to go on
    /// under a new configuration.
    pub async fn run(mut self) -> Option<Connection> {
        check_client(&mut self.relay);
        access::check_again(&mut self.relay);
        let Err(end) = self.serve().await;
        if end != End::Replaced {
            self.relay.close(end, self.judge.record.into_recorded()).await;
            return None;
        }
        Some(Connection {
            client: self.relay.client,
            profile: self.relay.profile,
            server: self.relay.server,
            judge: self.judge,
        })
    }

    async fn serve(&mut self) -> Result<Infallible, End> {
        let Session { relay, judge } = self;
        let mut busy_turns = 0;
        loop {
            let relayed = relay.pump()?;
            let waits = relay.waits_for_new_rules();
            if relay.pending.is_empty() {
                relay.open.set_loose(false);
                if waits {
                    return Err(End::Replaced);
                }
            }
            let took_commands = match relay.client.is_evicted() {
                true => refuse_backlog(relay),
                false => !waits && take_commands(relay, judge).await?,
            };
            judge.holder.update(relay, &judge.used);
            if relay.pending.unblocking_since().is_some() {
                relay.unblock().await?;
            } else if relay.server.is_paused {
                Box::pin(admit_again(relay)).await?;
            } else if relay.must_reserve() {
                Box::pin(relay.reserve()).await?;
            } else if !(took_commands || relayed && relay.may_go_on()) {
                match steady::is_steady(relay) {
                    true => steady::serve(relay, judge).await?,
                    false => relay.wait().await?,
                }
                busy_turns = 0;
                continue;
            }
            busy_turns += 1;
            if busy_turns % BUSY_TURNS_MAX == 0 {
                tokio::task::yield_now().await;
            }
        }
    }
}
