//! A session with the job's login, as libpq finds it.

use async_trait::async_trait;
use tokio_postgres::{Config, SimpleQueryMessage};

use super::Postgres;
use super::demand::Demand;
use crate::clients::ClientError;
use crate::clients::postgres::{Connection, log_in};
use crate::endpoint::tls::Tls;
use crate::endpoint::{Endpoint, Login, named_file, variable};
use crate::hold::OwnPort;
use crate::locks::password::{at_home, in_pgpass, own_user, private};
use crate::net::as_libpq::check_pair;
use crate::setup::guard::Product;
use crate::setup::stores::sql::{Database, Failure, Way, login_of};
use crate::wire::report::QUESTION_OPTION;

#[async_trait(?Send)]
impl Database for Postgres {
    async fn run(&self, way: Way<'_>, url: &Endpoint, statements: &[&str]) -> Result<Vec<String>, Failure> {
        let Way::Through { port, question } = way else {
            let port = &OwnPort::without_token(url)
                .map_err(|error| Failure::Login(ClientError::Unreachable(error)))?;
            return self
                .run(Way::Through { port, question: None }, url, statements)
                .await;
        };
        let mut connection = open(port, url, question).await.map_err(Failure::Login)?;
        let messages = answers_to(&connection, statements).await;
        connection.ends_gracefully = true;
        let first = |message| match message {
            SimpleQueryMessage::Row(row) => row.try_get(0).ok()?.map(str::to_owned),
            _ => None,
        };
        let messages = messages.map_err(|error| Failure::Statement(error.into()))?;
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

    fn product(&self) -> Product {
        Product::Postgres
    }

    /// Logical replication would stop at a row of a table that the subscriber lacks.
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

async fn answers_to(
    connection: &Connection,
    statements: &[&str],
) -> Result<Vec<SimpleQueryMessage>, tokio_postgres::Error> {
    let mut messages = Vec::new();
    for statement in statements {
        messages.extend(connection.client.simple_query(statement).await?);
    }
    Ok(messages)
}

async fn open(port: &OwnPort, url: &Endpoint, question: Option<&str>) -> Result<Connection, ClientError> {
    let mut login = login_of(url)?;
    if let Some(question) = question {
        login.options += &format!(" -c {QUESTION_OPTION}={question}");
    }
    let error = match log_in(&config(&login), port.connect().await?).await {
        Ok(connection) => return Ok(connection),
        Err(error) => port.cause_of(error.into()),
    };
    // The library's error for a missing password has no type of its own.
    if login.password.is_none() && matches!(error, ClientError::InDoubt(_)) {
        let user = login.user.unwrap_or_default();
        if let Ok(Demand::Md5 | Demand::Scram | Demand::Other) =
            Demand::through(port, &user, &login.place).await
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

pub(super) fn config(login: &Login) -> Config {
    let mut config = Config::new();
    config
        .user(login.user.as_deref().unwrap_or_default())
        .dbname(&login.place);
    // A pooler may refuse this parameter.
    if !login.options.is_empty() {
        config.options(&login.options);
    }
    if let Some(password) = &login.password {
        config.password(password);
    }
    config
}

/// TLS with the client certificate that libpq would show.
pub(super) fn tls(url: &Endpoint) -> Tls {
    let mut tls = url.forced_tls();
    // A URL of JDBC has not read this variable.
    let inherited = variable("PGSSLROOTCERT").filter(|file| file != "system");
    tls.authorities = tls.authorities.or(inherited.map(named_file));
    let usual = |end| at_home(".postgresql/postgresql", &variable).with_extension(end);
    // Without a certificate that it needs, the server says so, and that is no proof of a closed store.
    let pair = tls.pair.take().unwrap_or_else(|| (usual("crt"), usual("key")));
    tls.pair = check_pair(&pair).is_ok().then_some(pair);
    tls
}

pub(super) fn with_account(url: &Endpoint, warnings: &mut Vec<String>) -> Endpoint {
    let login = url.login();
    let user = login.user.or_else(own_user).unwrap_or_default();
    let password = login.password.or_else(|| {
        let named = url.option("passfile").or_else(|| variable("PGPASSFILE"));
        let path = named.map_or_else(|| at_home(".pgpass", &variable), named_file);
        let text = private(&path, warnings)?;
        let (address, port) = url.places[0].host_and_port();
        let for_host = |host| in_pgpass(&text, [host, &port.to_string(), &login.place, &user]);
        for_host(url.server_name()).or_else(|| for_host(&address))
    });
    url.with_login(&user, password.as_deref())
}
