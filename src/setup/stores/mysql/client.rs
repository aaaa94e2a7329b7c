//! The MySQL sessions of `init`, `lock-down`, `verify` and `bypass`. They use the login of the job (the user's program).
//! They find it where the program `mysql` finds it: in the URL, in `MYSQL_PWD` or in `~/.my.cnf`.

use std::path::PathBuf;

use async_trait::async_trait;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Opts, OptsBuilder, Row};

use super::MysqlStore;
use crate::clients::ClientError;
use crate::clients::mysql::{LOGIN_DENIED, at_local_port, log_in, options_for};
use crate::endpoint::{Endpoint, UrlLogin, named_file, variable};
use crate::locks::password::{home_path, in_my_cnf, own_user, read_private};
use crate::setup::guard::SqlProduct;
use crate::setup::stores::sql::{SessionRoute, SqlDriver, SqlSessionError, login_of};
use crate::wire::report::QUESTION_ATTRIBUTE;

#[async_trait(?Send)]
impl SqlDriver for MysqlStore {
    async fn run(
        &self,
        route: SessionRoute<'_>,
        url: &Endpoint,
        statements: &[&str],
    ) -> Result<Vec<String>, SqlSessionError> {
        let mut connection = open(route, url).await.map_err(SqlSessionError::Login)?;
        let rows = rows_of(&mut connection, statements).await;
        let _has_ended_already = connection.disconnect().await;
        let rows = rows.map_err(|error| SqlSessionError::Statement(error.into()))?;
        Ok(rows.iter().filter_map(|row| row.get_opt(0)?.ok()).collect())
    }

    fn set_for_transaction(&self, values: &[(&str, &str)]) -> String {
        let each = values.iter().map(|(name, value)| format!("@{name} = '{value}'"));
        format!("SET {}", each.collect::<Vec<_>>().join(", "))
    }

    fn name_of_token_list(&self) -> &'static str {
        "fencing_tokens"
    }

    fn product(&self) -> SqlProduct {
        SqlProduct::Mysql
    }

    fn rights_for_proof(&self) -> &'static str {
        "CONNECTION ADMIN (MySQL: CONNECTION_ADMIN) and PROCESS"
    }

    fn create_table(&self) -> &'static str {
        "CREATE TABLE"
    }

    fn query_about_case(&self) -> Option<&'static str> {
        Some("SELECT @@lower_case_table_names")
    }
}

async fn rows_of(connection: &mut Conn, statements: &[&str]) -> mysql_async::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for statement in statements {
        rows.append(&mut connection.query(*statement).await?);
    }
    Ok(rows)
}

async fn open(route: SessionRoute<'_>, url: &Endpoint) -> Result<Conn, ClientError> {
    let options = match route {
        // This can't use a local port that adds TLS. The client would encrypt its password as for a connection
        // without TLS, and only a gate accepts such a password over TLS.
        SessionRoute::ToStore => options_for(url),
        SessionRoute::Through { port, query } => match query {
            Some(query) => at_local_port(port.number).connect_attribute(QUESTION_ATTRIBUTE, query),
            None => at_local_port(port.number),
        },
    };
    let login = login_of(url)?;
    match log_in(with_login(options, &login), None).await {
        Err(mysql_async::Error::Server(error)) if error.code == LOGIN_DENIED && login.password.is_none() => {
            Err(ClientError::Login {
                store: "MySQL",
                user: login.user.unwrap_or_default(),
                places: PASSWORD_SOURCES,
            })
        }
        opened => Ok(opened?),
    }
}

pub(super) fn with_login(options: OptsBuilder, login: &UrlLogin) -> Opts {
    let options = options.user(login.user.as_ref()).pass(login.password.as_ref());
    options.db_name(Some(&login.path)).into()
}

pub(super) fn with_account(url: &Endpoint, warnings: &mut Vec<String>) -> Endpoint {
    let UrlLogin { user, password, .. } = url.login();
    let file = read_private(&home_path(".my.cnf", &variable), warnings).unwrap_or_default();
    let user = user.or_else(|| in_my_cnf(&file, "user")).or_else(own_user);
    let password = password
        .or_else(|| variable("MYSQL_PWD"))
        .or_else(|| in_my_cnf(&file, "password"));
    url.with_login(&user.unwrap_or_default(), password.as_deref())
}

/// The client certificate and its key that `~/.my.cnf` names, in any section and whatever the file's mode is. Without
/// them, the server would refuse the login, and that would look like a locked-down server.
pub(super) fn client_cert_from_my_cnf() -> Option<(PathBuf, PathBuf)> {
    let bytes = std::fs::read(home_path(".my.cnf", &variable)).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    let without_sections = text.lines().map(str::trim).filter(|line| !line.starts_with('['));
    let options =
        without_sections.map(|line| line.trim_start_matches("loose").trim_start_matches(['-', '_']));
    let file = format!("[client]\n{}", options.collect::<Vec<_>>().join("\n"));
    let certificate = named_file(in_my_cnf(&file, "ssl-cert")?);
    let key = in_my_cnf(&file, "ssl-key").map_or(certificate.clone(), named_file);
    Some((certificate, key))
}

pub(super) const PASSWORD_SOURCES: &str = "MYSQL_PWD or ~/.my.cnf";
