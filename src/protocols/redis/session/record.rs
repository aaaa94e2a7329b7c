//! Records a connection before its first fenced write, so that it can be ended at the server later.
//!
//! The gate asks who the connection is on the connection itself, and the client gets none of the answers. A question
//! would be queued in a transaction, and would use up `ASKING` and `CLIENT CACHING`, so it goes before these. A holder is
//! asked before its first command: later the answer could be stuck behind replies that the client doesn't read yet.
//!
//! A first `MULTI` shares its round trip with the questions, and a first raise shares its wait with the record.

mod questions;

use self::questions::{Learned, warn_once};
use super::End;
use super::admit::Request;
use super::decision::NotSent;
use super::login::check_login;
use super::relay::Relay;
use super::resource::{Resource, asks, error_reply};
use crate::base::Reason;
use crate::decide::proof;
use crate::decide::rules::{Mode, Rules};
use crate::gate::admission::Refusal;
use crate::marks::keeper::{Recorded, Recording};
use crate::observe::paced;
use crate::protocols::redis::Settings;
use crate::protocols::redis::proof::identity::SessionId;

/// What is known and recorded of the connection to the server.
#[derive(Default)]
pub(super) struct Record {
    /// A fenced write may go out without another look at this.
    is_done: bool,
    /// The last command counts for the server's next one, so no question may come between them.
    is_prefixed: bool,
    /// There has been a chance to ask.
    has_tried: bool,
    learned: Learned,
    begun: Option<Box<Recording>>,
    recorded: Option<Box<(proof::Session, Recorded)>>,
}

impl Record {
    #[inline]
    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }

    /// The connection goes on under these settings, which may have another name for its upstream.
    pub(super) fn adopt_settings(&mut self, settings: &Settings) {
        self.is_done = !settings.keys.upstream.proof;
    }

    /// Who the connection is, or why that is unknown.
    pub(super) fn identity(&self) -> Result<&SessionId, &'static str> {
        match &self.learned {
            Learned::Identity(identity) => Ok(identity),
            Learned::Never(why) => Err(why),
            Learned::NotYet | Learned::Asked(_) => Err("the server is busy; try again"),
        }
    }

    pub(super) fn into_recorded(self) -> Option<Recorded> {
        self.recorded.map(|recorded| recorded.1)
    }

    /// Begins the first record while a write waits at its fences, if it is known who the connection is.
    pub(super) fn begin(&mut self, relay: &Relay<'_>) {
        let identity = match &self.learned {
            _ if self.is_done || self.begun.is_some() || self.recorded.is_some() => return,
            Learned::Identity(identity) => Some(identity.text().into()),
            Learned::Never(_) => None,
            Learned::NotYet | Learned::Asked(_) => return,
        };
        let upstream = &relay.env.gate.listener.upstream;
        let session = proof::Session {
            upstream: upstream.to_string().into(),
            identity,
        };
        self.begun = Some(Box::new(
            relay.env.keeper.begin_record(session, upstream.settle_after),
        ));
    }

    /// Records the connection for this write. It waits for the marks' store as long as the write may wait.
    pub(super) async fn write(&mut self, relay: &mut Relay<'_>, request: &Request) -> Result<(), NotSent> {
        self.identify(relay).await?;
        let identity = match &self.learned {
            Learned::Identity(identity) => Some(identity.text().into()),
            // The server would refuse the write, and a client without the password must cause no record.
            Learned::NotYet if relay.server.state.is_authenticated == Some(false) => {
                return check_login(relay);
            }
            Learned::NotYet | Learned::Asked(_) => None,
            Learned::Never(why) => {
                warn_once(relay, "the store doesn't say who a connection is", why);
                None
            }
        };
        let (keeper, upstream) = (relay.env.keeper, &relay.env.gate.listener.upstream);
        let session = proof::Session {
            upstream: upstream.to_string().into(),
            identity,
        };
        if self.recorded.as_ref().is_none_or(|known| known.0 != session) {
            let (resources, patience) = (&request.resources, request.patience);
            let recording = keeper.record(session.clone(), upstream.settle_after, self.begun.take());
            let recorded = match relay.meanwhile(tokio::time::timeout(patience, recording)).await? {
                Ok(Ok(recorded)) => recorded,
                Ok(Err(error)) => return Err(not_recorded(relay, resources, &error.to_string())),
                Err(_elapsed) => return Err(not_recorded(relay, resources, "the store doesn't answer")),
            };
            // It is the same connection, so the new record covers its earlier writes too.
            if let Some(earlier) = self.recorded.replace(Box::new((session, recorded))) {
                earlier.1.ended();
            }
        }
        self.is_done = !matches!(self.learned, Learned::NotYet);
        Ok(())
    }

    /// Whether the server is to be asked before the next command, whatever that is.
    #[inline]
    pub(super) fn is_unknown_holder(&self, relay: &Relay<'_>) -> bool {
        !self.is_done && !self.has_tried && relay.profile.is_holder
    }

    /// Sends the questions without a wait, if that is needed and possible now. Then [`Record::listen`] has to follow.
    pub(super) fn ask_at_once(&mut self, relay: &mut Relay<'_>) {
        if self.may_ask(relay) {
            self.learned = questions::ask_at_once(relay);
            self.has_tried |= self.is_asking();
        }
    }

    pub(super) fn is_asking(&self) -> bool {
        matches!(self.learned, Learned::Asked(_))
    }

    /// Waits for the answers, if questions are on their way.
    pub(super) async fn listen(&mut self, relay: &mut Relay<'_>) -> Result<(), End> {
        if let Learned::Asked(rights) = self.learned {
            self.learned = Box::pin(questions::learn(relay, rights)).await?;
        }
        Ok(())
    }

    /// Learns who the connection is, if that is needed and possible now.
    pub(super) async fn identify(&mut self, relay: &mut Relay<'_>) -> Result<(), End> {
        let may_ask = self.may_ask(relay);
        (self.is_prefixed, self.has_tried) = (false, true);
        if may_ask {
            self.learned = Box::pin(questions::ask(relay)).await?;
        }
        self.listen(relay).await
    }

    fn may_ask(&self, relay: &Relay<'_>) -> bool {
        let is_enforced = || relay.env.rules().terms().any(|rule| rule.mode == Mode::Enforce);
        let is_needed = !self.is_done && matches!(self.learned, Learned::NotYet) && is_enforced();
        is_needed
            && !self.is_prefixed
            && relay.profile.transaction.is_none()
            && !relay.server.state.is_monitor
    }

    /// The same before a command that counts for the server's next one.
    pub(super) async fn identify_before_prefix(&mut self, relay: &mut Relay<'_>) -> Result<(), End> {
        self.identify(relay).await?;
        self.is_prefixed = true;
        Ok(())
    }
}

fn not_recorded(relay: &Relay<'_>, resources: &[Resource], error: &str) -> NotSent {
    let listener = relay.env.listener();
    paced!(
        warn,
        listener,
        error,
        "a connection can't be recorded, so its write is refused"
    );
    let detail = "the store can't record this connection now; try again";
    let refusal = match relay.env.keeper.is_owner() {
        true => Refusal::new(Reason::StoreUnavailable, detail).about(&asks(resources), 0),
        false => Refusal::not_owner(relay.env.keeper),
    };
    error_reply(refusal, resources).into()
}
