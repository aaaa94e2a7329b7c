//! A lock in PostgreSQL: an advisory lock of a session, and a row that counts the lock's holders.
//!
//! The lock belongs to the session. `idle_session_timeout` gives it a lease: the server ends a session that
//! is silent for so long, and the lock with it. The number is committed before the work begins: a number that
//! was rolled back with a lost connection would go to the next holder too. It is the last number plus one, or
//! the server's time in microseconds if that is larger. So a server that lost the last commits in a failover
//! doesn't go back, as far as the servers' clocks agree.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Config, Error, NoTls};

use super::observer::{LockState, Observer, replica};
use super::servers::{PATIENCE, Servers, within};
use super::url::{Form, Url, name_and_port};
use super::{Doing, LockClient, Number, OBSERVER_TTL, Service, Taken, Trouble, password, variable};
use crate::base::clock::boot_now;
use crate::base::{Buf, Moment, TokenFormat};
use crate::net::{ClientFiles, ClientTls, Duplex, Stream, dial};

pub(super) const SERVICE: Service = Service {
    schemes: &["postgres", "postgresql"],
    port: 5432,
    form: Form::Database,
    example: "postgres://USER@HOST/DATABASE?lock=NAME",
    password: "PGPASSWORD or ~/.pgpass",
    open: |url, ttl, warnings| Ok(Box::new(PostgresLock::new(url, ttl, warnings)?)),
    observe: |url| Ok(Box::new(PostgresLock::new(url, OBSERVER_TTL, &mut Vec::new())?)),
    format: TokenFormat::Integer,
    open_barrier: None,
};

/// A lock in PostgreSQL.
struct PostgresLock {
    servers: Servers<Server>,
    name: String,
    session: Option<Session>,
}

/// How a client connects to one server and logs in.
pub struct Server {
    pub(crate) config: Config,
    tls: Option<ClientTls>,
}

/// A connection to a server. When it is dropped, the server ends the session and gives the lock back.
struct Session {
    client: Client,
    /// The advisory lock's key.
    key: i64,
    /// The session still waits for the lock, and can't answer anything else.
    waits: bool,
    _connection: JoinSet<()>,
}

impl PostgresLock {
    fn new(url: &Url, ttl: Duration, warnings: &mut Vec<String>) -> Result<PostgresLock, String> {
        let [mode, root] = url.options(["sslmode", "sslrootcert"])?;
        let mode = mode.map(str::to_owned).or_else(|| variable("PGSSLMODE"));
        let secure = match mode.as_deref() {
            None | Some("disable" | "allow" | "prefer") => false,
            // The client checks the certificate in all of these modes.
            Some("require" | "verify-ca" | "verify-full") => true,
            Some(other) => {
                return Err(format!("sslmode={other} is unknown; use disable or verify-full"));
            }
        };
        let files = || ClientFiles {
            ca: root
                .map(PathBuf::from)
                .or_else(|| variable("PGSSLROOTCERT").map(PathBuf::from)),
            pair: None,
            alpn: Some("postgresql"),
        };
        let user = url
            .user
            .clone()
            .or_else(|| variable("PGUSER"))
            .or_else(|| variable("USER"));
        let user = user.ok_or("the lock's URL lacks the user, as postgres://me@db/app?lock=nightly")?;
        let database = if url.database.is_empty() {
            &user
        } else {
            &url.database
        };
        let known = url.password().or_else(|| variable("PGPASSWORD"));
        let pgpass = match &known {
            Some(_) => None,
            None => {
                let path = variable("PGPASSFILE").map_or_else(|| password::at_home(".pgpass"), PathBuf::from);
                password::private(&path, warnings)
            }
        };
        let mut servers = Vec::new();
        for host in &url.hosts {
            let (name, port) = name_and_port(host)?;
            let mut config = Config::new();
            config
                .user(&user)
                .dbname(database)
                .application_name("fencegate hold");
            // A pooler that shares sessions refuses these options.
            config.options(format!(
                "-c idle_session_timeout={} -c synchronous_commit=on -c statement_timeout=0 -c lock_timeout=0",
                ttl.as_millis()
            ));
            let filed =
                || password::in_pgpass(pgpass.as_deref()?, [name, &port.to_string(), database, &user]);
            if let Some(password) = known.clone().or_else(filed) {
                config.password(password);
            }
            let tls = secure.then(|| ClientTls::load(files(), name)).transpose();
            let tls = tls.map_err(|error| format!("sslmode: {error}"))?;
            servers.push((host.clone(), Server { config, tls }));
        }
        Ok(PostgresLock {
            servers: Servers::new(servers),
            name: url.name.clone(),
            session: None,
        })
    }

    /// A new session with one of the servers.
    async fn connect(&mut self) -> Result<Session, Trouble> {
        let name = &self.name;
        let open = async |host: &str, server: &mut Server| server.open(host, name).await;
        self.servers.ask(open).await
    }
}

impl LockClient for PostgresLock {
    async fn take(&mut self, wait: bool) -> Result<Option<Taken>, Trouble> {
        // A call that was dropped may have left a session that still waits.
        self.release().await?;
        let connected = self.connect().await?;
        let session = self.session.insert(connected);
        let taken = session.take(wait).await;
        if !matches!(taken, Ok(Some(_))) {
            self.session = None;
        }
        // A standby gives the lock, but can't count.
        taken.inspect_err(|_| self.servers.skip())
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        let lost = |why: &str| Trouble::Lost(format!("the session that holds the lock has ended: {why}"));
        let session = self.session.as_ref().ok_or_else(|| lost("it was never opened"))?;
        let asked_at = boot_now();
        // The lock lives in this session alone, so there is no other way to ask if the answer is late.
        let kept = session.client.query_typed_one(KEEP, &[]).await;
        let kept = kept.map_err(|error| lost(&text_of(&error)))?;
        match kept.get(0) {
            true => Ok(asked_at),
            false => Err(lost(
                "a different session answered; is there a pooler in front of the server?",
            )),
        }
    }

    fn is_cut(&self) -> bool {
        self.session
            .as_ref()
            .is_some_and(|session| session.client.is_closed())
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        let Some(session) = self.session.take() else {
            return Ok(());
        };
        if session.waits {
            // Without this the server would go on waiting, take the lock, and only then notice that the
            // client has gone.
            let (host, server) = self.servers.present();
            let cancelling = async {
                let stream = server.connect(host).await?;
                let token = session.client.cancel_token();
                Ok(token.cancel_query_raw(stream, NoTls).await?)
            };
            return timeout(PATIENCE, cancelling).await.unwrap_or(Ok(()));
        }
        session.client.query_typed(RELEASE, &[]).await?;
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        let session = match self.session.take().filter(|session| !session.waits) {
            Some(session) => session,
            None => self.connect().await?,
        };
        let asked = session
            .client
            .query_typed_opt(HOLDER, &[(&session.key, Type::INT8)])
            .await;
        let found = match asked {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => None,
            asked => asked?,
        };
        self.session = Some(session);
        Ok(found.map(|row| Number::of(row.get::<_, i64>(0).unsigned_abs())))
    }
}

impl Observer for PostgresLock {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> Doing<'a, Vec<LockState>> {
        Box::pin(async move {
            let session = match self.session.take() {
                Some(session) => session,
                None => self.connect().await?,
            };
            let states = within(PATIENCE, session.states(locks))
                .await
                .inspect_err(|_| self.servers.skip())?;
            self.session = Some(session);
            Ok(states)
        })
    }

    fn batch_max(&self) -> usize {
        2000
    }
}

/// The first server of a URL, without the session options of a lock.
pub(super) fn server(url: &Url, warnings: &mut Vec<String>) -> Result<Server, String> {
    let mut server = PostgresLock::new(url, OBSERVER_TTL, warnings)?
        .servers
        .into_present();
    server.config.options("").application_name("fencegate bypass");
    Ok(server)
}

impl Server {
    /// A connection that speaks PostgreSQL's protocol, inside TLS if that is wanted.
    pub(crate) async fn connect(&self, host: &str) -> io::Result<Duplex> {
        let mut socket = dial(host).await?;
        socket.set_nodelay(true)?;
        let Some(tls) = &self.tls else {
            return Ok(Duplex::new(Stream::tcp(socket), Buf::default()));
        };
        socket.write_all(&TLS_REQUEST).await?;
        if socket.read_u8().await? != b'S' {
            return Err(io::Error::new(
                io::ErrorKind::Unsupported,
                "the server offers no TLS",
            ));
        }
        Ok(Duplex::new(tls.connect(socket).await?, Buf::default()))
    }

    /// A session for the lock `name`.
    async fn open(&self, host: &str, name: &str) -> Result<Session, Trouble> {
        let stream = self.connect(host).await?;
        let (client, connection) = self.config.connect_raw(stream, NoTls).await?;
        let mut tasks = JoinSet::new();
        tasks.spawn(async { drop(connection.await) });
        let key = match name.parse() {
            Ok(number) => number,
            Err(_) => {
                let hash = "SELECT hashtextextended($1, 0)";
                client.query_typed_one(hash, &[(&name, Type::TEXT)]).await?.get(0)
            }
        };
        Ok(Session {
            client,
            key,
            waits: false,
            _connection: tasks,
        })
    }
}

impl Session {
    async fn states(&self, locks: &[String]) -> Result<Vec<LockState>, Trouble> {
        if self
            .client
            .query_typed_one("SELECT pg_is_in_recovery()", &[])
            .await?
            .get(0)
        {
            return Err(replica());
        }
        let keys: Vec<Option<i64>> = locks.iter().map(|lock| lock.parse().ok()).collect();
        let rows = match self
            .client
            .query_typed(STATES, &[(&locks, Type::TEXT_ARRAY), (&keys, Type::INT8_ARRAY)])
            .await
        {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => {
                return Ok(vec![LockState::Free(None); locks.len()]);
            }
            rows => rows?,
        };
        let number = |last: i64| Number::of(last.unsigned_abs());
        Ok(rows
            .iter()
            .map(|row| LockState::of(row.get::<_, Option<i64>>(0).map(number), row.get(1)))
            .collect())
    }

    async fn take(&mut self, wait: bool) -> Result<Option<Taken>, Trouble> {
        self.waits = wait;
        let take = if wait { WAIT } else { TRY };
        let answer = self
            .client
            .query_typed_one(take, &[(&self.key, Type::INT8)])
            .await;
        self.waits = false;
        let answer = answer?;
        if answer.get(0) {
            return Err(Trouble::Refused(
                "this new session holds locks already: a pooler shares it with others; connect to PostgreSQL itself".into(),
            ));
        }
        if !answer.get::<_, bool>(1) {
            return Ok(None);
        }
        let asked_at = boot_now();
        let number = match self.count().await {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => {
                self.make_table().await?;
                self.count().await?
            }
            counted => counted?,
        };
        Ok(Some(Taken::of(number, asked_at)))
    }

    async fn make_table(&self) -> Result<(), Trouble> {
        match self.client.batch_execute(TABLE).await {
            // Another holder makes the table at the same moment.
            Err(error) if error.code() == Some(&SqlState::UNIQUE_VIOLATION) => Ok(()),
            Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                Err(Trouble::Refused(format!(
                    "the user may not make the table that counts the locks' holders; as an administrator, run: {TABLE}; \
                    GRANT SELECT, INSERT, UPDATE ON fencegate_locks TO PUBLIC"
                )))
            }
            made => Ok(made?),
        }
    }

    /// Counts this session as a holder, and returns its number.
    async fn count(&self) -> Result<u64, Error> {
        let row = self
            .client
            .query_typed_one(COUNT, &[(&self.key, Type::INT8)])
            .await?;
        Ok(row.get::<_, i64>(0).unsigned_abs())
    }
}

impl From<Error> for Trouble {
    fn from(error: Error) -> Trouble {
        let text = text_of(&error);
        let Some(code) = error.code() else {
            return Trouble::Away(text);
        };
        match code.code() {
            "42704" => Trouble::Refused(format!("{text} (PostgreSQL 14 or newer is needed)")),
            // A standby, which can only be read.
            "25006" => Trouble::Away(text),
            // The connection, the server's resources, an operator, the system.
            code if ["08", "53", "57", "58"].contains(&&code[..2]) => Trouble::Away(text),
            _ => Trouble::Refused(format!("PostgreSQL refuses: {text}")),
        }
    }
}

/// The library's own text is short. The server's is in the error's source.
fn text_of(error: &Error) -> String {
    match (error.as_db_error(), std::error::Error::source(error)) {
        (Some(error), _) => error.message().to_owned(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

/// The message that asks for TLS.
const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// Whether the session held a lock before, and whether it has this one now. One statement, so that no pooler
/// can split it.
const TRY: &str = "WITH before AS MATERIALIZED
    (SELECT count(*) > 0 AS held FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid())
    SELECT held, CASE WHEN held THEN false ELSE pg_try_advisory_lock($1) END FROM before";
const WAIT: &str = "WITH before AS MATERIALIZED
    (SELECT count(*) > 0 AS held FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid())
    SELECT held, CASE WHEN held THEN false ELSE pg_advisory_lock($1)::text IS NOT NULL END FROM before";
const KEEP: &str =
    "SELECT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid() AND granted)";
const RELEASE: &str = "SELECT pg_advisory_unlock_all()";

const TABLE: &str = "CREATE TABLE IF NOT EXISTS fencegate_locks (lock bigint PRIMARY KEY, epoch bigint NOT NULL, pid integer NOT NULL)";
const COUNT: &str = "INSERT INTO fencegate_locks AS last (lock, epoch, pid)
    VALUES ($1, (extract(epoch FROM clock_timestamp()) * 1000000)::bigint, pg_backend_pid())
    ON CONFLICT (lock) DO UPDATE SET epoch = greatest(last.epoch + 1, excluded.epoch), pid = excluded.pid
    RETURNING epoch";
/// The last number, if the session that it was given to still holds the lock.
const HOLDER: &str = "SELECT epoch FROM fencegate_locks JOIN pg_locks USING (pid)
    WHERE lock = $1 AND locktype = 'advisory' AND granted AND objsubid = 1
    AND (classid::bigint << 32 | objid::bigint) = $1";

/// For each lock its last number, and whether the session that it was given to still holds the lock.
const STATES: &str =
    "SELECT epoch, ((lock, pid) IN (SELECT classid::bigint << 32 | objid::bigint, pid FROM pg_locks
        WHERE locktype = 'advisory' AND granted AND objsubid = 1)) IS TRUE
    FROM unnest($1, $2) WITH ORDINALITY AS asked (name, key, place)
    LEFT JOIN fencegate_locks ON lock = coalesce(key, hashtextextended(name, 0)) ORDER BY place";
