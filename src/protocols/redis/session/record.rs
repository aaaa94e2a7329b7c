//! Records a connection before its first fenced write, so that it can be ended at the server later.
//!
//! The gate asks who the connection is on the connection itself, and the client gets none of the answers. A question
//! would be queued in a transaction, and would use up `ASKING` and `CLIENT CACHING`, so it goes before these. A holder is
//! asked before its first command: later the answer could be stuck behind replies that the client doesn't read yet.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::commands::NotSent;
use super::pending::ReplyKind;
use super::resource::{Resource, asks, error_reply};
use super::{End, Session};
use crate::base::{Reason, Secret};
use crate::decide::proof;
use crate::decide::rules::{Mode, Rules};
use crate::gate::admission::Refusal;
use crate::gate::upstream::Conn;
use crate::marks::keeper::Recorded;
use crate::observe::paced;
use crate::protocols::redis::proof::identity::{
    CLIENT_ID, INFO, SessionId, client_address, client_id, run_id,
};
use crate::protocols::redis::proof::parts::other_product;
use crate::protocols::redis::proof::{ClientLogin, SHARED, Surveyed};
use crate::protocols::redis::{Settings, User};
use crate::wire::resp::Value;

/// What is known and recorded of the connection to the server.
#[derive(Default)]
pub(super) struct Record {
    /// A fenced write may go out without another look at this.
    is_done: bool,
    /// The last command counts for the server's next one, so no question may come between them.
    is_prefixed: bool,
    /// There has been a chance to ask.
    has_tried: bool,
    /// The registry's count when the client's login has last brought a look.
    demanded_at: u64,
    learned: Learned,
    recorded: Option<Box<(proof::Session, Recorded)>>,
    /// Until then, a write that has its reply may still take effect.
    kept_until: Option<Instant>,
}

#[derive(Default)]
enum Learned {
    /// The server was not asked, or may answer later.
    #[default]
    NotYet,
    Identity(Box<SessionId>),
    /// It can't be learned, for this reason.
    Never(&'static str),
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

    /// The record has to outlast the connection for this time, so that the run after a crash waits too.
    pub(super) fn keep_for(&mut self, time: Duration) {
        self.kept_until = self.kept_until.max(Some(Instant::now() + time));
    }

    /// Who the connection is, or why that is unknown.
    pub(super) fn identity(&self) -> Result<&SessionId, &'static str> {
        match &self.learned {
            Learned::Identity(identity) => Ok(identity),
            Learned::Never(why) => Err(why),
            Learned::NotYet => Err("the server is busy; try again"),
        }
    }

    pub(super) fn is_kept(&self) -> bool {
        self.kept_until.is_some_and(|until| Instant::now() < until)
    }

    pub(super) fn into_recorded(self) -> Option<Recorded> {
        self.recorded.map(|recorded| recorded.1)
    }
}

impl Session<'_> {
    /// Records the connection for a write on these resources. It waits up to `patience` for the marks' store.
    pub(super) async fn record(&mut self, resources: &[Resource], patience: Duration) -> Result<(), NotSent> {
        self.identify().await?;
        let identity = match &self.record.learned {
            Learned::Identity(identity) => Some(identity.text()),
            // The server would refuse the write, and a client without the password must cause no record.
            Learned::NotYet if self.server.state.is_authenticated == Some(false) => {
                return self.check_login();
            }
            Learned::NotYet => None,
            Learned::Never(why) => {
                self.warn_once("the backend doesn't say who a connection is", why);
                None
            }
        };
        let (keeper, upstream) = (self.keeper, &self.gate.listener.upstream);
        let session = proof::Session {
            upstream: upstream.to_string(),
            identity,
        };
        if self
            .record
            .recorded
            .as_ref()
            .is_none_or(|known| known.0 != session)
        {
            let recording = keeper.record(session.clone(), upstream.settle_after);
            let recorded = match self.meanwhile(tokio::time::timeout(patience, recording)).await? {
                Ok(Ok(recorded)) => recorded,
                Ok(Err(error)) => return Err(self.not_recorded(resources, &error.to_string())),
                Err(_elapsed) => return Err(self.not_recorded(resources, "the store doesn't answer")),
            };
            // It is the same connection, so the new record covers its earlier writes too.
            if let Some(earlier) = self.record.recorded.replace(Box::new((session, recorded))) {
                earlier.1.ended();
            }
        }
        self.record.is_done = !matches!(self.record.learned, Learned::NotYet);
        Ok(())
    }

    fn not_recorded(&self, resources: &[Resource], error: &str) -> NotSent {
        let listener = &*self.gate.listener.name;
        paced!(
            warn,
            listener,
            error,
            "a connection can't be recorded, so its write is refused"
        );
        let detail = "the store can't record this connection now; try again";
        let refusal = match self.keeper.is_owner() {
            true => Refusal::new(Reason::StoreUnavailable, detail).about(&asks(resources), 0),
            false => Refusal::not_owner(self.keeper),
        };
        error_reply(refusal, resources).into()
    }

    fn warn_once(&self, problem: &str, why: &str) {
        static TOLD: Mutex<BTreeSet<(Arc<str>, String)>> = Mutex::new(BTreeSet::new());
        let (listener, backend) = (&self.gate.listener.name, &self.gate.listener.upstream);
        if TOLD.lock().insert((Arc::clone(listener), why.to_owned())) {
            tracing::warn!(
                listener = &**listener,
                %backend,
                why,
                "{problem}: after a lost answer or a crash, new holders wait for settle_after"
            );
        }
    }

    // ---- who the connection is

    /// Whether the server is to be asked before the next command, whatever that is.
    #[inline]
    pub(super) fn is_unknown_holder(&self) -> bool {
        !self.record.is_done && !self.record.has_tried && self.profile.is_holder
    }

    /// Learns who the connection is, if that is needed and possible now.
    pub(super) async fn identify(&mut self) -> Result<(), End> {
        let is_prefixed = std::mem::take(&mut self.record.is_prefixed);
        self.record.has_tried = true;
        let is_needed = !self.record.is_done
            && matches!(self.record.learned, Learned::NotYet)
            && self
                .gate
                .settings
                .rules
                .terms()
                .any(|rule| rule.mode == Mode::Enforce);
        if is_needed && !is_prefixed && self.profile.transaction.is_none() && !self.server.state.is_monitor {
            self.record.learned = Box::pin(self.learn()).await?;
        }
        Ok(())
    }

    /// The same before a command that counts for the server's next one.
    pub(super) async fn identify_before_prefix(&mut self) -> Result<(), End> {
        self.identify().await?;
        self.record.is_prefixed = true;
        Ok(())
    }

    async fn learn(&mut self) -> Result<Learned, End> {
        let core = self.core;
        let (control, mut parts) = match self.meanwhile(core.survey.of(&core.control)).await? {
            Ok(Surveyed::Replies { control, modules }) => (control, modules),
            Ok(Surveyed::Closes) => return Ok(Learned::Never(CLOSES)),
            Err(_) => return Ok(Learned::Never(NO_CONTROL)),
        };
        let [id, info] = self.ask_server([CLIENT_ID, INFO]).await?;
        let has_error = |code| id.has_code(code) || info.has_code(code);
        if has_error("NOAUTH") {
            self.server.state.is_authenticated = Some(false);
            return Ok(Learned::NotYet);
        }
        let state = &self.server.state;
        // A subscriber of RESP2 may only subscribe.
        if has_error("BUSY")
            || has_error("LOADING")
            || state.subscriptions.is_any() && !state.is_resp3
            || self.is_ending
        {
            return Ok(Learned::NotYet);
        }
        let (found, why_not) = match has_error("NOPERM") {
            true => (
                self.learn_without_rights(client_id(&id), run_id(&info)).await?,
                NO_RIGHTS,
            ),
            false => (run_id(&info).zip(client_id(&id)), NO_ANSWER),
        };
        Ok(match found {
            None => Learned::Never(why_not),
            Some(_) if found == control => Learned::Never(SHARED),
            Some((run_id, id)) => {
                self.server.state.client_id = Some(Some(id));
                parts.extend(other_product(&info));
                let gap = self.gate.settings.cover().gap(&parts);
                if let Some(why) = &gap {
                    self.warn_once("the end of a session is no proof here", why);
                }
                let server = self.server.conn().and_then(Conn::server);
                Learned::Identity(Box::new(SessionId::new(server, run_id, id, gap.is_none())))
            }
        })
    }

    /// Every user may send `HELLO`, which tells the id. The control connection can tell the run, if its server has a
    /// client with this id at this connection's address. Without that check it might lead to another server.
    async fn learn_without_rights(
        &mut self,
        id: Option<i64>,
        run: Option<String>,
    ) -> Result<Option<(String, i64)>, End> {
        let [hello, client] = self.ask_server([&[b"HELLO"], &[b"CLIENT", b"INFO"]]).await?;
        let id = id.or_else(|| client_id(&hello));
        let (None, Some(id)) = (&run, id) else {
            return Ok(run.zip(id));
        };
        let socket = self.server.conn().and_then(|conn| conn.stream().tcp_socket());
        let own_address = socket.and_then(|socket| Some(socket.local_addr().ok()?.to_string()));
        let Some(address) = client_address(&client).or(own_address.as_deref()) else {
            return Ok(None);
        };
        let number = id.to_string();
        let list: [&[u8]; 4] = [b"CLIENT", b"LIST", b"ID", number.as_bytes()];
        let Ok([info, listed]) = self.meanwhile(self.core.control.ask_all([INFO, &list])).await? else {
            return Ok(None);
        };
        let run = run_id(&info).filter(|_| client_address(&listed) == Some(address));
        Ok(run.map(|run| (run, id)))
    }

    /// Asks behind the client's earlier commands. An answer that can't be read or doesn't come is [`Value::Null`].
    async fn ask_server<const N: usize>(&mut self, questions: [&[&[u8]]; N]) -> Result<[Value; N], End> {
        for question in questions {
            self.send_own(ReplyKind::Question, question);
        }
        self.await_replies().await?;
        let mut answers = std::mem::take(&mut self.server.answers).into_iter();
        Ok(questions.map(|_| {
            let answer = answers.next().unwrap_or_default();
            Value::read(&answer).unwrap_or(Value::Null)
        }))
    }

    // ---- the client's login

    /// The login in an `AUTH` or a `HELLO`, if the gate may need it.
    pub(super) fn login_in(&self, words: &[&[u8]]) -> Option<Arc<User>> {
        let (username, password) = match words {
            _ if !self.shares_logins() => return None,
            [first, password] if first.eq_ignore_ascii_case(b"auth") => (None, password),
            [first, username, password] if first.eq_ignore_ascii_case(b"auth") => (Some(username), password),
            [_, _, option, username, password, ..] | [_, _, _, _, option, username, password]
                if option.eq_ignore_ascii_case(b"auth") =>
            {
                (Some(username), password)
            }
            _ => return None,
        };
        let username = username.map(|name| String::from_utf8(name.to_vec()));
        Some(Arc::new(User {
            username: username.transpose().ok()?,
            password: Secret::of_password(std::str::from_utf8(password).ok()?)?,
        }))
    }

    /// The client comes to a fence. Its login may see old sessions that the gate has not seen.
    pub(super) fn demand_check(&mut self) {
        let registry = self.keeper.cases();
        if std::mem::replace(&mut self.record.demanded_at, registry.count()) != registry.count() {
            registry.demand(&self.gate.listener.upstream.to_string());
        }
    }

    /// The client waits at a fence. Until the result is dropped, the gate may end old sessions with its login.
    pub(super) fn share_login(&self) -> Option<Arc<ClientLogin>> {
        let (url, login) = (&self.gate.listener.upstream.url, &self.server.state.login);
        let shared = self
            .shares_logins()
            .then(|| ClientLogin::new(url, login.clone()))?;
        let registry = self.keeper.cases();
        if !registry.unresolved().is_empty() {
            registry.opened.notify_waiters();
        }
        Some(shared)
    }

    fn shares_logins(&self) -> bool {
        let settings = &self.gate.settings;
        settings.keys.upstream.proof && settings.credentials().is_none()
    }
}

const CLOSES: &str =
    "it closes a connection that sends CLIENT ID or INFO; behind a proxy, set upstream.proof: false";
const NO_CONTROL: &str = "the gate's own connection has failed";
const NO_RIGHTS: &str = "a client's user may not send INFO; give it +info, or give the user in upstream.username \
                         +info +client|list";
const NO_ANSWER: &str = "it doesn't answer CLIENT ID and INFO like Redis 5 or later; if that can't change, set upstream.proof: false";
