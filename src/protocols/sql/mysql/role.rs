//! Asks a MySQL or MariaDB server whether it accepts writes, as the gate's own user. If `upstream.url` names several servers,
//! the gate polls them in this way to find the primary.

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error, IoError, Opts};

use super::kill::OwnMysqlUser;
use super::own_connection::OwnMysqlConn;
use crate::clients::mysql::{UnknownPluginError, log_in};
use crate::config::UpstreamUrl;
use crate::gate::upstream::{
    PollError, PolledServer, PrimarySearch, SearchHandle, ServerRole, search_writable,
};
use crate::locks::MysqlFacts;

/// The search for a listener's primary.
pub(super) fn search(guide: SearchHandle, user: &OwnMysqlUser) -> PrimarySearch {
    let user = user.clone();
    search_writable(guide, move |upstream| {
        MysqlRolePoller(user.for_host(&upstream.url).options(&upstream.url).into())
    })
}

/// Logs in at `url`, which leads to the server `name`.
pub(super) fn open(
    user: &OwnMysqlUser,
    name: &UpstreamUrl,
    url: &UpstreamUrl,
) -> impl Future<Output = Result<OwnMysqlConn, PollError>> + use<> {
    let server = MysqlRolePoller(user.for_host(name).options(url).into());
    async move { server.open().await.map(OwnMysqlConn) }
}

struct MysqlRolePoller(Opts);

impl PolledServer for MysqlRolePoller {
    type Link = Conn;
    type Answer = ServerRole;

    fn is_like(&self, other: &MysqlRolePoller) -> bool {
        self.0 == other.0
    }

    async fn open(&self) -> Result<Conn, PollError> {
        Ok(log_in(self.0.clone(), None).await?)
    }

    async fn query(&self, conn: &mut Conn) -> Result<ServerRole, PollError> {
        let rows: Vec<mysql_async::Row> = conn.query(VARIABLES).await?;
        let pairs = rows
            .into_iter()
            .filter_map(|row| mysql_async::from_row_opt(row).ok());
        let facts = MysqlFacts::new(pairs);
        if facts.text("read_only").is_empty() {
            return Err(PollError::Refused(
                "it doesn't show the variable read_only".into(),
            ));
        }
        Ok(ServerRole {
            identity: facts.identity(),
            replica: READ_ONLY_VARIABLES
                .into_iter()
                .find(|(name, _)| facts.is_on(name))
                .map(|(_, sign)| sign),
            ..ServerRole::default()
        })
    }
}

impl From<Error> for PollError {
    fn from(error: Error) -> PollError {
        let hint = "check upstream.username, upstream.password_file and upstream.tls";
        match error {
            Error::Io(IoError::Io(error)) => error.into(),
            Error::Other(cause) if cause.is::<UnknownPluginError>() => {
                PollError::Refused(format!("for upstream.username, {cause}"))
            }
            Error::Server(said) if USER_LIMITS.contains(&said.code) => {
                PollError::UserLimit(PollError::quoted(said.message))
            }
            Error::Server(said) if TRANSIENT_ERRORS.contains(&said.code) => {
                PollError::NoResponse(PollError::quoted(said.message))
            }
            Error::Driver(mysql_async::DriverError::ConnectionClosed) => {
                PollError::NoResponse(PollError::quoted(error))
            }
            Error::Server(said) => PollError::Refused(format!("{}; {hint}", PollError::quoted(said.message))),
            error => PollError::Refused(format!("{}; {hint}", PollError::quoted(error))),
        }
    }
}

/// The variables that show a read-only server. The replication status is not used, because a replica whose source has died
/// no longer replicates.
const READ_ONLY_VARIABLES: [(&str, &str); 5] = [
    ("super_read_only", "super_read_only is on"),
    ("read_only", "read_only is on"),
    ("innodb_read_only", "innodb_read_only is on"),
    ("transaction_read_only", "transaction_read_only is on"),
    ("tx_read_only", "tx_read_only is on"),
];
const VARIABLES: &str = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('hostname', 'port', 'datadir', 'server_id', \
    'server_uuid', 'server_uid', 'super_read_only', 'read_only', 'innodb_read_only', 'transaction_read_only', 'tx_read_only')";
/// Too many connections, a shutdown, and a statement or a connection that was killed.
const TRANSIENT_ERRORS: [u16; 5] = [1040, 1053, 1317, 1927, 3032];
/// The errors for the limit on connections that each user has, and for the limits of one account.
const USER_LIMITS: [u16; 2] = [1203, 1226];
