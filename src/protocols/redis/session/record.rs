//! Records a connection before its first fenced write, so that it can be ended at the server later.
//!
//! The gate asks who the connection is on the connection itself, and the client gets none of the answers. A question
//! would be queued in a transaction, and would use up `ASKING` and `CLIENT CACHING`, so it goes before these. A holder is
//! asked before its first command: later the answer could be stuck behind replies that the client doesn't read yet.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

use super::End;
use super::admit::{Request, admit_again};
use super::decision::NotSent;
use super::login::check_login;
use super::pending::ReplyKind;
use super::relay::Relay;
use super::resource::{Resource, asks, error_reply};
use crate::base::Reason;
use crate::config::Cover;
use crate::decide::proof;
use crate::decide::rules::{Mode, Rules};
use crate::gate::admission::Refusal;
use crate::marks::keeper::Recorded;
use crate::observe::paced;
use crate::protocols::redis::Settings;
use crate::protocols::redis::proof::identity::{CLIENT_ID, SessionId, client_address, client_id};
use crate::protocols::redis::proof::parts::other_product;
use crate::protocols::redis::proof::{SHARED, Surveyed};
use crate::protocols::redis::run::{INFO, run_id};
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
    learned: Learned,
    recorded: Option<Box<(proof::Session, Recorded)>>,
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

    /// Who the connection is, or why that is unknown.
    pub(super) fn identity(&self) -> Result<&SessionId, &'static str> {
        match &self.learned {
            Learned::Identity(identity) => Ok(identity),
            Learned::Never(why) => Err(why),
            Learned::NotYet => Err("the server is busy; try again"),
        }
    }

    pub(super) fn into_recorded(self) -> Option<Recorded> {
        self.recorded.map(|recorded| recorded.1)
    }

    /// Records the connection for this write. It waits for the marks' store as long as the write may wait.
    pub(super) async fn write(&mut self, relay: &mut Relay<'_>, request: &Request) -> Result<(), NotSent> {
        self.identify(relay).await?;
        let identity = match &self.learned {
            Learned::Identity(identity) => Some(identity.text()),
            // The server would refuse the write, and a client without the password must cause no record.
            Learned::NotYet if relay.server.state.is_authenticated == Some(false) => {
                return check_login(relay);
            }
            Learned::NotYet => None,
            Learned::Never(why) => {
                warn_once(relay, "the backend doesn't say who a connection is", why);
                None
            }
        };
        let (keeper, upstream) = (relay.env.keeper, &relay.env.gate.listener.upstream);
        let session = proof::Session {
            upstream: upstream.to_string(),
            identity,
        };
        if self.recorded.as_ref().is_none_or(|known| known.0 != session) {
            let (resources, patience) = (&request.resources, request.patience);
            let recording = keeper.record(session.clone(), upstream.settle_after);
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

    /// Learns who the connection is, if that is needed and possible now.
    pub(super) async fn identify(&mut self, relay: &mut Relay<'_>) -> Result<(), End> {
        let is_prefixed = std::mem::take(&mut self.is_prefixed);
        self.has_tried = true;
        let is_enforced = || relay.env.rules().terms().any(|rule| rule.mode == Mode::Enforce);
        let is_needed = !self.is_done && matches!(self.learned, Learned::NotYet) && is_enforced();
        if is_needed && !is_prefixed && relay.profile.transaction.is_none() && !relay.server.state.is_monitor
        {
            self.learned = Box::pin(learn(relay)).await?;
        }
        Ok(())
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

fn warn_once(relay: &Relay<'_>, problem: &str, why: &str) {
    static TOLD: Mutex<BTreeSet<(Arc<str>, String)>> = Mutex::new(BTreeSet::new());
    let (listener, backend) = (&relay.env.gate.listener.name, &relay.env.gate.listener.upstream);
    if TOLD.lock().insert((Arc::clone(listener), why.to_owned())) {
        tracing::warn!(
            listener = &**listener,
            %backend,
            why,
            "{problem}: after a lost answer or a crash, new holders wait for settle_after"
        );
    }
}

async fn learn(relay: &mut Relay<'_>) -> Result<Learned, End> {
    let surveyed = match survey(relay).await? {
        Some(Surveyed::Closes) => return Ok(Learned::Never(CLOSES)),
        Some(replies) => replies,
        None => return Ok(Learned::Never(NO_CONTROL)),
    };
    let [id, info] = ask_server(relay, [CLIENT_ID, INFO]).await?;
    let has_error = |code| id.has_code(code) || info.has_code(code);
    if has_error("NOAUTH") {
        relay.server.state.is_authenticated = Some(false);
        return Ok(Learned::NotYet);
    }
    let state = &relay.server.state;
    // A subscriber of RESP2 may only subscribe.
    if has_error("BUSY")
        || has_error("LOADING")
        || state.subscriptions.is_any() && !state.is_resp3
        || relay.is_ending
    {
        return Ok(Learned::NotYet);
    }
    let (found, why_not) = match has_error("NOPERM") {
        true => (
            learn_without_rights(relay, client_id(&id), run_id(&info)).await?,
            NO_RIGHTS,
        ),
        false => (run_id(&info).zip(client_id(&id)), NO_ANSWER),
    };
    let Some((run_id, id)) = found else {
        return Ok(Learned::Never(why_not));
    };
    relay.server.run = Some(run_id.as_str().into());
    let mut parts = match own_survey(relay, surveyed).await? {
        Some(Surveyed::Replies { control, .. }) if control == Some((run_id.clone(), id)) => {
            return Ok(Learned::Never(SHARED));
        }
        Some(Surveyed::Replies { modules, .. }) => modules,
        Some(Surveyed::Closes) | None => vec![Cover::UNLISTED.into()],
    };
    relay.server.state.client_id = Some(Some(id));
    parts.extend(other_product(&info));
    let gap = relay.env.gate.settings.cover().gap(&parts);
    if let Some(why) = &gap {
        warn_once(relay, "the end of a session is no proof here", why);
    }
    let identity = SessionId::new(relay.server.conn(), run_id, id, gap.is_none());
    Ok(Learned::Identity(Box::new(identity)))
}

/// `None` if the control connection has failed.
async fn survey(relay: &mut Relay<'_>) -> Result<Option<Surveyed>, End> {
    let (control, survey) = relay.control_and_survey();
    Ok(relay.meanwhile(survey.of(&control)).await?.ok())
}

/// The survey of the session's own run. If the earlier one describes another server, so may the command table.
async fn own_survey(relay: &mut Relay<'_>, earlier: Surveyed) -> Result<Option<Surveyed>, End> {
    if earlier.fits(&relay.control()) {
        return Ok(Some(earlier));
    }
    relay.server.table = None;
    survey(relay).await
}

/// Every user may send `HELLO`, which tells the id. The control connection can tell the run, if its server has a
/// client with this id at this connection's address. Without that check it might lead to another server.
async fn learn_without_rights(
    relay: &mut Relay<'_>,
    id: Option<i64>,
    run: Option<String>,
) -> Result<Option<(String, i64)>, End> {
    let [hello, client] = ask_server(relay, [&[b"HELLO"], &[b"CLIENT", b"INFO"]]).await?;
    let id = id.or_else(|| client_id(&hello));
    let (None, Some(id)) = (&run, id) else {
        return Ok(run.zip(id));
    };
    let socket = relay.server.conn().and_then(|conn| conn.stream().tcp_socket());
    let own_address = socket.and_then(|socket| Some(socket.local_addr().ok()?.to_string()));
    let Some(address) = client_address(&client).or(own_address.as_deref()) else {
        return Ok(None);
    };
    let number = id.to_string();
    let list: [&[u8]; 4] = [b"CLIENT", b"LIST", b"ID", number.as_bytes()];
    let control = relay.control();
    let asking = control.ask_all([INFO, &list]);
    let Ok([info, listed]) = relay.meanwhile(asking).await? else {
        return Ok(None);
    };
    let run = run_id(&info).filter(|_| client_address(&listed) == Some(address));
    Ok(run.map(|run| (run, id)))
}

/// Asks behind the client's earlier commands. An answer that can't be read or doesn't come is [`Value::Null`].
async fn ask_server<const N: usize>(
    relay: &mut Relay<'_>,
    questions: [&[&[u8]]; N],
) -> Result<[Value; N], End> {
    for question in questions {
        relay.send_own(ReplyKind::Question, question);
    }
    await_replies(relay).await?;
    let mut answers = std::mem::take(&mut relay.server.answers).into_iter();
    Ok(questions.map(|_| {
        let answer = answers.next().unwrap_or_default();
        Value::read(&answer).unwrap_or(Value::Null)
    }))
}

/// Waits until the server has replied to all commands.
async fn await_replies(relay: &mut Relay<'_>) -> Result<(), End> {
    loop {
        while relay.pump()? {}
        if !relay.pending.awaits_server() {
            return Ok(());
        }
        if relay.server.is_paused {
            Box::pin(admit_again(relay)).await?;
        } else {
            relay.wait_for_server().await?;
        }
    }
}

const CLOSES: &str =
    "it closes a connection that sends CLIENT ID or INFO; behind a proxy, set upstream.proof: false";
const NO_CONTROL: &str = "the gate's own connection has failed";
const NO_RIGHTS: &str = "a client's user may not send INFO; give it +info, or give the user in upstream.username \
                         +info +client|list";
const NO_ANSWER: &str = "it doesn't answer CLIENT ID and INFO like Redis 5 or later; if that can't change, set upstream.proof: false";
