//! A lock in MySQL or MariaDB: `GET_LOCK` of a connection, and a row that counts the lock's holders.
//!
//! The lock belongs to the connection. `wait_timeout` gives it a lease: the server ends a connection that is
//! silent for so long, and the lock with it. The number is the last number plus one, or the server's time in
//! microseconds if that is larger. So a replica that lacks the last numbers doesn't go back, as far as the
//! servers' clocks agree.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error, Opts, OptsBuilder, SslOpts};

use super::observer::{LockState, Observer, replica};
use super::servers::{PATIENCE, Servers, within};
use super::url::{Form, Url, name_and_port};
use super::{Doing, LockClient, Number, OBSERVER_TTL, Service, Taken, Trouble, password, variable};
use crate::base::clock::boot_now;
use crate::base::{Moment, TokenFormat};
use crate::net::dial_with;

pub(super) const SERVICE: Service = Service {
    schemes: &["mysql", "mariadb"],
    port: 3306,
    form: Form::Database,
    example: "mysql://USER@HOST/DATABASE?lock=NAME",
    password: "MYSQL_PWD or ~/.my.cnf",
    open: |url, ttl, warnings| Ok(Box::new(MysqlLock::new(url, ttl, warnings)?)),
    observe: |url| Ok(Box::new(MysqlLock::new(url, OBSERVER_TTL, &mut Vec::new())?)),
    format: TokenFormat::Integer,
    open_barrier: None,
};

/// A lock in MySQL.
struct MysqlLock {
    servers: Servers<Opts>,
    name: String,
    /// The connection that holds the lock.
    connection: Option<Conn>,
}

impl MysqlLock {
    fn new(url: &Url, ttl: Duration, warnings: &mut Vec<String>) -> Result<MysqlLock, String> {
        if url.database.is_empty() {
            return Err("the lock's URL lacks the database, as mysql://me@db/app?lock=nightly".into());
        }
        let [mode, authority] = url.options(["ssl-mode", "ssl-ca"])?;
        let tls = match mode {
            None | Some("DISABLED" | "PREFERRED") => None,
            // The client checks the certificate in all of these modes.
            Some("REQUIRED" | "VERIFY_CA" | "VERIFY_IDENTITY") => {
                let authority = authority.map(|path| PathBuf::from(path).into());
                Some(SslOpts::default().with_root_certs(authority.into_iter().collect()))
            }
            Some(other) => {
                return Err(format!(
                    "ssl-mode={other} is unknown; use DISABLED or VERIFY_IDENTITY"
                ));
            }
        };
        let my_cnf = password::private(&password::at_home(".my.cnf"), warnings);
        let filed = |key| password::in_my_cnf(my_cnf.as_deref()?, key);
        let user = url
            .user
            .clone()
            .or_else(|| filed("user"))
            .or_else(|| variable("USER"));
        let password = url
            .password()
            .or_else(|| variable("MYSQL_PWD"))
            .or_else(|| filed("password"));
        let mut servers = Vec::new();
        for host in &url.hosts {
            let (name, port) = name_and_port(host)?;
            let options = OptsBuilder::default()
                .ip_or_hostname(name)
                .tcp_port(port)
                .user(user.clone())
                .pass(password.clone())
                .db_name(Some(&url.database))
                .prefer_socket(false)
                .ssl_opts(tls.clone())
                .init(vec![format!(
                    "SET SESSION autocommit = 1, wait_timeout = {}",
                    ttl.as_millis().div_ceil(1000)
                )]);
            servers.push((host.clone(), options.into()));
        }
        Ok(MysqlLock {
            servers: Servers::new(servers),
            name: url.name.clone(),
            connection: None,
        })
    }

    /// A new connection to one of the servers.
    async fn connect(&mut self) -> Result<Conn, Trouble> {
        let connect = async |_: &str, options: &mut Opts| log_in(options.clone()).await;
        self.servers.ask(connect).await
    }
}

/// Logs in at the first of the server's addresses that answers. The library would wait for a silent one.
async fn log_in(options: Opts) -> Result<Conn, Trouble> {
    let attempt = |address: SocketAddr| {
        let options = OptsBuilder::from_opts(options.clone()).resolved_ips(Some([address.ip()]));
        async {
            match Conn::new(options).await {
                Err(error @ Error::Io(_)) => Err(error),
                answered => Ok(answered),
            }
        }
    };
    let host = options.ip_or_hostname().trim_matches(['[', ']']);
    Ok(dial_with((host, options.tcp_port()), PATIENCE, attempt).await??)
}

impl LockClient for MysqlLock {
    async fn take(&mut self, wait: bool) -> Result<Option<Taken>, Trouble> {
        self.connection = None;
        // If this call is dropped while it waits for the lock, the connection closes, and the server takes it
        // out of the queue.
        let mut connection = self.connect().await?;
        let seconds = if wait { WAIT_SECONDS } else { 0 };
        let got = loop {
            let asked = connection.exec_first(TAKE, (&self.name, &self.name, seconds));
            match asked.await?.flatten() {
                Some(0) if wait => {}
                got => break got,
            }
        };
        match got {
            Some(1) => {}
            Some(0) => return Ok(None),
            Some(_) => {
                return Err(Trouble::Refused(
                    "this new connection holds the lock already: a proxy shares it with others; connect to the server itself"
                        .into(),
                ));
            }
            None => return Err(Trouble::Away("the server gave up waiting for the lock".into())),
        }
        let asked_at = boot_now();
        let number = match count(&mut connection, &self.name).await {
            Err(Error::Server(error)) if error.code == NO_SUCH_TABLE => {
                make_table(&mut connection).await?;
                count(&mut connection, &self.name).await
            }
            counted => counted,
        };
        // A replica gives the lock, but can't count.
        let number = number.inspect_err(|_| self.servers.skip())?;
        self.connection = Some(connection);
        Ok(Some(Taken::of(number, asked_at)))
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        let lost = |why: &str| Trouble::Lost(format!("the connection that holds the lock has ended: {why}"));
        let connection = self.connection.as_mut().ok_or_else(|| lost("it was given up"))?;
        let asked_at = boot_now();
        // The lock lives in this connection alone, so there is no other way to ask if the answer is late.
        match connection.exec_first(KEEP, (&self.name,)).await {
            Ok(Some(true)) => Ok(asked_at),
            Ok(_) => Err(lost(
                "a different connection answered; is there a proxy in front of the server?",
            )),
            Err(error) => Err(lost(&error.to_string())),
        }
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        if let Some(mut connection) = self.connection.take() {
            connection.exec_drop(RELEASE, (&self.name,)).await?;
        }
        Ok(())
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let found = match connection.exec_first(HOLDER, (&self.name, &self.name)).await {
            Err(Error::Server(error)) if error.code == NO_SUCH_TABLE => None,
            asked => asked?,
        };
        self.connection = Some(connection);
        Ok(found.map(Number::of))
    }
}

impl Observer for MysqlLock {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> Doing<'a, Vec<LockState>> {
        Box::pin(async move {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => self.connect().await?,
            };
            let states = within(PATIENCE, states(&mut connection, locks))
                .await
                .inspect_err(|_| self.servers.skip())?;
            self.connection = Some(connection);
            Ok(states)
        })
    }

    fn batch_max(&self) -> usize {
        200
    }
}

/// The first server of a URL.
pub(super) fn server(url: &Url, warnings: &mut Vec<String>) -> Result<Opts, String> {
    Ok(MysqlLock::new(url, OBSERVER_TTL, warnings)?
        .servers
        .into_present())
}

async fn states(connection: &mut Conn, locks: &[String]) -> Result<Vec<LockState>, Trouble> {
    if connection
        .query_first("SELECT @@read_only IN ('0', 'OFF')")
        .await?
        != Some(true)
    {
        return Err(replica());
    }
    let mut states = vec![LockState::Free(None); locks.len()];
    if locks.is_empty() {
        return Ok(states);
    }
    let each: Vec<String> = (0..locks.len())
        .map(|at| format!("SELECT {at}, {STATE}"))
        .collect();
    let rows: Vec<(usize, u64, bool)> = match connection
        .exec(
            each.join(" UNION ALL "),
            locks.iter().flat_map(|lock| [lock, lock]).collect::<Vec<_>>(),
        )
        .await
    {
        Err(Error::Server(error)) if error.code == NO_SUCH_TABLE => Vec::new(),
        rows => rows?,
    };
    for (at, last, is_held) in rows {
        states[at] = LockState::of(Some(Number::of(last)), is_held);
    }
    Ok(states)
}

/// Counts this connection as a holder, and returns its number.
async fn count(connection: &mut Conn, name: &str) -> Result<u64, Error> {
    connection.exec_drop(FIRST, (name,)).await?;
    connection.exec_drop(COUNT, (name,)).await?;
    Ok(connection.last_insert_id().unwrap_or_default())
}

async fn make_table(connection: &mut Conn) -> Result<(), Trouble> {
    let made = connection.query_drop(TABLE).await;
    made.map_err(|error| match error.into() {
        Trouble::Refused(what) => Trouble::Refused(format!(
            "{what}; to count the locks' holders a table is needed; as an administrator, run: {TABLE}"
        )),
        other => other,
    })
}

impl From<Error> for Trouble {
    fn from(error: Error) -> Trouble {
        let Error::Server(error) = error else {
            return Trouble::Away(error.to_string());
        };
        match error.code {
            // Too many connections, a server that stops, and a server that can only be read.
            1040 | 1053 | 1203 | 1290 | 1792 | 1836 => Trouble::Away(error.message),
            _ => Trouble::Refused(format!("MySQL refuses: {}", error.message)),
        }
    }
}

const NO_SUCH_TABLE: u16 = 1146;
/// MariaDB has no wait without an end.
const WAIT_SECONDS: i32 = 24 * 60 * 60;

/// 1 if this connection has the lock now, 0 if another one has it, 2 if this connection had it before.
const TAKE: &str = "SELECT IF(IS_USED_LOCK(?) <=> CONNECTION_ID(), 2, GET_LOCK(?, ?))";
const KEEP: &str = "SELECT IS_USED_LOCK(?) <=> CONNECTION_ID()";
const RELEASE: &str = "DO RELEASE_LOCK(?)";

const TABLE: &str = "CREATE TABLE IF NOT EXISTS fencegate_locks \
    (name VARBINARY(255) PRIMARY KEY, epoch BIGINT UNSIGNED NOT NULL, connection BIGINT UNSIGNED NOT NULL) ENGINE=InnoDB";
/// MySQL ignores the letter case in the names of locks, and MariaDB doesn't. Only MySQL runs `/*!50700 … */`.
const FIRST: &str = "INSERT IGNORE INTO fencegate_locks VALUES (/*!50700 LOWER */(?), 0, 0)";
const COUNT: &str = "UPDATE fencegate_locks SET connection = CONNECTION_ID(), \
    epoch = LAST_INSERT_ID(GREATEST(epoch + 1, FLOOR(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000))) WHERE name = /*!50700 LOWER */(?)";
/// The last number, if the connection that it was given to still holds the lock.
const HOLDER: &str =
    "SELECT epoch FROM fencegate_locks WHERE name = /*!50700 LOWER */(?) AND connection = IS_USED_LOCK(?)";

/// The last number, and whether the connection that it was given to still holds the lock.
const STATE: &str =
    "epoch, connection <=> IS_USED_LOCK(?) FROM fencegate_locks WHERE name = /*!50700 LOWER */(?)";
