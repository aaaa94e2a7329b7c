//! Asks the server who a connection is, on that connection itself.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Shell;
use crate::clients::redis::replies::info_fields;
use crate::clients::versions::ServerVersion;
use crate::clients::warnings::warn_if_peer_is_old;
use crate::config::Cover;
use crate::protocols::redis::proof::identity::{CLIENT_ID, SessionId, client_address, client_id};
use crate::protocols::redis::proof::parts::other_product;
use crate::protocols::redis::proof::{Rights, SHARED, Surveyed};
use crate::protocols::redis::run::{INFO, run_id};
use crate::protocols::redis::session::machine::{Auth, ClientId, End, ReplyKind};
use crate::wire::resp::Value;

/// What is known of who a connection is.
#[derive(Default)]
pub(super) enum Learned {
    /// The server was not asked, or may answer later.
    #[default]
    NotYet,
    /// The questions are on their way, for a user with these rights.
    Asked(Rights),
    Identity(Box<SessionId>),
    /// It can't be learned, for this reason.
    Never(&'static str),
}

const QUESTIONS: [&[&[u8]]; 2] = [CLIENT_ID, INFO];
/// For a user who may not ask the others.
const FURTHER_QUESTIONS: [&[&[u8]]; 2] = [&[b"HELLO"], &[b"CLIENT", b"INFO"]];

impl Shell<'_> {
    /// Sends the questions, if the backend can be asked.
    pub(super) async fn ask(&mut self) -> Result<Learned, End> {
        Ok(match self.survey().await? {
            Ok(_) => self.send_questions(Rights::Full),
            Err(why) => Learned::Never(why),
        })
    }

    /// The questions go behind the client's earlier commands.
    pub(super) fn send_questions(&mut self, rights: Rights) -> Learned {
        let further = FURTHER_QUESTIONS.iter().filter(|_| rights == Rights::Lacking);
        for question in QUESTIONS.iter().chain(further) {
            self.machine.send_own(ReplyKind::Question, question);
        }
        Learned::Asked(rights)
    }

    pub(super) fn warn_once(&self, problem: &str, why: &str) {
        static TOLD: Mutex<BTreeSet<(Arc<str>, String)>> = Mutex::new(BTreeSet::new());
        let listener = &self.env.gate.listener.name;
        let backend = &self.env.gate.listener.upstream;
        if TOLD.lock().insert((Arc::clone(listener), why.to_owned())) {
            tracing::warn!(
                listener = &**listener,
                %backend,
                why,
                "{problem}: after a lost answer or a crash, new holders wait for settle_after"
            );
        }
    }

    /// Waits for the answers to the questions for a user with these `rights`.
    pub(super) async fn learn(&mut self, rights: Rights) -> Result<Learned, End> {
        let surveyed = self.survey().await?;
        let [id, info, hello, client] = self.answers().await?;
        self.warn_if_old(&info);
        let surveyed = match surveyed {
            Ok(surveyed) => surveyed,
            Err(why) => return Ok(Learned::Never(why)),
        };
        let has_error = |code| id.has_code(code) || info.has_code(code);
        if has_error("NOAUTH") {
            self.machine.server.auth = Auth::Required;
            return Ok(Learned::NotYet);
        }
        if has_error("BUSY")
            || has_error("LOADING")
            || self.machine.server.only_subscribes()
            || self.machine.is_ending()
        {
            return Ok(Learned::NotYet);
        }
        let needed = if has_error("NOPERM") {
            Rights::Lacking
        } else {
            Rights::Full
        };
        self.control_and_survey().1.note(needed);
        let further = match (needed, rights) {
            (Rights::Full, _) => None,
            (Rights::Lacking, Rights::Lacking) => Some([hello, client]),
            // The server would queue the questions.
            (Rights::Lacking, Rights::Full) if self.machine.profile.transaction.is_some() => {
                return Ok(Learned::NotYet);
            }
            (Rights::Lacking, Rights::Full) => {
                for question in FURTHER_QUESTIONS {
                    self.machine.send_own(ReplyKind::Question, question);
                }
                Some(self.answers().await?)
            }
        };
        let (found, why_not) = match further {
            Some(further) => (
                self.learn_without_rights(client_id(&id), run_id(&info), further)
                    .await?,
                NO_RIGHTS,
            ),
            None => (run_id(&info).zip(client_id(&id)), NO_ANSWER),
        };
        let Some((run_id, id)) = found else {
            return Ok(Learned::Never(why_not));
        };
        self.server.run = Some(run_id.as_str().into());
        let mut parts = match self.own_survey(surveyed).await? {
            Some(Surveyed::Replies { control, .. }) if control == Some((run_id.clone(), id)) => {
                return Ok(Learned::Never(SHARED));
            }
            Some(Surveyed::Replies {
                modules, may_kill, ..
            }) => {
                self.machine.server.is_killable = may_kill;
                modules
            }
            Some(Surveyed::Closes) | None => vec![Cover::UNLISTED.into()],
        };
        self.machine.server.client_id = ClientId::Known(id);
        parts.extend(other_product(&info));
        let gap = self.env.gate.settings.cover().gap(&parts);
        if let Some(why) = &gap {
            self.warn_once("the end of a session is no proof here", why);
        }
        self.machine.server.is_provable = gap.is_none();
        let identity = SessionId::new(self.server.conn.as_ref(), run_id, id, gap.is_none());
        Ok(Learned::Identity(Box::new(identity)))
    }

    fn warn_if_old(&self, info: &Value) {
        if let Some((conn, info)) = self.server.conn.as_ref().zip(info.as_str()) {
            warn_if_peer_is_old(ServerVersion::of_redis(info_fields(info)), conn.stream());
        }
    }

    /// The backend's survey, or why no client's connection may ask it.
    async fn survey(&mut self) -> Result<Result<Surveyed, &'static str>, End> {
        let (control, survey) = self.control_and_survey();
        Ok(match self.meanwhile(survey.of(&control)).await? {
            Ok(Surveyed::Closes) => Err(CLOSES),
            Ok(replies) => Ok(replies),
            Err(_) => Err(NO_CONTROL),
        })
    }

    /// The survey of the session's own run. If the earlier one describes another server, so may the command table.
    async fn own_survey(&mut self, earlier: Surveyed) -> Result<Option<Surveyed>, End> {
        if earlier.fits(&self.control()) {
            return Ok(Some(earlier));
        }
        self.machine.server.table = None;
        Ok(self.survey().await?.ok())
    }

    /// Every user may send `HELLO`, which tells the id. The control connection can tell the run, if its server has a
    /// client with this id at this connection's address. Without that check it might lead to another server.
    async fn learn_without_rights(
        &mut self,
        id: Option<i64>,
        run: Option<String>,
        [hello, client]: [Value; 2],
    ) -> Result<Option<(String, i64)>, End> {
        let id = id.or_else(|| client_id(&hello));
        let (None, Some(id)) = (&run, id) else {
            return Ok(run.zip(id));
        };
        let socket = self
            .server
            .conn
            .as_ref()
            .and_then(|conn| conn.stream().tcp_socket());
        let own_address = socket.and_then(|socket| Some(socket.local_addr().ok()?.to_string()));
        let Some(address) = client_address(&client).or(own_address.as_deref()) else {
            return Ok(None);
        };
        let number = id.to_string();
        let list: [&[u8]; 4] = [b"CLIENT", b"LIST", b"ID", number.as_bytes()];
        let control = self.control();
        let asking = control.ask_all([INFO, &list]);
        let Ok([info, listed]) = self.meanwhile(asking).await? else {
            return Ok(None);
        };
        let run = run_id(&info).filter(|_| client_address(&listed) == Some(address));
        if run.is_some() {
            self.warn_if_old(&info);
        }
        Ok(run.map(|run| (run, id)))
    }

    /// The answers to the last questions. One that can't be read or doesn't come is [`Value::Null`].
    async fn answers<const N: usize>(&mut self) -> Result<[Value; N], End> {
        self.await_replies().await?;
        let mut answers = self.machine.take_answers().into_iter();
        Ok(std::array::from_fn(|_| {
            let answer = answers.next().unwrap_or_default();
            Value::read(&answer).unwrap_or(Value::Null)
        }))
    }
}

const CLOSES: &str =
    "it closes a connection that sends CLIENT ID or INFO; behind a proxy, set upstream.proof: false";
const NO_CONTROL: &str = "the gate's own connection has failed";
const NO_RIGHTS: &str = "a client's user may not send INFO; give it +info, or give the user in upstream.username \
                         +info +client|list";
const NO_ANSWER: &str = "it doesn't answer CLIENT ID and INFO like Redis 5 or later; if that can't change, set upstream.proof: false";
