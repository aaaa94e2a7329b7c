//! The control connection: the gate's own connection to the server. The gate uses it to read the server's
//! command table, to ask for the keys of a command if the table can't tell them, and to unblock clients.
//!
//! Each core has one for each address and login (`controls.rs`). The command table is discarded with the connection, because a
//! server that was restarted may have other commands.
//!
//! Behind one address, a load balancer can lead two connections to two servers. So a question for a session only
//! goes to the session's run of the server, if the runs of both connections are known.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Mutex;
use tokio::time::timeout;

use super::error_reply::ErrorReply;
use super::link::OwnUser;
use super::run::{INFO, run_id};
use super::tables;
use super::{Settings, User};
use crate::base::{Buf, Reason};
use crate::clients::redis::Decoder;
use crate::config::Listener;
use crate::decide::rules::redis::Table;
use crate::gate::upstream::{Amiss, Conn, NoConn, Pool, Route, Slots, Use};
use crate::marks::keeper::Flight;
use crate::observe::paced;
use crate::wire::resp::{Value, write_command};

/// The control connection of one core to one server.
#[derive(Clone, Debug)]
pub struct Control {
    line: Arc<Line>,
    /// The `run_id` of the server that has to answer.
    run: Option<Arc<str>>,
}

/// What the clones of a [`Control`] share.
#[derive(Debug)]
struct Line {
    pool: Pool,
    user: OwnUser,
    patience: Duration,
    /// Taken out while a question is under way: see [`Control::in_time`].
    connection: Mutex<Option<OpenConnection>>,
}

/// An authenticated connection, and the command table that the server sent on it.
#[derive(Debug)]
struct OpenConnection {
    conn: Conn,
    table: Arc<Table>,
    read_at: Instant,
    /// When the last `PING` was sent that the server has answered.
    pinged_at: Option<Instant>,
    run: Run,
}

/// The `run_id` of a connection's server.
#[derive(Debug)]
enum Run {
    NotAsked,
    Is(String),
    /// The gate's user may not ask, so only the address counts.
    Hidden,
}

/// Why the server could not be asked.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// The server can't be connected.
    #[error(transparent)]
    NoConn(#[from] NoConn),
    /// The server has not answered. It may be busy with another client's slow command.
    #[error("the store has not answered the gate's own question within {0:?}")]
    Late(Duration),
    /// The connection broke, or the answer can't be read.
    #[error("asking the store failed: {0}")]
    Broken(#[from] io::Error),
    /// A Redis server does not answer like this.
    #[error("the store's answer to {what} doesn't look like the answer of a Redis server")]
    NoServer {
        /// What was asked.
        what: &'static str,
    },
    /// A new connection doesn't lead to the server of the session.
    #[error("another server answers at the address of this connection's server; connect again")]
    OtherServer,
    /// The server refuses the question.
    #[error("the store refuses {what}: {text}{advice}")]
    Refused {
        /// What was asked.
        what: &'static str,
        /// The server's error.
        text: String,
        /// What to do about it, if that is known.
        advice: &'static str,
    },
}

impl ControlError {
    /// The refusal of a command that needed the answer.
    pub(super) fn refusal(&self) -> ErrorReply {
        let is_misconfigured = match self {
            ControlError::NoServer { .. } => true,
            ControlError::Refused { text, .. } => lacks_rights(text.as_bytes()),
            ControlError::NoConn(_)
            | ControlError::Late(_)
            | ControlError::Broken(_)
            | ControlError::OtherServer => false,
        };
        ErrorReply {
            is_misconfigured,
            ..ErrorReply::new(Reason::UpstreamUnreachable, self.to_string())
        }
    }

    /// The same for people who configure the gate. `secured`: the gate speaks TLS to the server.
    pub fn into_amiss(self, secured: bool) -> Amiss {
        let advice = match self {
            ControlError::NoConn(NoConn::Unreachable(error)) => return Amiss::unreachable(error, secured),
            ControlError::Broken(_) | ControlError::NoServer { .. } => {
                "; upstream.url has to lead to a Redis server; if the server uses TLS, set upstream.tls"
            }
            ControlError::Late(_) => {
                "; does upstream.url lead to a Redis server? If the server is only busy, the gate waits for it"
            }
            ControlError::NoConn(NoConn::Full) | ControlError::OtherServer | ControlError::Refused { .. } => {
                ""
            }
        };
        Amiss {
            problem: self.into(),
            advice,
        }
    }
}

/// A larger answer is an error.
const ANSWER_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A command that the table lacks may be new on the server. Then the table is read again, but only if it is
/// older than this.
const TABLE_AGE_MIN: Duration = Duration::from_secs(1);
/// How long an open connection may take to answer. After that a new one is tried, because the old one may be dead.
const SILENCE_MAX: Duration = Duration::from_secs(5);

impl Control {
    /// Makes a control connection to a listener's server. It is opened for the first question. Each question
    /// may take as long as `patience`, and that includes the wait for earlier questions.
    #[must_use]
    pub fn new(
        listener: &Listener,
        route: Option<&Arc<Route>>,
        settings: &Settings,
        patience: Duration,
    ) -> Control {
        Control::over(
            Control::pool(listener).along(route),
            OwnUser::of(listener, settings),
            patience,
        )
    }

    /// It doesn't share the slots of the clients, because it must not wait until a client's connection ends.
    pub(super) fn pool(listener: &Listener) -> Pool {
        Pool::new(listener, Slots::new(1))
    }

    /// Like [`Control::new`], with a pool from [`Control::pool`].
    pub(super) fn over(pool: Pool, user: OwnUser, patience: Duration) -> Control {
        let line = Arc::new(Line {
            pool,
            user,
            patience,
            connection: Mutex::new(None),
        });
        Control { line, run: None }
    }

    /// Its questions fail if they can't reach the server with this `run_id`.
    pub(super) fn for_run(self, run: Option<Arc<str>>) -> Control {
        Control { run, ..self }
    }

    /// Whether an answer of the server with this `run_id` will do.
    pub(super) fn accepts(&self, run: &str) -> bool {
        self.run.as_deref().is_none_or(|wanted| wanted == run)
    }

    /// The command table of the server that runs now. It is right for every connection that was open before
    /// this call, if it leads to the same address.
    ///
    /// # Errors
    /// [`ControlError`].
    pub async fn table(&self) -> Result<Arc<Table>, ControlError> {
        self.read_table(false).await
    }

    /// The same, but the table is read again, unless that was done a moment ago.
    ///
    /// # Errors
    /// [`ControlError`].
    pub async fn newer_table(&self) -> Result<Arc<Table>, ControlError> {
        self.read_table(true).await
    }

    async fn read_table(&self, anew: bool) -> Result<Arc<Table>, ControlError> {
        let called_at = Instant::now();
        self.in_time(async {
            let mut held = self.line.connection.lock().await;
            if let Some(mut connection) = held.take()
                && self.fits(&mut connection).await
                && match anew {
                    true => connection.read_at.elapsed() < TABLE_AGE_MIN,
                    // Only a restart takes commands away, and this is the run that has the session.
                    false if self.run.is_some() && matches!(connection.run, Run::Is(_)) => true,
                    // Clients that connect together share a `PING`.
                    false => connection.pinged_at > Some(called_at) || is_alive(&mut connection).await,
                }
            {
                return Ok(Arc::clone(&held.insert(connection).table));
            }
            // The old connection is dropped before this, because there is only one slot.
            let connection = self.open().await?;
            Ok(Arc::clone(&held.insert(connection).table))
        })
        .await
    }

    /// Ends the blocking command of a client with an error. Nothing happens if the client is not in one.
    ///
    /// # Errors
    /// [`ControlError`].
    pub async fn unblock(&self, client: i64) -> Result<(), ControlError> {
        let id = client.to_string();
        let question: [&[u8]; 4] = [b"CLIENT", b"UNBLOCK", id.as_bytes(), b"ERROR"];
        match self.exchange(&question).await? {
            Value::Integer(_unblocked) => Ok(()),
            answer => Err(refused("CLIENT UNBLOCK", &answer)),
        }
    }

    /// Whether the gate's user may run this harmless command. The server checks that when it queues the command, so
    /// it runs only if the user may not begin a transaction.
    pub(super) async fn may_run(&self, command: &[&[u8]]) -> Result<bool, ControlError> {
        self.in_time(async {
            let mut held = self.line.connection.lock().await;
            let mut connection = match held.take() {
                Some(connection) => connection,
                None => self.open().await?,
            };
            let answers = exchange_all(&mut connection.conn, [&[b"MULTI"], command, &[b"DISCARD"]]).await?;
            let [began, is_allowed, ended] = answers.map(|answer| !matches!(answer, Value::Error(_)));
            // In an open transaction, later questions would only be queued.
            *held = (ended || !began).then_some(connection);
            Ok(is_allowed)
        })
        .await
    }

    /// Asks on a connection of its own, which is closed after the answer.
    pub(super) async fn ask_once(&self, question: &[&[u8]]) -> Result<Value, ControlError> {
        self.in_time(async {
            let mut conn = self.logged_in().await?;
            let answer = exchange(&mut conn, question).await?;
            conn.close();
            Ok(answer)
        })
        .await
    }

    /// Closes the connection.
    pub fn close(&self) {
        if let Ok(mut held) = self.line.connection.try_lock()
            && let Some(connection) = held.take()
        {
            connection.conn.close();
        }
    }

    pub(super) async fn exchange(&self, question: &[&[u8]]) -> Result<Value, ControlError> {
        let [answer] = self.ask_all([question]).await?;
        Ok(answer)
    }

    /// Asks on the open connection. If that fails, it asks again on a new one: a server may close a
    /// connection that was idle. All answers come from one connection.
    pub(super) async fn ask_all<const N: usize>(
        &self,
        questions: [&[&[u8]]; N],
    ) -> Result<[Value; N], ControlError> {
        self.in_time(async {
            let mut held = self.line.connection.lock().await;
            if let Some(mut connection) = held.take()
                && self.fits(&mut connection).await
                && let Some(Ok(answers)) = unless_silent(exchange_all(&mut connection.conn, questions)).await
            {
                *held = Some(connection);
                return Ok(answers);
            }
            let mut connection = self.open().await?;
            let answers = exchange_all(&mut connection.conn, questions).await?;
            *held = Some(connection);
            Ok(answers)
        })
        .await
    }

    /// While a question is under way, the connection is taken out of `self.line.connection`. After an error or a
    /// timeout it is dropped. If it went back, the next question would read this question's answer.
    pub(super) async fn in_time<T>(
        &self,
        question: impl Future<Output = Result<T, ControlError>>,
    ) -> Result<T, ControlError> {
        let answered = timeout(self.line.patience, question).await;
        answered.unwrap_or(Err(ControlError::Late(self.line.patience)))
    }

    async fn logged_in(&self) -> Result<Conn, ControlError> {
        let mut conn = self.line.pool.connect(Use::Other, self.line.patience).await?;
        if let Some(user) = self.line.user.current() {
            log_in(&mut conn, &user).await?;
        }
        Ok(conn)
    }

    async fn open(&self) -> Result<OpenConnection, ControlError> {
        let mut conn = self.logged_in().await?;
        let answer = exchange(&mut conn, &[b"COMMAND"]).await?;
        let table = tables::read(&answer).ok_or_else(|| refused("COMMAND", &answer))?;
        tracing::debug!(commands = table.len(), "the store's commands are read");
        let mut connection = OpenConnection {
            conn,
            table: Arc::new(table),
            read_at: Instant::now(),
            pinged_at: None,
            run: Run::NotAsked,
        };
        self.check_run(&mut connection).await?;
        Ok(connection)
    }

    /// Whether an older connection leads to the server that has to answer.
    async fn fits(&self, connection: &mut OpenConnection) -> bool {
        matches!(unless_silent(self.check_run(connection)).await, Some(Ok(())))
    }

    /// It only asks if a session's run is known. So a proxy that closes a connection for `INFO` is never asked.
    async fn check_run(&self, connection: &mut OpenConnection) -> Result<(), ControlError> {
        if self.run.is_some() && matches!(connection.run, Run::NotAsked) {
            let info = exchange(&mut connection.conn, INFO).await?;
            connection.run = match run_id(&info) {
                Some(run) => Run::Is(run),
                None if info.has_code("NOPERM") => Run::Hidden,
                None => return Err(refused("INFO", &info)),
            };
        }
        match &connection.run {
            Run::Is(run) if !self.accepts(run) => Err(ControlError::OtherServer),
            Run::Is(_) | Run::Hidden | Run::NotAsked => Ok(()),
        }
    }
}

/// Logs in on a new connection.
///
/// # Errors
/// [`ControlError`].
pub async fn log_in(conn: &mut Conn, user: &User) -> Result<(), ControlError> {
    let Value::Error(text) = exchange(conn, &user.auth()).await? else {
        return Ok(());
    };
    // Only the error's code is kept, because a server that doesn't know AUTH repeats its arguments.
    let code = text.iter().copied().take_while(u8::is_ascii_uppercase);
    Err(ControlError::Refused {
        what: "AUTH",
        text: code.take(20).map(char::from).collect(),
        advice: "; check the gate's username and password_file",
    })
}

/// Whether the server behind an older connection answers on it.
async fn is_alive(connection: &mut OpenConnection) -> bool {
    let sent_at = Instant::now();
    let answer = unless_silent(exchange(&mut connection.conn, &[b"PING"])).await;
    connection.pinged_at = matches!(answer, Some(Ok(_))).then_some(sent_at);
    connection.pinged_at.is_some()
}

/// Waits for an answer on an older connection. After `None` the caller has to drop that connection.
async fn unless_silent<T>(answer: impl Future<Output = T>) -> Option<T> {
    let answer = timeout(SILENCE_MAX, answer).await.ok();
    if answer.is_none() {
        paced!(
            info,
            "the store has been silent on the gate's own connection for 5s; the gate opens a new one"
        );
    }
    answer
}

/// Asks all questions in one round trip.
async fn exchange_all<const N: usize>(conn: &mut Conn, questions: [&[&[u8]]; N]) -> io::Result<[Value; N]> {
    let mut outbox = Buf::default();
    for question in questions {
        write_command(outbox.end(), question.iter().copied());
    }
    // The gate's questions change nothing that is fenced.
    conn.send_whole(&mut Flight::unfenced(), &mut outbox).await?;
    let mut answers = [const { Value::Null }; N];
    for answer in &mut answers {
        *answer = read_answer(conn).await?;
    }
    Ok(answers)
}

async fn exchange(conn: &mut Conn, words: &[&[u8]]) -> io::Result<Value> {
    let [answer] = exchange_all(conn, [words]).await?;
    Ok(answer)
}

async fn read_answer(conn: &mut Conn) -> io::Result<Value> {
    let mut decoder = Decoder::default();
    loop {
        let taken = decoder.take(&mut conn.inbox, ANSWER_BYTES_MAX);
        if let Some(answer) = taken.map_err(io::Error::other)? {
            return Ok(answer);
        }
        conn.read_more().await?;
    }
}

fn refused(what: &'static str, answer: &Value) -> ControlError {
    let Value::Error(text) = answer else {
        return ControlError::NoServer { what };
    };
    ControlError::Refused {
        what,
        text: String::from_utf8_lossy(text).chars().take(200).collect(),
        advice: match lacks_rights(text) {
            true => "; give upstream a username and a password_file of a user who may run this command",
            false => "",
        },
    }
}

/// Reads the code of the server's error.
fn lacks_rights(error: &[u8]) -> bool {
    let codes = [&b"NOAUTH"[..], b"NOPERM", b"WRONGPASS"];
    codes.iter().any(|code| error.starts_with(code))
}
