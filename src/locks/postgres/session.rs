//! The statements with which a session takes, renews and reads advisory locks, and counts their holders.

mod queue;

use std::time::Duration;

use tokio::time::{Instant, timeout};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error, Row};

use super::errors::{self, GRANT, NO_POOLER};
use super::server::Server;
use super::settings::{Place, Settings};
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::clients::postgres::Connection;
use crate::locks::observer::{LockState, replica};
use crate::locks::obstacle::{Obstacle, Progress};
use crate::locks::servers::{PATIENCE, within};
use crate::locks::sql::{self, About, LOGIN_MAX, Member, Role, TRY_MAX, loses_numbers, lost};
use crate::locks::{Number, Taken, Trouble};
use crate::net::as_libpq::UnfitOption;

/// One host of a lock's URL.
#[derive(Clone)]
pub(super) struct Host {
    server: Server,
    ttl: Duration,
    /// The application's schema.
    schema: Option<String>,
    /// The URL has no other host.
    is_alone: bool,
}

pub(super) struct Session {
    host: Host,
    link: Connection,
    about: About,
    /// The advisory lock's key.
    key: i64,
}

impl Host {
    pub(super) fn new(settings: &Settings, place: &Place, ttl: Duration) -> Result<Host, UnfitOption> {
        let mut server = Server::new(settings, place, ttl)?;
        // These go before the settings of the server, the database and the role, and before the user's options.
        // A pooler that shares sessions refuses them.
        let options = format!(
            "{} -c idle_session_timeout={} -c tcp_keepalives_idle={} {OPTIONS}",
            settings.options,
            ttl.as_millis(),
            sql::keepalive(ttl).as_secs()
        );
        server.config.options(options.trim_start());
        Ok(Host {
            server,
            ttl,
            schema: settings.schema.clone(),
            is_alone: settings.places.len() == 1,
        })
    }

    /// Sends all its statements at once.
    async fn prepare(&self, link: Connection, name: &str) -> Result<Session, Error> {
        let began = Instant::now();
        let client = &link.client;
        let unlimit = async {
            match link.version {
                // Older servers would refuse a login with this option.
                17.. => client.batch_execute("SET transaction_timeout = 0").await,
                _ => Ok(()),
            }
        };
        let facts = async { client.query_typed_one(FACTS, &[(&name, Type::TEXT)]).await };
        let (unlimited, facts, risks) =
            tokio::join!(biased; unlimit, facts, client.query_typed_one(RISKS, &[]));
        let facts = unlimited.and(facts)?;
        let risks = risks.ok();
        let about = About {
            identity: facts.get("identity"),
            role: self.role(&facts, risks.as_ref()),
            round_trip: began.elapsed(),
            warnings: risks
                .as_ref()
                .map(|risks| self.warnings(risks))
                .unwrap_or_default(),
        };
        if about.role == Role::Reluctant {
            client
                .batch_execute("SET default_transaction_read_only = off")
                .await?;
        }
        Ok(Session {
            key: name.parse().unwrap_or_else(|_| facts.get("hash")),
            host: self.clone(),
            link,
            about,
        })
    }

    fn role(&self, facts: &Row, risks: Option<&Row>) -> Role {
        // What is set for a role or a database is the same on all members. What is set for one server tells
        // clients with several hosts to go elsewhere.
        let is_for_all = risks.is_some_and(|risks| risks.get("is_read_only_everywhere"));
        match (facts.get("is_standby"), facts.get("is_read_only")) {
            (true, _) => Role::Replica("it is in recovery"),
            (false, false) => Role::Primary,
            (false, true) if self.is_alone || is_for_all => Role::Reluctant,
            (false, true) => Role::Replica("default_transaction_read_only is on"),
        }
    }

    fn warnings(&self, risks: &Row) -> Vec<String> {
        let mut warnings = Vec::new();
        if risks.get::<_, &str>("fsync") == "off" {
            warnings.push(loses_numbers("PostgreSQL has fsync=off", "set fsync=on"));
        }
        if risks.get("is_unlogged") {
            let cure = "run: ALTER TABLE fencegate_locks SET LOGGED";
            warnings.push(loses_numbers("the table fencegate_locks is unlogged", cure));
        }
        let schemas: Vec<&str> = risks.get("schemas");
        if schemas.len() > 1 {
            warnings.push(format!(
                "the schemas {} each have a table fencegate_locks; holders and gates that use different ones \
                don't know each other's tokens. Keep one, in the search_path of all their roles",
                schemas.join(" and ")
            ));
        }
        if u128::try_from(risks.get::<_, i64>("lease")) != Ok(self.ttl.as_millis()) {
            warnings.push(format!(
                "the session's idle_session_timeout is not the ttl, so two jobs may get the lock, or none; {NO_POOLER}"
            ));
        }
        warnings
    }
}

impl Member for Host {
    type Session = Session;

    const BATCH_MAX: usize = 2000;

    fn shown(&self) -> String {
        self.server.address.clone()
    }

    async fn open(&self, name: &str) -> Result<Session, Trouble> {
        let link = self.server.log_in().await?;
        within(LOGIN_MAX, self.prepare(link, name)).await
    }
}

impl sql::Session for Session {
    fn about(&self) -> &About {
        &self.about
    }

    async fn take(&mut self, wait: bool, progress: &Progress) -> Result<Option<Taken>, Trouble> {
        let commit_time = self.until_writable(progress).await?;
        if !queue::take(self.client(), self.key, wait, progress).await? {
            return Ok(None);
        }
        let mut asked_at = boot_now();
        progress.note(Obstacle::Commit);
        // The table may have been locked during the wait. A waiter then gives the lock up, and begins again.
        let patience = match wait {
            true => COUNT_MAX + (commit_time + self.about.round_trip) * 4,
            false => TRY_MAX,
        };
        let number = timeout(patience, self.count())
            .await
            .map_err(|_late| progress.trouble())??;
        // The commit may have waited for a standby or for a lock on the table.
        if boot_now().since(asked_at) > self.host.ttl / 10 {
            asked_at = self.keep().await?;
        }
        Ok(Some(Taken::of(number, asked_at)))
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        let asked_at = boot_now();
        let kept = self.about_lock(KEEP).await;
        match kept.map_err(|error| errors::at_renewal(&error))?.get(0) {
            true => Ok(asked_at),
            false => Err(lost(
                "a different session answered; is there a pooler in front of the server?",
            )),
        }
    }

    fn is_cut(&self) -> bool {
        self.client().is_closed()
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        Ok(self.client().batch_execute(RELEASE).await?)
    }

    async fn leave_queue(&mut self) {
        // The server notices that the client has gone only after the present statement, which may be blocked.
        let cancelling = self
            .host
            .server
            .cancel(self.client().cancel_token(), self.link.has_tls);
        let _best_effort = timeout(PATIENCE, cancelling).await;
    }

    async fn read(&mut self, locks: &[String]) -> Result<Vec<LockState>, Trouble> {
        let standby = self.client().query_typed_one("SELECT pg_is_in_recovery()", &[]);
        let (standby, mut states) = tokio::join!(standby, self.states(locks));
        if standby?.get(0) {
            return Err(replica());
        }
        if is(&states, &[SqlState::UNDEFINED_TABLE]) {
            if !self.find_table().await? {
                return Ok(vec![LockState::Free(None); locks.len()]);
            }
            states = self.states(locks).await;
        }
        Ok(states?)
    }
}

impl Session {
    fn client(&self) -> &Client {
        &self.link.client
    }

    async fn about_lock(&self, statement: &str) -> Result<Row, Error> {
        self.client()
            .query_typed_one(statement, &[(&self.key, Type::INT8)])
            .await
    }

    async fn states(&self, locks: &[String]) -> Result<Vec<LockState>, Error> {
        let keys: Vec<Option<i64>> = locks.iter().map(|lock| lock.parse().ok()).collect();
        let client = self.client();
        let rows = client
            .query_typed(STATES, &[(&locks, Type::TEXT_ARRAY), (&keys, Type::INT8_ARRAY)])
            .await?;
        let number = |last: i64| Number::of(last.unsigned_abs());
        let state = |row: &Row| LockState::of(row.get::<_, Option<i64>>(0).map(number), row.get(1));
        Ok(rows.iter().map(state).collect())
    }

    /// Waits until a number could be committed, or another session has the lock. Returns how long a commit took.
    async fn until_writable(&self, progress: &Progress) -> Result<Duration, Trouble> {
        while !queue::is_held(self.client(), self.key).await? {
            sql::note_write(progress);
            let began = Instant::now();
            if timeout(TRY_MAX, self.rehearse())
                .await
                .map_err(|_late| progress.trouble())??
            {
                return Ok(began.elapsed());
            }
            sql::wait_for_table(progress).await;
        }
        Ok(Duration::ZERO)
    }

    /// Counts, and takes that back. The commit still waits for the standbys, but keeps no row locked meanwhile.
    /// False if another session is in the way.
    async fn rehearse(&self) -> Result<bool, Trouble> {
        let count = COUNT.replace("$1", &format!("'{}'", self.key));
        let statements =
            format!("BEGIN; SET LOCAL lock_timeout = '1s'; SAVEPOINT s; {count}; ROLLBACK TO s; COMMIT");
        let mut tried = self.client().batch_execute(&statements).await;
        if is(&tried, &[SqlState::UNDEFINED_TABLE]) {
            self.client().batch_execute("ROLLBACK").await?;
            self.provide_table().await?;
            tried = self.client().batch_execute(&statements).await;
        }
        if is(&tried, &[SqlState::LOCK_NOT_AVAILABLE]) {
            self.client().batch_execute("ROLLBACK").await?;
            return Ok(false);
        }
        tried?;
        Ok(true)
    }

    /// Counts this session as a holder, and returns its number.
    async fn count(&self) -> Result<u64, Trouble> {
        let mut counted = self.about_lock(COUNT).await;
        if is(&counted, &[SqlState::UNDEFINED_TABLE]) {
            self.provide_table().await?;
            counted = self.about_lock(COUNT).await;
        }
        let counted = counted?;
        let [number, clock] = [0, 1].map(|at| counted.get::<_, i64>(at).unsigned_abs());
        sql::warn_if_ahead(number, clock);
        Ok(number)
    }

    /// The table belongs in the role's own search path, where holders with any URL find it. The application's
    /// schema is only for a role that may not make it there.
    async fn provide_table(&self) -> Result<(), Trouble> {
        if self.host.schema.is_some() && self.find_table().await? {
            return Ok(());
        }
        if self.make_table("").await? || self.find_table().await? {
            return Ok(());
        }
        if let Some(schema) = &self.host.schema
            && self
                .make_table(&format!("\"{}\".", schema.replace('"', "\"\"")))
                .await?
            && self.find_table().await?
        {
            return Ok(());
        }
        Err(Trouble::Refused(format!(
            "the user may not make the table that counts the locks' holders; as an administrator, run: \
            CREATE TABLE IF NOT EXISTS {TABLE}; {GRANT}"
        )))
    }

    /// False if the user may not do that.
    async fn make_table(&self, prefix: &str) -> Result<bool, Error> {
        let statement = format!("CREATE TABLE IF NOT EXISTS {prefix}{TABLE}");
        match self.client().batch_execute(&statement).await {
            made if is(&made, &MADE_BY_ANOTHER) => Ok(true),
            made if is(
                &made,
                &[SqlState::INSUFFICIENT_PRIVILEGE, SqlState::INVALID_SCHEMA_NAME],
            ) =>
            {
                Ok(false)
            }
            made => made.map(|()| true),
        }
    }

    /// Looks for the table in all schemas, and adds its schema to the end of the search path.
    async fn find_table(&self) -> Result<bool, Error> {
        Ok(self.client().query_typed_opt(FIND, &[]).await?.is_some())
    }
}

fn is<T>(result: &Result<T, Error>, codes: &[SqlState]) -> bool {
    let code = result.as_ref().err().and_then(Error::code);
    code.is_some_and(|code| codes.contains(code))
}

/// How long a waiter keeps the lock without a number, at a server that is near and quick.
const COUNT_MAX: Duration = Duration::from_secs(5);

const OPTIONS: &str = "-c synchronous_commit=on -c statement_timeout=0 -c lock_timeout=0 -c tcp_user_timeout=0 \
    -c idle_in_transaction_session_timeout=0 -c exit_on_error=off -c default_transaction_isolation=read\\ committed";

const FACTS: &str = "SELECT hashtextextended($1, 0) AS hash, pg_is_in_recovery() AS is_standby,
    current_setting('default_transaction_read_only')::bool AS is_read_only,
    concat(extract(epoch FROM pg_postmaster_start_time()), ':', current_setting('port')) AS identity";
/// A lock works without this answer.
const RISKS: &str = "SELECT current_setting('fsync') AS fsync,
    (extract(epoch FROM current_setting('idle_session_timeout')::interval) * 1000)::bigint AS lease,
    EXISTS (SELECT FROM pg_class WHERE relname = 'fencegate_locks' AND relpersistence = 'u') AS is_unlogged,
    ARRAY (SELECT relnamespace::regnamespace::text FROM pg_class
        WHERE relname = 'fencegate_locks' AND relkind = 'r' ORDER BY 1) AS schemas,
    current_setting('default_transaction_read_only')::bool AND EXISTS (SELECT FROM pg_settings
        WHERE name = 'default_transaction_read_only'
        AND source IN ('global', 'database', 'user', 'database user', 'client')) AS is_read_only_everywhere";

const KEEP: &str =
    "SELECT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()
    AND granted AND objsubid = 1 AND (classid::bigint << 32 | objid::bigint) = $1)";
const RELEASE: &str = "SELECT pg_advisory_unlock_all()";

const TABLE: &str = "fencegate_locks (lock bigint PRIMARY KEY, epoch bigint NOT NULL, pid integer NOT NULL)";
/// Another holder has made the table at the same moment.
const MADE_BY_ANOTHER: [SqlState; 3] = [
    SqlState::UNIQUE_VIOLATION,
    SqlState::DUPLICATE_TABLE,
    SqlState::DUPLICATE_OBJECT,
];
const FIND: &str = "SELECT set_config('search_path',
        concat_ws(', ', nullif(current_setting('search_path'), ''), relnamespace::regnamespace), false)
    FROM (SELECT relnamespace FROM pg_class WHERE relname = 'fencegate_locks' AND relkind = 'r'
        AND relpersistence <> 't' AND has_schema_privilege(relnamespace, 'USAGE')
        AND has_table_privilege(oid, 'SELECT') ORDER BY oid LIMIT 1) AS oldest";
/// The new number, and the server's clock.
const COUNT: &str = "INSERT INTO fencegate_locks AS last (lock, epoch, pid)
    VALUES ($1, (extract(epoch FROM clock_timestamp()) * 1000000)::bigint, pg_backend_pid())
    ON CONFLICT (lock) DO UPDATE SET epoch = greatest(last.epoch + 1, excluded.epoch), pid = excluded.pid
    RETURNING epoch, (extract(epoch FROM clock_timestamp()) * 1000000)::bigint";

/// For each lock its last number, and whether the session that it was given to still holds the lock. A session
/// that is younger than the number has only got the same process id.
const STATES: &str = "WITH held AS MATERIALIZED (SELECT classid::bigint << 32 | objid::bigint AS key, pid,
        (SELECT extract(epoch FROM backend_start) * 1000000 FROM pg_stat_get_activity(pg_locks.pid)) AS began
        FROM pg_locks WHERE locktype = 'advisory' AND granted AND objsubid = 1 AND mode = 'ExclusiveLock'
        AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))
    SELECT epoch, held.pid IS NOT NULL AND (began > epoch) IS NOT TRUE
    FROM unnest($1, $2) WITH ORDINALITY AS asked (name, key, place)
    LEFT JOIN fencegate_locks AS last ON lock = coalesce(asked.key, hashtextextended(name, 0))
    LEFT JOIN held ON held.key = lock AND held.pid = last.pid ORDER BY place";
