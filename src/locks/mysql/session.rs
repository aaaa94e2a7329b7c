//! The statements with which a connection takes, renews and reads locks, and counts their holders. None is
//! prepared: that would need a second round trip, and the server may allow no more prepared statements.

mod queue;

use std::sync::Arc;
use std::time::Duration;

use mysql_async::prelude::{FromRow, Queryable};
use mysql_async::{Conn, DriverError, Error, Row};
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::errors::{self, is_blocked, lacks_table};
use super::facts::{Facts, STATUS, VARIABLES};
use super::login::Login;
use super::settings::{Place, Settings};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::clients::versions::ServerVersion;
use crate::clients::warnings::{warn, warn_if_old};
use crate::locks::observer::{LockState, replica};
use crate::locks::obstacle::{Obstacle, Progress};
use crate::locks::servers::within;
use crate::locks::sql::{self, About, LOGIN_MAX, Member, Role, loses_numbers, lost};
use crate::locks::{Number, Taken, Trouble};

/// One host of a lock's URL.
pub(super) struct Host {
    login: Login,
    ttl: Duration,
    /// The URL has no other host.
    is_alone: bool,
    is_original: bool,
}

pub(super) struct Session {
    link: Link,
    about: About,
    facts: Facts,
    name: String,
    ttl: Duration,
    is_alone: bool,
    /// The server is read-only, but not for this account.
    overrides_read_only: bool,
}

/// A connection whose statements run in a task, because the library can't go on after a call that was dropped.
/// If the link is dropped while it waits for a lock, the server takes it out of the queue.
struct Link {
    connection: Arc<Mutex<Conn>>,
    tasks: JoinSet<()>,
}

impl Host {
    pub(super) fn new(settings: &Settings, place: &Place, ttl: Duration) -> Host {
        Host {
            login: Login::new(settings, place, ttl),
            ttl,
            is_alone: settings.places.len() == 1,
            is_original: settings.is_original,
        }
    }

    async fn prepare(&self, mut connection: Conn, name: &str) -> Result<Session, Error> {
        let began = Instant::now();
        let seconds = self.ttl.as_millis().div_ceil(1000);
        connection
            .query_drop(format!("SET SESSION wait_timeout = {seconds}, {SETTINGS}"))
            .await?;
        let round_trip = began.elapsed();
        connection.query_drop(TRANSACTIONS).await?;
        let mut link = Link {
            connection: Arc::new(Mutex::new(connection)),
            tasks: JoinSet::new(),
        };
        let mut all: Vec<(String, Option<String>)> = Vec::new();
        for question in [VARIABLES, STATUS] {
            match link.rows(question.into()).await {
                Err(Error::Server(_forbidden)) => {}
                rows => all.extend(rows?),
            }
        }
        let facts = Facts::new(
            all.into_iter()
                .map(|(name, value)| (name, value.unwrap_or_default())),
        );
        warn_if_old(ServerVersion::of_mysql(facts.text("version")), self.shown());
        let mut about = About {
            identity: facts.identity(),
            role: facts.role(!self.is_alone && !self.is_original),
            round_trip,
            warnings: facts.warnings(self.ttl),
        };
        // With such a URL, every version takes the lock on the first server that lets it count.
        let is_frozen = self.is_original && !name.is_empty();
        let overrides_read_only = is_frozen && about.role != Role::Primary && link.may_write().await?;
        if overrides_read_only {
            about.role = Role::Primary;
            about.warnings.push(OVERRIDES.into());
        }
        Ok(Session {
            link,
            about,
            facts,
            name: name.to_owned(),
            ttl: self.ttl,
            is_alone: self.is_alone,
            overrides_read_only,
        })
    }
}

impl Member for Host {
    type Session = Session;

    const BATCH_MAX: usize = 200;

    fn shown(&self) -> String {
        match &self.login.place {
            Place::Tcp(name, port) if name.contains(':') => format!("[{name}]:{port}"),
            Place::Tcp(name, port) => format!("{name}:{port}"),
            Place::Socket(path) => path.clone(),
        }
    }

    async fn open(&self, name: &str) -> Result<Session, Trouble> {
        let connection = self.login.log_in().await?;
        within(LOGIN_MAX, self.prepare(connection, name)).await
    }
}

impl sql::Session for Session {
    fn about(&self) -> &About {
        &self.about
    }

    async fn take(&mut self, wait: bool, progress: &Progress) -> Result<Option<Taken>, Trouble> {
        if let Some(lease) = self.facts.lease().filter(|lease| *lease < self.ttl) {
            return Err(Trouble::Refused(format!(
                "the server limits wait_timeout to {lease:?}, so the lock could end before its ttl; use --ttl \
                {lease:?} at most, or raise maximum-wait-timeout"
            )));
        }
        loop {
            if !self.get_lock(wait, progress).await? {
                return Ok(None);
            }
            progress.note(Obstacle::Commit);
            if self.write(COUNT).await? {
                break;
            }
            self.release().await?;
            sql::wait_for_table(progress).await;
        }
        let asked_at = boot_now();
        let own: Option<(u64, u64, Option<String>)> = self.link.rows(self.about_lock(OWN)).await?.pop();
        let (number, clock, engine) = own.ok_or_else(|| lost(OTHER_CONNECTION))?;
        sql::warn_if_ahead(number, clock);
        if let Some(engine) = engine.filter(|engine| FORGETFUL.contains(&&*engine.to_ascii_uppercase())) {
            let setting = format!("the table fencegate_locks has the engine {engine}");
            warn(&loses_numbers(
                &setting,
                "run: ALTER TABLE fencegate_locks ENGINE=InnoDB",
            ));
        }
        Ok(Some(Taken::of(number, asked_at)))
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        let asked_at = boot_now();
        let kept = self.link.rows(self.about_lock(KEEP)).await;
        match kept.map_err(errors::at_renewal)?.pop() {
            Some((true, true)) => Ok(asked_at),
            Some((true, false)) if self.is_alone => {
                warn(
                    "the lock's server has become read-only; if another one replaces it, the lock is free there",
                );
                Ok(asked_at)
            }
            Some((true, false)) => Err(Trouble::Lost(
                "the lock's server has become read-only, and the lock is free on the next primary".into(),
            )),
            Some((false, _)) | None => Err(lost(OTHER_CONNECTION)),
        }
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        self.link.rows::<Row>(self.about_lock(RELEASE)).await?;
        Ok(())
    }

    async fn read(&mut self, locks: &[String]) -> Result<Vec<LockState>, Trouble> {
        // The row without a lock's place is there only on a primary.
        let primary = format!("SELECT NULL, 0, 0 FROM DUAL WHERE {IS_WRITABLE}");
        let each = locks
            .iter()
            .enumerate()
            .map(|(at, lock)| format!(" UNION ALL SELECT {at}, {}", self.with(STATE, lock)));
        let statement = format!("{primary}{}", each.collect::<String>());
        let mut rows = self.link.rows::<(Option<usize>, u64, bool)>(statement).await;
        if lacks_table(&rows) {
            rows = self.link.rows(primary).await;
        }
        let rows = rows?;
        if !rows.iter().any(|(at, ..)| at.is_none()) {
            return Err(replica());
        }
        let mut states = vec![LockState::Free(None); locks.len()];
        for (at, last, is_held) in rows {
            if let Some(state) = at.and_then(|at| states.get_mut(at)) {
                // After a restart, other connections get the same ids.
                *state = LockState::of(Some(Number::of(last)), is_held && last >= self.facts.started());
            }
        }
        Ok(states)
    }
}

impl Session {
    /// Writes to the table, and makes it if it is missing. False if another session is in the way.
    async fn write(&mut self, statement: &str) -> Result<bool, Trouble> {
        let mut written = self.link.query(self.about_lock(statement)).await;
        if lacks_table(&written) {
            if !self.make_table().await? {
                return Ok(false);
            }
            written = self.link.query(self.about_lock(statement)).await;
        }
        if is_blocked(&written) {
            return Ok(false);
        }
        written?;
        Ok(true)
    }

    /// False if another session is in the way.
    async fn make_table(&mut self) -> Result<bool, Trouble> {
        let made = self.link.query(TABLE.into()).await;
        if is_blocked(&made) {
            return Ok(false);
        }
        match made.map_err(Trouble::from) {
            Err(Trouble::Refused(what)) => Err(Trouble::Refused(format!(
                "{what}; to count the locks' holders a table is needed; as an administrator, run: {TABLE}"
            ))),
            made => made.map(|_| true),
        }
    }

    fn about_lock(&self, statement: &str) -> String {
        self.with(statement, &self.name)
    }

    /// Fills in the name of a lock. In hex digits it needs no escapes, whatever the character set is.
    fn with(&self, statement: &str, lock: &str) -> String {
        let digits: String = lock.bytes().map(|byte| format!("{byte:02X}")).collect();
        let name = format!("CONVERT(CONVERT(X'{digits}' {}", self.facts.conversion());
        let statement = statement.replace("{row}", ROW).replace("{clock}", CLOCK);
        statement
            .replace(
                "{is_writable}",
                if self.overrides_read_only {
                    "TRUE"
                } else {
                    IS_WRITABLE
                },
            )
            .replace("{name}", &name)
    }
}

impl Link {
    /// The server checks `read_only` before it looks for the table.
    async fn may_write(&mut self) -> Result<bool, Error> {
        match self.rows::<Row>(WRITE_NOTHING.into()).await {
            tried if lacks_table(&tried) => Ok(true),
            Err(Error::Server(_refused)) => Ok(false),
            tried => tried.map(|_| true),
        }
    }

    async fn rows<T: FromRow>(&mut self, statement: String) -> Result<Vec<T>, Error> {
        let read = |row| T::from_row_opt(row).map_err(|error| DriverError::FromRow { row: error.0 }.into());
        self.query(statement).await?.into_iter().map(read).collect()
    }

    async fn query(&mut self, statement: String) -> Result<Vec<Row>, Error> {
        while self.tasks.try_join_next().is_some() {}
        let mut connection = Arc::clone(&self.connection).lock_owned().await;
        let (answer, answered) = oneshot::channel();
        self.tasks
            .spawn(async move { drop(answer.send(connection.query::<Row, _>(statement).await)) });
        answered.await.map_err(|_| DriverError::ConnectionClosed)?
    }
}

/// These replace what the server, the account or `init_connect` has set. In a time zone with summer time, the
/// clock would be wrong for an hour. Only MySQL runs `/*!50708 … */`, and only MariaDB `/*M! … */`.
const SETTINGS: &str = "autocommit = 1, sql_mode = '', time_zone = '+00:00', sql_safe_updates = 0, \
    sql_big_selects = 1, sql_select_limit = 1000000, lock_wait_timeout = 2, innodb_lock_wait_timeout = 1 \
    /*!50708 , max_execution_time = 0 */ /*M!100101 , max_statement_time = 0 */";
const TRANSACTIONS: &str =
    "COMMIT AND NO CHAIN NO RELEASE; SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ WRITE";

/// MySQL ignores the letter case in the names of locks, and MariaDB doesn't.
const ROW: &str = "CAST(/*!50700 LOWER */({name}) AS BINARY)";
const CLOCK: &str = "FLOOR(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000)";
const IS_WRITABLE: &str = "@@read_only IN ('0', 'OFF')";

const KEEP: &str = "SELECT IS_USED_LOCK({name}) <=> CONNECTION_ID(), {is_writable}";
const RELEASE: &str = "DO RELEASE_LOCK({name})";

const TABLE: &str = "CREATE TABLE IF NOT EXISTS fencegate_locks \
    (name VARBINARY(255) PRIMARY KEY, epoch BIGINT UNSIGNED NOT NULL, connection BIGINT UNSIGNED NOT NULL) ENGINE=InnoDB";
const COUNT: &str = "INSERT INTO fencegate_locks VALUES ({row}, {clock}, CONNECTION_ID()) \
    ON DUPLICATE KEY UPDATE epoch = GREATEST(epoch + 1, {clock}), connection = CONNECTION_ID()";
/// The number that this connection has counted, the clock, and the table's engine. A connection that has lost
/// the lock gets no row, so it never reads its successor's number. `read_only` doesn't stop an administrator's
/// account from counting.
const OWN: &str = "SELECT epoch, CAST({clock} AS UNSIGNED), (SELECT MAX(engine) FROM information_schema.tables \
    WHERE table_schema = DATABASE() AND table_name = 'fencegate_locks') FROM fencegate_locks \
    WHERE name = {row} AND connection = CONNECTION_ID() AND IS_USED_LOCK({name}) = CONNECTION_ID() AND {is_writable}";
/// The last number, and whether the connection that it was given to still holds the lock.
const STATE: &str = "epoch, connection <=> IS_USED_LOCK({name}) FROM fencegate_locks WHERE name = {row}";

const WRITE_NOTHING: &str = "UPDATE fencegate_locks SET epoch = 0 WHERE FALSE";

const OVERRIDES: &str = "the lock is on a server with read_only, because this account may write there; it \
    excludes no holder on the primary. Use an account without that right, or --name, for all holders at once";
const FORGETFUL: [&str; 2] = ["MEMORY", "MYISAM"];
const OTHER_CONNECTION: &str =
    "a different connection answered, or the server has become read-only; is there a proxy in front of it?";
