//! A session with PostgreSQL or MySQL through a local port, which makes the TLS that the URL asks for.

use std::io::{self, ErrorKind};

use mysql_async::OptsBuilder;
use mysql_async::prelude::Queryable;
use tokio_postgres::SimpleQueryMessage;

use crate::base::percent::encoded;
use crate::clients::{mysql, postgres};
use crate::endpoint::{Endpoint, Protocol};
use crate::hold::OwnPort;
use crate::locks::StoreUrl;
use crate::wire::report::{QUESTION_ATTRIBUTE, QUESTION_OPTION};

pub(crate) enum Sql {
    Postgres(postgres::Connection),
    Mysql(mysql_async::Conn),
}

/// The user and the password for a database: from the URL, or from where the database's own client finds them.
pub(crate) fn account(url: &Endpoint, database: &str) -> io::Result<(String, Option<String>)> {
    let (login, is_postgres) = (url.login(), url.protocol == Protocol::Postgres);
    let user = login.user.map(|user| encoded(&user) + "@").unwrap_or_default();
    let text = format!(
        "{}://{user}{}/{}",
        if is_postgres { "postgres" } else { "mysql" },
        url.address(),
        encoded(database)
    );
    let found = StoreUrl::read(&text, 0).and_then(|url| match is_postgres {
        true => url.postgres(false, &mut Vec::new()).map(|server| {
            let password = server
                .config
                .get_password()
                .map(|bytes| String::from_utf8_lossy(bytes).into_owned());
            (server.config.get_user().map(str::to_owned), password)
        }),
        false => url.mysql(false, &mut Vec::new()).map(|options| {
            (
                options.user().map(str::to_owned),
                options.pass().map(str::to_owned),
            )
        }),
    });
    let (user, password) = found.map_err(io::Error::other)?;
    Ok((user.unwrap_or_default(), login.password.or(password)))
}

impl Sql {
    /// An error has the server's text. Its kind is `PermissionDenied` if only a password or a right is missing,
    /// and `NotFound` if the database is.
    pub async fn open(
        port: &OwnPort,
        url: &Endpoint,
        database: &str,
        question: Option<&str>,
    ) -> io::Result<Sql> {
        let (user, password) = account(url, database)?;
        if url.protocol == Protocol::Postgres {
            let question = question.map(|question| format!(" -c {QUESTION_OPTION}={question}"));
            let mut config = tokio_postgres::Config::new();
            config
                .user(&user)
                .dbname(database)
                .options(url.login().options + &question.unwrap_or_default());
            if let Some(password) = password {
                config.password(password);
            }
            return match postgres::log_in(&config, port.connect().await?).await {
                Err(error) if postgres::text_of(&error).ends_with("password missing") => {
                    Err(lacks(&user, "PGPASSWORD or ~/.pgpass"))
                }
                opened => opened.map(Sql::Postgres).map_err(of_postgres),
            };
        }
        let options = OptsBuilder::default()
            .ip_or_hostname("127.0.0.1")
            .tcp_port(port.number);
        let options = question.into_iter().fold(options, |options, question| {
            options.connect_attribute(QUESTION_ATTRIBUTE, question)
        });
        Sql::open_mysql(options, (user, password), database).await
    }

    /// Runs one statement at the store itself. A local port won't do for MySQL: over TLS, only a gate takes a
    /// password that the client has encrypted for a connection without TLS.
    pub async fn ask_store(url: &Endpoint, database: &str, statement: &str) -> io::Result<Vec<String>> {
        if url.protocol == Protocol::Postgres {
            let port = OwnPort::without_token(url)?;
            return Sql::open(&port, url, database, None)
                .await?
                .column(statement)
                .await;
        }
        let session = Sql::open_mysql(mysql::options_for(url), account(url, database)?, database).await?;
        session.column(statement).await
    }

    async fn open_mysql(
        options: OptsBuilder,
        (user, password): (String, Option<String>),
        database: &str,
    ) -> io::Result<Sql> {
        let options = options
            .prefer_socket(false)
            .user(Some(&user))
            .pass(password.clone())
            .db_name(Some(database));
        match mysql::log_in(options.into(), None).await {
            Err(mysql_async::Error::Server(error)) if error.code == LOGIN_DENIED && password.is_none() => {
                Err(lacks(&user, "MYSQL_PWD or ~/.my.cnf"))
            }
            opened => opened.map(Sql::Mysql).map_err(of_mysql),
        }
    }

    /// Runs one statement, and ends the session. Returns the first value of the result, or an empty text.
    pub async fn run(self, statement: &str) -> io::Result<String> {
        Ok(self
            .column(statement)
            .await?
            .into_iter()
            .next()
            .unwrap_or_default())
    }

    /// The same with the first value of each row.
    async fn column(self, statement: &str) -> io::Result<Vec<String>> {
        match self {
            Sql::Postgres(mut connection) => {
                let messages = connection.client.simple_query(statement).await;
                connection.ends_gracefully = true;
                let first = |message| match message {
                    SimpleQueryMessage::Row(row) => row.try_get(0).ok()?.map(str::to_owned),
                    _ => None,
                };
                Ok(messages
                    .map_err(of_postgres)?
                    .into_iter()
                    .filter_map(first)
                    .collect())
            }
            Sql::Mysql(mut connection) => {
                let rows: Result<Vec<mysql_async::Row>, _> = connection.query(statement).await;
                let _has_ended_already = connection.disconnect().await;
                Ok(rows
                    .map_err(of_mysql)?
                    .iter()
                    .filter_map(|row| row.get_opt(0)?.ok())
                    .collect())
            }
        }
    }
}

fn lacks(user: &str, places: &str) -> io::Error {
    with_kind(
        true,
        format!("the server wants the password of {user}; put it into {places}"),
    )
}

fn of_postgres(error: tokio_postgres::Error) -> io::Error {
    // invalid_catalog_name
    if postgres::has_class(&error, &["3D000"]) {
        return io::Error::new(ErrorKind::NotFound, postgres::text_of(&error));
    }
    // insufficient_privilege and invalid_schema_name
    with_kind(
        postgres::has_class(&error, &["42501", "3F000"]),
        postgres::text_of(&error),
    )
}

fn of_mysql(error: mysql_async::Error) -> io::Error {
    match error {
        mysql_async::Error::Server(error) if error.code == UNKNOWN_DATABASE => {
            io::Error::new(ErrorKind::NotFound, error.message)
        }
        mysql_async::Error::Server(error) => with_kind(error.code == COMMAND_DENIED, error.message),
        other => io::Error::other(other),
    }
}

fn with_kind(lacks_right: bool, text: String) -> io::Error {
    io::Error::new(
        if lacks_right {
            ErrorKind::PermissionDenied
        } else {
            ErrorKind::Other
        },
        text,
    )
}

pub(crate) const LOGIN_DENIED: u16 = 1045;
pub(crate) const COMMAND_DENIED: u16 = 1142;
const UNKNOWN_DATABASE: u16 = 1049;
