//! A database of PostgreSQL or MySQL. The lock-down ties the job's own account to the gate's address, and leaves all
//! other accounts alone. The lock gets a database beside it, which the job still reaches directly.

use std::io::{self, ErrorKind};

use super::draft::{Draft, Part, authority, check_store, source_for_store, yaml};
use crate::cli::stores::sql::{Sql, account};
use crate::hold::{GateUrl, Protocol};

pub(super) async fn add(draft: &mut Draft, url: &GateUrl) -> io::Result<()> {
    let (database, is_postgres) = (url.login().place, url.protocol == Protocol::Postgres);
    let (user, password) = account(url, &database)?;
    if user.contains(|sign: char| "*?\"'`\\".contains(sign) || sign.is_control()) {
        return Err(io::Error::other(
            "init takes no user with * ? \\ or a quote; write its rule by hand",
        ));
    }
    check_store(&url.with_login(&user, None), &database).await?;
    let (protocol, port, token, question) = match is_postgres {
        true => ("postgres", 5433, "startup_option: fencegate.token", OF_POSTGRES),
        false => ("mysql", 3307, "connection_attribute: fencing_token", OF_MYSQL),
    };
    let (server, answer) = ask_as_gate(url, &user, password.as_deref(), question).await?;
    let method = if password.is_none() && answer.is_some() {
        "trust"
    } else {
        "md5"
    };
    let answer = answer.unwrap_or(format!("{protocol} (no password, so the login is not tested)||%"));
    let tls = match server.checks_certificate() {
        true => "",
        false => ". The gate connects without TLS. For TLS, add ?sslrootcert=FILE to the URL",
    };
    let mut values = answer.split('|');
    let [product, seen_as, account_host] = [(); 3].map(|()| values.next().unwrap_or_default());
    let gate = if seen_as.is_empty() {
        source_for_store(url).await?
    } else {
        seen_as.to_owned()
    };

    let name = draft.unique(protocol);
    let mut upstream = format!("url: {}", yaml(&server.with_parts("", "")));
    // To find the primary, the gate needs a login of its own.
    if url.for_each_host().len() > 1 {
        upstream = format!(
            "url: {}, username: {}",
            yaml(&server.with_parts("", if is_postgres { &database } else { "" })),
            yaml(&user)
        );
        upstream.extend(password.map(|password| {
            format!(
                ", password_file: {}",
                draft.secret(&format!("{name}-password"), &password).0
            )
        }));
    }
    upstream.extend(authority(&server).map(|key| format!(", {key}")));
    let resource = draft.resource(&format!("{name}/{database}"));
    let lines = [
        format!("protocol: {protocol}"),
        format!("upstream: {{ {upstream} }}"),
        "rules:".into(),
        format!(
            "  - {{ name: job, match: {{ database: {} }}, resource: {resource}, token: {{ {token} }} }}",
            yaml(&database)
        ),
    ];
    let bind = draft.listener(&name, port, &lines);

    let locks = format!("{database}_locks");
    let (lock_user, preparation, lock_down) = match is_postgres {
        true => (
            user.clone(),
            format!("    CREATE DATABASE \"{locks}\" OWNER \"{user}\";"),
            postgres_lock_down(&database, &user, &gate, method),
        ),
        false => (
            format!("{user}_lock"),
            format!(
                "    CREATE DATABASE `{locks}`; CREATE USER '{user}_lock'@'{account_host}' IDENTIFIED BY 'THE PASSWORD OF THE JOB'; GRANT ALL ON `{locks}`.* TO '{user}_lock'@'{account_host}';"
            ),
            format!(
                "MySQL: as its administrator, move the account to the gate's address. Then KILL its open sessions:\n    \
                 RENAME USER '{user}'@'{account_host}' TO '{user}'@'{gate}'; CREATE USER '{user}'@'{account_host}' ACCOUNT LOCK;\n\
                 If it is the DEFINER of views, triggers, routines or events, these now fail for all users. Then give the locked account their rights:\n    \
                 GRANT ALL ON `{database}`.* TO '{user}'@'{account_host}';"
            ),
        ),
    };
    draft.lock.get_or_insert((
        url.with_parts(&lock_user, &locks),
        format!(
            "Give the lock a database that stays open to the job. As the administrator of {}:\n{preparation}",
            url.address()
        ),
    ));
    let part = Part {
        found: format!(
            "{product} at {}, with the database {database}{tls}",
            url.address()
        ),
        via: format!(
            "{}={}",
            draft.unique("DATABASE_URL"),
            url.for_listener(bind, &user)
        ),
        stores: vec![url.with_parts(&user, &database)],
        lock_down: format!(
            "{lock_down}\nOther users keep their access. If another application logs in as {user}, give it a user of its own first.{}",
            draft.warning_of_one_host()
        ),
    };
    draft.parts.push(part);
    Ok(())
}

/// A client may use TLS without checking the certificate, but the gate can't. Returns the gate's URL and the answer.
/// There is none without the job's password, which the gate's host needn't know.
async fn ask_as_gate(
    url: &GateUrl,
    user: &str,
    password: Option<&str>,
    question: &str,
) -> io::Result<(GateUrl, Option<String>)> {
    let ask = async |server: Result<GateUrl, String>| {
        let server = server.map_err(io::Error::other)?.with_login(user, password);
        match Sql::ask_store(&server, &url.login().place, question).await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied && password.is_none() => {
                Ok((server, None))
            }
            answer => answer.map(|answer| (server, Some(answer))),
        }
    };
    let Some([checked, plain]) = url.with_and_without_tls() else {
        return ask(Ok(url.clone())).await;
    };
    if let Ok(answered) = ask(checked).await {
        return Ok(answered);
    }
    ask(plain).await.map_err(|error| {
        io::Error::other(format!(
            "{error}. If the server insists on TLS, use a host name from its certificate, and add ?sslrootcert=FILE"
        ))
    })
}

fn postgres_lock_down(database: &str, user: &str, gate: &str, method: &str) -> String {
    let bits = if gate.contains(':') { 128 } else { 32 };
    format!(
        "PostgreSQL: put these lines at the top of pg_hba.conf, on each server. Keep the job's method of login (md5 also takes SCRAM):\n    \
         host \"{database}\" \"{user}\" {gate}/{bits} {method}\n    \
         host \"{database}\" \"{user}\" all reject\n\
         Then, as its administrator:\n    \
         SELECT pg_reload_conf(); SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '{database}' AND usename = '{user}' AND client_addr <> '{gate}';"
    )
}

/// The product, this host's address as the server sees it, and in MySQL the host of the account.
const OF_POSTGRES: &str = "SELECT concat('PostgreSQL ', split_part(current_setting('server_version'), ' ', 1), '|', host(inet_client_addr()))";
const OF_MYSQL: &str = "SELECT CONCAT(IF(@@version LIKE '%MariaDB%', 'MariaDB ', 'MySQL '), SUBSTRING_INDEX(@@version, '-', 1), '|', \
    SUBSTRING_INDEX(USER(), '@', -1), '|', SUBSTRING_INDEX(CURRENT_USER(), '@', -1))";
