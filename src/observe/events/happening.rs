//! The kinds of events, as listeners get them, and what the gates and the keeper report.

use std::fmt;
use std::net::IpAddr;
use std::ops::Deref;
use std::time::Duration;

use serde::Serialize;

use crate::base::{Reason, Token, TokenFormat};

/// Longer texts are cut there, and end with `…`.
pub const TEXT_BYTES_MAX: usize = 512;

/// A text in an event, of bounded length, since clients can send long ones.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Text(Box<str>);

impl Text {
    /// The text, cut at [`TEXT_BYTES_MAX`].
    #[must_use]
    pub fn of(shown: impl fmt::Display) -> Text {
        let mut text = shown.to_string();
        if text.len() > TEXT_BYTES_MAX {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
            text.push('…');
        }
        Text(text.into())
    }
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

/// An event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// Its number: one more than the number of the event before.
    pub sequence: u64,
    /// When it happened, in milliseconds since 1970. Only shown, never compared.
    pub at_ms: u64,
    /// What has happened.
    pub what: Happening,
}

/// What has happened: a closed set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Happening {
    /// A mark has become durable: everything older has settled.
    Raised {
        /// The resource.
        resource: Text,
        /// The mark.
        token: Text,
        /// The highest token seen. It is higher than the mark if the next raise is under way.
        highest: Option<Text>,
        /// The time since a higher token was first seen.
        drained: Duration,
        /// Where the token came from.
        by: Actor,
    },
    /// An operator's reset has become durable.
    Reset {
        /// The resource.
        resource: Text,
        /// The new mark.
        token: Text,
        /// The highest token seen before; empty if there was none.
        before: Text,
        /// The operator's words.
        reason: Text,
        /// The address of the operator.
        by: Text,
    },
    /// A request was refused, or would have been.
    Refused(Box<Refused>),
    /// A write's answer is lost: it may still take effect.
    InDoubt(Box<Doubt>),
    /// This instance became the owner of the fences, or is not the owner any more.
    Ownership {
        /// What this instance is now.
        role: Role,
        /// Why.
        why: Text,
    },
    /// Too many refusals in one second to report each of them.
    LeftOut {
        /// How many.
        refusals: u64,
    },
    /// A listener has another primary or none, or something else has changed about its servers.
    Upstream(Box<UpstreamChange>),
}

/// What is new about the servers of a listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpstreamChange {
    pub(crate) listener: String,
    pub(crate) state: UpstreamState,
    /// The server that gets the connections.
    pub(crate) server: Option<String>,
    /// The last primary, if it is not that server.
    pub(crate) before: Option<String>,
    /// How many connections were reset.
    pub(crate) closed: usize,
    pub(crate) trouble: Option<String>,
}

/// What the gate knows about the server of a listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum UpstreamState {
    /// The first answers of several servers are still missing.
    Searching,
    Primary,
    /// It was the primary, and nothing shows that this has changed.
    Unconfirmed,
    /// None of several servers may be used, or a single server or its cluster is down.
    NoPrimary,
    /// A single server takes no writes.
    Replica,
    /// A single server is a replica in a Redis Cluster, as some of its nodes should be.
    ClusterReplica,
    /// A single server has not said what it is.
    Unknown,
}

impl UpstreamState {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            UpstreamState::Searching => "searching",
            UpstreamState::Primary => "primary",
            UpstreamState::Unconfirmed => "unconfirmed",
            UpstreamState::NoPrimary => "no-primary",
            UpstreamState::Replica => "replica",
            UpstreamState::ClusterReplica => "cluster-replica",
            UpstreamState::Unknown => "unknown",
        }
    }

    /// Whether it is known that writes fail.
    pub(crate) fn is_failing(self) -> bool {
        matches!(
            self,
            UpstreamState::Searching | UpstreamState::NoPrimary | UpstreamState::Replica
        )
    }
}

/// A refusal, as listeners get it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refused {
    /// The listener's name.
    pub listener: Text,
    /// The rule's name, if one is known.
    pub rule: Option<Text>,
    /// Why.
    pub reason: Reason,
    /// Whether the request went through all the same, because its rule only observes.
    pub observed: bool,
    /// The status of the answer, if the protocol has one.
    pub status: Option<u16>,
    /// The resource, as far as it is known.
    pub resource: Option<Text>,
    /// The token that came.
    pub token: Option<Text>,
    /// The highest token seen.
    pub highest: Option<Text>,
    /// The latest raise of the resource.
    pub last_raise: Option<LastRaise>,
    /// The client's address.
    pub client: IpAddr,
    /// The request's method or command, if it could be read.
    pub method: Option<Text>,
    /// The request's path without the query, if it could be read.
    pub path: Option<Text>,
}

/// A write whose answer is lost, as listeners get it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Doubt {
    /// The listener's name, if it is known.
    pub listener: Option<Text>,
    /// The rule's name, if it is known.
    pub rule: Option<Text>,
    /// The resource, if it is known.
    pub resource: Option<Text>,
    /// The write's token, if it had one.
    pub token: Option<Text>,
    /// Why its answer is lost.
    pub reason: &'static str,
    /// When the doubt ends, in milliseconds since 1970. Only shown, never compared.
    pub until_ms: u64,
}

/// What an instance is to its fences.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// This instance owns the fences.
    Active,
    /// Another instance may own them.
    Standby,
}

impl Role {
    /// The name, as in `/readyz`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Active => "active",
            Role::Standby => "standby",
        }
    }
}

/// The origin of a raise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Actor {
    /// The client at this address.
    Client(IpAddr),
    /// An operator, at the admin address.
    Operator,
    /// The gate itself, because a lock service said that the holder is gone.
    Watch,
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Actor::Client(ip) => ip.fmt(f),
            Actor::Watch => f.write_str("watch"),
            Actor::Operator => f.write_str("operator"),
        }
    }
}

/// The latest raise of a resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LastRaise {
    /// Where the token came from.
    pub by: Actor,
    /// When the token came, in milliseconds since 1970. Only shown, never compared.
    pub at_ms: u64,
}

/// A mark that has become durable.
#[derive(Clone, Copy, Debug)]
pub struct Raise<'a> {
    /// The resource.
    pub resource: &'a str,
    /// The mark.
    pub token: Token,
    /// The mark before; `None` where this is the first.
    pub before: Option<Token>,
    /// The highest token seen.
    pub highest: Option<Token>,
    /// How the resource's tokens are written.
    pub format: TokenFormat,
    /// The time since a higher token was first seen.
    pub drained: Duration,
    /// Where the token came from.
    pub by: Actor,
}

/// A request that was refused, or would have been; see [`Refused`] for what the fields mean.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "those of `Refused`, before they are cut")]
pub struct Refusal<'a> {
    pub listener: &'a str,
    pub rule: Option<&'a str>,
    pub reason: Reason,
    pub observed: bool,
    pub status: Option<u16>,
    pub resource: Option<&'a str>,
    pub token: Option<&'a str>,
    pub highest: Option<&'a str>,
    pub last_raise: Option<LastRaise>,
    pub client: IpAddr,
    /// The proxy that connects for the client, if there is one.
    pub peer: Option<IpAddr>,
    pub method: Option<&'a str>,
    pub path: Option<&'a str>,
    /// The command's name, if the protocol has commands.
    pub command: Option<&'a str>,
    /// For protocols without paths: a command's first key, or a login's database and user.
    pub subject: Option<&'a str>,
    /// The id of the answer, if it has one.
    pub request_id: Option<&'a str>,
    /// The reason in words.
    pub detail: &'a str,
}

impl<'a> Refusal<'a> {
    /// A refusal of which only this is known.
    #[must_use]
    pub fn new(reason: Reason, client: IpAddr) -> Refusal<'a> {
        Refusal {
            listener: "",
            rule: None,
            reason,
            observed: false,
            status: None,
            resource: None,
            token: None,
            highest: None,
            last_raise: None,
            client,
            peer: None,
            method: None,
            path: None,
            command: None,
            subject: None,
            request_id: None,
            detail: "",
        }
    }
}

impl Refused {
    pub(in crate::observe) fn of(refusal: Refusal<'_>) -> Refused {
        Refused {
            listener: Text::of(refusal.listener),
            rule: refusal.rule.map(Text::of),
            reason: refusal.reason,
            observed: refusal.observed,
            status: refusal.status,
            resource: refusal.resource.map(Text::of),
            token: refusal.token.map(Text::of),
            highest: refusal.highest.map(Text::of),
            last_raise: refusal.last_raise,
            client: refusal.client,
            method: refusal.method.or(refusal.command).map(Text::of),
            path: refusal.path.map(Text::of),
        }
    }
}
