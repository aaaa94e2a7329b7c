//! Opens the connections of the gate's own user to a PostgreSQL server, and asks whether that server accepts writes. If
//! `upstream.url` names several servers, the gate polls them in this way to find the primary.

use tokio_postgres::config::ChannelBinding;
use tokio_postgres::error::DbError;
use tokio_postgres::{Config, Error, SimpleQueryMessage, SimpleQueryRow};

use crate::clients::postgres::{self, PostgresClientConnection, has_class, text_of};
use crate::config::{OwnPassword, UpstreamConfig};
use crate::gate::upstream::{
    self, PollError, PolledServer, PostgresTimeline, PrimarySearch, SearchHandle, ServerRole, search_writable,
};
use crate::protocols::sql::SqlSessionEnd;
use crate::protocols::sql::proof::{SqlConnection, SqlQueryError};

/// The search for a listener's primary.
pub(super) fn search(guide: SearchHandle, user: &str, password: Option<&OwnPassword>) -> PrimarySearch {
    let all = guide.listener.upstream.clone();
    let user = user.to_owned();
    let password = password.cloned();
    search_writable(guide, move |upstream| PostgresRolePoller {
        upstream,
        login: login(&all, &user, password.as_ref()),
    })
}

/// Logs in at one server.
pub(super) async fn open(upstream: UpstreamConfig, login: Config) -> Result<impl SqlConnection, PollError> {
    PostgresRolePoller { upstream, login }.open().await
}

pub(super) fn login(upstream: &UpstreamConfig, user: &str, password: Option<&OwnPassword>) -> Config {
    let database = upstream.url.server_list().map(|several| several.name);
    let mut login = Config::new();
    login
        .user(user)
        .dbname(
            database
                .as_deref()
                .filter(|name| !name.is_empty())
                .unwrap_or("postgres"),
        )
        .application_name("fencegate")
        // Binding fails behind a proxy that ends TLS.
        .channel_binding(ChannelBinding::Disable);
    if let Some(password) = password {
        login.password(password.current().reveal());
    }
    login
}

struct PostgresRolePoller {
    upstream: UpstreamConfig,
    login: Config,
}

struct OwnPostgresConn {
    connection: PostgresClientConnection,
    /// Some services have no timelines, or don't show them.
    shows_timeline: bool,
}

impl PolledServer for PostgresRolePoller {
    type Link = OwnPostgresConn;
    type Answer = ServerRole;

    fn is_like(&self, other: &PostgresRolePoller) -> bool {
        self.upstream.can_share_connections_with(&other.upstream) && self.login == other.login
    }

    async fn open(&self) -> Result<OwnPostgresConn, PollError> {
        let mut stream = upstream::connect(&self.upstream.without_tls()).await?;
        stream.close_on_drop();
        if let Some(tls) = &self.upstream.tls {
            stream = match postgres::offers_tls(&mut stream).await? {
                Some(true) => tls.upgrade(stream).await?,
                Some(false) => {
                    return Err(PollError::Refused(
                        "upstream.tls is set, and the server does not offer TLS".into(),
                    ));
                }
                None => return Err(PollError::NoResponse("the server takes no connection".into())),
            };
        }
        let mut connection = postgres::log_in(&self.login, stream).await?;
        connection.ends_gracefully = true;
        Ok(OwnPostgresConn {
            connection,
            shows_timeline: true,
        })
    }

    async fn query(&self, conn: &mut OwnPostgresConn) -> Result<ServerRole, PollError> {
        let role = conn.row(ROLE).await?;
        let replica = match (text(role.as_ref(), 0), text(role.as_ref(), 1)) {
            (Some("t"), _) => Some("it is a standby"),
            (Some("f"), Some("t")) => Some("default_transaction_read_only is on"),
            (Some("f"), Some("f")) => None,
            _ => return Err(PollError::Refused("it doesn't answer like PostgreSQL".into())),
        };
        Ok(ServerRole {
            identity: text(role.as_ref(), 2).unwrap_or_default().to_owned(),
            replica,
            timeline: conn.timeline().await?,
            is_cluster_up: None,
        })
    }
}

impl OwnPostgresConn {
    async fn rows(&mut self, query: &str) -> Result<impl Iterator<Item = SimpleQueryRow> + use<>, Error> {
        // If the caller gives up, the response may never come.
        self.connection.ends_gracefully = false;
        let messages = self.connection.client.simple_query(query).await;
        self.connection.ends_gracefully = true;
        Ok(messages?.into_iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        }))
    }

    async fn row(&mut self, query: &str) -> Result<Option<SimpleQueryRow>, Error> {
        Ok(self.rows(query).await?.next())
    }

    async fn timeline(&mut self) -> Result<Option<PostgresTimeline>, PollError> {
        if !self.shows_timeline {
            return Ok(None);
        }
        let row = match self.row(TIMELINE).await {
            Err(error) if has_class(&error, &["0A", "42", "55"]) => None,
            row => row?,
        };
        let number = text(row.as_ref(), 1).and_then(|number| number.parse().ok());
        let timeline = text(row.as_ref(), 0)
            .zip(number)
            .map(|(system, number)| PostgresTimeline {
                system: system.to_owned(),
                number,
            });
        self.shows_timeline = timeline.is_some();
        Ok(timeline)
    }
}

impl SqlConnection for OwnPostgresConn {
    async fn query(&mut self, sql: &str) -> Result<Vec<String>, SqlQueryError> {
        let rows = self.rows(sql).await.map_err(|error| match error.as_db_error() {
            Some(said) => SqlQueryError::because(said.message()),
            None => SqlSessionEnd::unreachable(error).into(),
        })?;
        Ok(rows
            .filter_map(|row| text(Some(&row), 0).map(str::to_owned))
            .collect())
    }
}

fn text(row: Option<&SimpleQueryRow>, column: usize) -> Option<&str> {
    row?.try_get(column).ok()?
}

impl From<Error> for PollError {
    fn from(error: Error) -> PollError {
        let cause = std::error::Error::source(&error);
        let is_of_network = error.is_closed() || cause.is_some_and(|cause| cause.is::<std::io::Error>());
        let text = PollError::quoted(text_of(&error));
        // A user's limit and a full server have the same error code. Only the reporting routine tells them apart.
        let routine = error.as_db_error().and_then(DbError::routine);
        if has_class(&error, &["53"]) && routine == Some("InitializeSessionUserId") {
            return PollError::UserLimit(text);
        }
        // The server starts, stops, or has no free connection.
        match is_of_network || has_class(&error, &["08", "40", "53", "57"]) {
            true => PollError::NoResponse(text),
            false => PollError::Refused(format!(
                "{text}; check upstream.username, upstream.password_file, the database in upstream.url, and pg_hba.conf"
            )),
        }
    }
}

/// Asks whether the server is a standby or read-only, and who it is. A read-only default that is set only for the
/// gate's own user doesn't count.
const ROLE: &str = "SELECT pg_catalog.pg_is_in_recovery(),
    CASE WHEN current_setting('default_transaction_read_only')::bool THEN EXISTS (SELECT FROM pg_catalog.pg_settings
        WHERE name = 'default_transaction_read_only' AND source NOT IN ('user', 'database user')) ELSE false END,
    concat(extract(epoch FROM pg_catalog.pg_postmaster_start_time()), ':', current_setting('port'))";
/// Asks for the server's timeline. A primary's control file gets a new timeline only with the next checkpoint, but the
/// name of its WAL file has it at once.
const TIMELINE: &str = "SELECT system_identifier, CASE WHEN pg_catalog.pg_is_in_recovery()
    THEN (SELECT min_recovery_end_timeline FROM pg_catalog.pg_control_recovery())
    ELSE ('x' || left(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 8))::bit(32)::int END
    FROM pg_catalog.pg_control_system()";
