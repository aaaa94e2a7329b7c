//! The data types of the event stream. [`GateEventKind`] lists the kinds of events that subscribers get, with texts of
//! bounded length. The rest of the program reports them in borrowed forms: [`RaiseDetails`] and [`RefusalDetails`].
//!
//! A resource's *mark* is its highest token that is stored durably. A *raise* moves the mark to a higher token, and a
//! *reset* is an operator's change of it. A write is *in doubt* if its response was lost.

use std::fmt;
use std::net::IpAddr;
use std::ops::Deref;
use std::time::Duration;

use serde::Serialize;

use crate::base::{Reason, Token, TokenFormat};
use crate::observe::statement::EventRemarks;

/// The longest text in an event. Longer texts are cut, and end with `…`.
pub(crate) const TEXT_BYTES_MAX: usize = 512;

/// A text in an event, of bounded length, since clients can send long ones.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct BoundedText(Box<str>);

impl BoundedText {
    /// The text, cut at [`TEXT_BYTES_MAX`].
    #[must_use]
    pub(crate) fn of(shown: impl fmt::Display) -> BoundedText {
        let mut text = shown.to_string();
        if text.len() > TEXT_BYTES_MAX {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
            text.push('…');
        }
        BoundedText(text.into())
    }
}

impl Deref for BoundedText {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

/// An event.
#[derive(Clone, Debug)]
pub(crate) struct GateEvent {
    /// The event's number: one more than that of the event before.
    pub(crate) sequence: u64,
    /// When it happened, in milliseconds since 1970. Only shown, never compared.
    pub(crate) at_ms: u64,
    /// What has happened.
    pub(crate) kind: GateEventKind,
    /// Empty unless it is a raise or a refusal.
    pub(crate) remarks: EventRemarks,
}

/// The kinds of events, with their details.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum GateEventKind {
    /// A higher mark has become durable. No write with an older token can take effect any more.
    Raised {
        /// The resource.
        resource: BoundedText,
        /// The mark.
        token: BoundedText,
        /// The highest token seen. It is higher than the mark if the next raise is under way.
        highest: Option<BoundedText>,
        /// The time since a higher token was first seen.
        drained: Duration,
        /// Where the token came from.
        by: RaiseSource,
    },
    /// An operator's reset has become durable.
    Reset {
        /// The resource.
        resource: BoundedText,
        /// The new mark.
        token: BoundedText,
        /// The highest token seen before; empty if there was none.
        before: BoundedText,
        /// The reason that the operator has given.
        reason: BoundedText,
        /// The address of the operator.
        by: BoundedText,
    },
    /// A request was refused, or would have been.
    Refused(Box<RefusedEvent>),
    /// A write's response is lost: it may still take effect.
    InDoubt(Box<InDoubtEvent>),
    /// This instance became the owner, which may admit writes, or is not the owner any more.
    Ownership {
        /// What this instance is now.
        role: InstanceRole,
        /// The reason for the change.
        why: BoundedText,
    },
    /// Too many refusals in one second to report each of them.
    LeftOut {
        /// The number of refusals that got no event.
        refusals: u64,
    },
    /// A listener has another primary or none, or something else has changed about its servers.
    Upstream(Box<UpstreamChange>),
}

/// A change in the status of a listener's servers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct UpstreamChange {
    pub(crate) listener: String,
    pub(crate) state: UpstreamState,
    /// The server that gets the connections.
    pub(crate) server: Option<String>,
    /// The last primary, if it is not that server.
    pub(crate) before: Option<String>,
    /// How many connections were reset.
    pub(crate) closed: usize,
    pub(crate) error: Option<String>,
}

/// What the gate knows about the server of a listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum UpstreamState {
    /// The first responses of several servers are still missing.
    Searching,
    Primary,
    /// The server was the primary and doesn't answer now, but nothing shows that its role has changed.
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

/// A refusal, as subscribers get it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RefusedEvent {
    /// The listener's name.
    pub(crate) listener: BoundedText,
    /// The rule's name, if one is known.
    pub(crate) rule: Option<BoundedText>,
    /// The reason for the refusal.
    pub(crate) reason: Reason,
    /// Whether the request went through all the same, because its rule only observes.
    pub(crate) observed: bool,
    /// The status of the response, if the protocol has one.
    pub(crate) status: Option<u16>,
    /// The resource, as far as it is known.
    pub(crate) resource: Option<BoundedText>,
    /// The token that came.
    pub(crate) token: Option<BoundedText>,
    /// The highest token seen.
    pub(crate) highest: Option<BoundedText>,
    /// The latest raise of the resource.
    pub(crate) last_raise: Option<LastRaise>,
    /// The client's address.
    pub(crate) client: IpAddr,
    /// The request's method or command, if it could be read.
    pub(crate) method: Option<BoundedText>,
    /// The request's path without the query, if it could be read.
    pub(crate) path: Option<BoundedText>,
}

/// A write whose response is lost, as subscribers get it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct InDoubtEvent {
    /// The listener's name, if it is known.
    pub(crate) listener: Option<BoundedText>,
    /// The rule's name, if it is known.
    pub(crate) rule: Option<BoundedText>,
    /// The resource, if it is known.
    pub(crate) resource: Option<BoundedText>,
    /// The write's token, if it had one.
    pub(crate) token: Option<BoundedText>,
    /// Why its response is lost.
    pub(crate) reason: &'static str,
    /// Until when the write may still take effect, in milliseconds since 1970. Only shown, never compared.
    pub(crate) until_ms: u64,
}

/// Whether an instance is the *owner* of the marks, and so may admit writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InstanceRole {
    /// This instance is the owner.
    Active,
    /// Another instance may be the owner.
    Standby,
}

impl InstanceRole {
    /// The name, as in `/readyz`.
    #[must_use]
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            InstanceRole::Active => "active",
            InstanceRole::Standby => "standby",
        }
    }
}

/// The origin of a raise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RaiseSource {
    /// The client at this address.
    Client(IpAddr),
    /// An operator, at the admin address.
    Operator,
    /// The gate itself, because a lock service said that the holder is gone.
    Watch,
}

impl fmt::Display for RaiseSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RaiseSource::Client(ip) => ip.fmt(f),
            RaiseSource::Watch => f.write_str("watch"),
            RaiseSource::Operator => f.write_str("operator"),
        }
    }
}

/// The latest raise of a resource.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LastRaise {
    /// Where the token came from.
    pub(crate) by: RaiseSource,
    /// When the token came, in milliseconds since 1970. Only shown, never compared.
    pub(crate) at_ms: u64,
}

/// A mark that has become durable.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RaiseDetails<'a> {
    /// The resource.
    pub(crate) resource: &'a str,
    /// The mark.
    pub(crate) token: Token,
    /// The mark before; `None` where this is the first.
    pub(crate) before: Option<Token>,
    /// The highest token seen.
    pub(crate) highest: Option<Token>,
    /// How the resource's tokens are written.
    pub(crate) format: TokenFormat,
    /// The time since a higher token was first seen.
    pub(crate) drained: Duration,
    /// Where the token came from.
    pub(crate) by: RaiseSource,
}

/// A request that was refused, or would have been; see [`RefusedEvent`] for what the fields mean.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "those of `Refused`, before they are cut")]
pub struct RefusalDetails<'a> {
    pub(crate) listener: &'a str,
    pub(crate) rule: Option<&'a str>,
    pub(crate) reason: Reason,
    pub(crate) observed: bool,
    pub(crate) status: Option<u16>,
    pub(crate) resource: Option<&'a str>,
    pub(crate) token: Option<&'a str>,
    pub(crate) highest: Option<&'a str>,
    pub(crate) last_raise: Option<LastRaise>,
    pub(crate) client: IpAddr,
    /// The proxy that connects for the client, if there is one.
    pub(crate) peer: Option<IpAddr>,
    pub(crate) method: Option<&'a str>,
    pub(crate) path: Option<&'a str>,
    /// The command's name, if the protocol has commands.
    pub(crate) command: Option<&'a str>,
    /// For protocols without paths: a command's first key, or a login's database and user.
    pub(crate) subject: Option<&'a str>,
    /// The id of the response, if it has one.
    pub(crate) request_id: Option<&'a str>,
    /// The reason in words.
    pub(crate) detail: &'a str,
}

impl<'a> RefusalDetails<'a> {
    /// A refusal with only its reason and its client.
    #[must_use]
    pub(crate) fn new(reason: Reason, client: IpAddr) -> RefusalDetails<'a> {
        RefusalDetails {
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

impl RefusedEvent {
    pub(in crate::observe) fn of(refusal: RefusalDetails<'_>) -> RefusedEvent {
        RefusedEvent {
            listener: BoundedText::of(refusal.listener),
            rule: refusal.rule.map(BoundedText::of),
            reason: refusal.reason,
            observed: refusal.observed,
            status: refusal.status,
            resource: refusal.resource.map(BoundedText::of),
            token: refusal.token.map(BoundedText::of),
            highest: refusal.highest.map(BoundedText::of),
            last_raise: refusal.last_raise,
            client: refusal.client,
            method: refusal.method.or(refusal.command).map(BoundedText::of),
            path: refusal.path.map(BoundedText::of),
        }
    }
}
