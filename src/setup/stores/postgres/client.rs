//! The PostgreSQL sessions of `init`, `lock-down`, `verify` and `bypass`. They use the login of the job (the user's
//! program), which they find where libpq finds it, for example in `~/.pgpass`.
//!
//! The temporary table that `verify` writes is `UNLOGGED`, because logical replication would stop at a row of a table
//! that the subscriber lacks.

use async_trait::async_trait;
use tokio_postgres::{Config, SimpleQueryMessage};

use super::PostgresStore;
use super::auth_request::ServerAuthRequest;
use crate::clients::ClientError;
use crate::clients::postgres::{PostgresClientConnection, log_in};
use crate::endpoint::tls::DatabaseTls;
use crate::endpoint::{Endpoint, UrlLogin, named_file, variable};
use crate::hold::InternalPort;
use crate::locks::password::{home_path, in_pgpass, own_user, read_private};
use crate::net::as_libpq::check_pair;
use crate::setup::guard::SqlProduct;
use crate::setup::stores::sql::{SessionRoute, SqlDriver, SqlSessionError, login_of};
use crate::wire::report::QUESTION_OPTION;

#[async_trait(?Send)]
impl SqlDriver for PostgresStore {
    async fn run(
        &self,
        route: SessionRoute<'_>,
        url: &Endpoint,
        statements: &[&str],
    ) -> Result<Vec<String>, SqlSessionError> {
        let SessionRoute::Through { port, query } = route else {
            let port = &InternalPort::without_token(url)
                .map_err(|error| SqlSessionError::Login(ClientError::Unreachable(error)))?;
            return self
                .run(SessionRoute::Through { port, query: None }, url, statements)
                .await;
        };
        let mut connection = open(port, url, query).await.map_err(SqlSessionError::Login)?;
        let messages = run_statements(&connection, statements).await;
        connection.ends_gracefully = true;
        let first = |message| match message {
            SimpleQueryMessage::Row(row) => row.try_get(0).ok()?.map(str::to_owned),
            _ => None,
        };
        let messages = messages.map_err(|error| SqlSessionError::Statement(error.into()))?;
        Ok(messages.into_iter().filter_map(first).collect())
    }

    fn set_for_transaction(&self, values: &[(&str, &str)]) -> String {
        let each = values
            .iter()
            .map(|(name, value)| format!("SET LOCAL {name} = '{value}'"));
        each.collect::<Vec<_>>().join("; ")
    }

    fn name_of_token_list(&self) -> &'static str {
        "fencegate.tokens"
    }

    fn product(&self) -> SqlProduct {
        SqlProduct::Postgres
    }

    /// The roles that a user needs to see and end the sessions of other users.
    fn rights_for_proof(&self) -> &'static str {
        "pg_read_all_stats and pg_signal_backend"
    }

    fn create_table(&self) -> &'static str {
        "CREATE UNLOGGED TABLE"
    }

    fn query_about_case(&self) -> Option<&'static str> {
        None
    }
}

async fn run_statements(
    connection: &PostgresClientConnection,
    statements: &[&str],
) -> Result<Vec<SimpleQueryMessage>, tokio_postgres::Error> {
    let mut messages = Vec::new();
    for statement in statements {
        messages.extend(connection.client.simple_query(statement).await?);
    }
    Ok(messages)
}

async fn open(
    port: &InternalPort,
    url: &Endpoint,
    query: Option<&str>,
) -> Result<PostgresClientConnection, ClientError> {
    let mut login = login_of(url)?;
    if let Some(query) = query {
        login.options += &format!(" -c {QUESTION_OPTION}={query}");
    }
    let error = match log_in(&config(&login), port.connect().await?).await {
        Ok(connection) => return Ok(connection),
        Err(error) => port.cause_of(error.into()),
    };
    // The library's error for a missing password has no type of its own.
    if login.password.is_none() && matches!(error, ClientError::InDoubt(_)) {
        let user = login.user.unwrap_or_default();
        if let Ok(ServerAuthRequest::Md5 | ServerAuthRequest::Scram | ServerAuthRequest::Other) =
            ServerAuthRequest::through(port, &user, &login.path).await
        {
            return Err(ClientError::Login {
                store: "PostgreSQL",
                user,
                places: "PGPASSWORD or ~/.pgpass",
            });
        }
    }
    Err(error)
}

pub(super) fn config(login: &UrlLogin) -> Config {
    let mut config = Config::new();
    config
        .user(login.user.as_deref().unwrap_or_default())
        .dbname(&login.path);
    // A pooler may refuse this parameter, so it is sent only if necessary.
    if !login.options.is_empty() {
        config.options(&login.options);
    }
    if let Some(password) = &login.password {
        config.password(password);
    }
    config
}

/// The TLS settings for this URL, with the client certificate that libpq would show.
pub(super) fn tls(url: &Endpoint) -> DatabaseTls {
    let mut tls = url.forced_tls();
    // The parser has not read this variable for a JDBC URL.
    let inherited = variable("PGSSLROOTCERT").filter(|file| file != "system");
    tls.ca_file = tls.ca_file.or(inherited.map(named_file));
    let usual = |end| home_path(".postgresql/postgresql", &variable).with_extension(end);
    // An unusable certificate is left out. If the server needs one, it says so, and the store doesn't count as
    // closed.
    let pair = tls.pair.take().unwrap_or_else(|| (usual("crt"), usual("key")));
    tls.pair = check_pair(&pair).is_ok().then_some(pair);
    tls
}

pub(super) fn with_account(url: &Endpoint, warnings: &mut Vec<String>) -> Endpoint {
    let login = url.login();
    let user = login.user.or_else(own_user).unwrap_or_default();
    let password = login.password.or_else(|| {
        let named = url.option("passfile").or_else(|| variable("PGPASSFILE"));
        let path = named.map_or_else(|| home_path(".pgpass", &variable), named_file);
        let text = read_private(&path, warnings)?;
        let (address, port) = url.hosts[0].host_and_port();
        let for_host = |host| in_pgpass(&text, [host, &port.to_string(), &login.path, &user]);
        for_host(url.server_name()).or_else(|| for_host(&address))
    });
    url.with_login(&user, password.as_deref())
}
