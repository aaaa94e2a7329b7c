//! What PostgreSQL and MySQL share. One resource covers a server, because a session can change other databases than its
//! own. The rules take only the job's accounts, and the server checks their passwords.
//!
//! The lock-down ties these accounts to the gate's address. The lock gets a database that the job still reaches directly.

mod client;

use std::io::{self, ErrorKind};

pub(crate) use self::client::{COMMAND_DENIED, LOGIN_DENIED, Sql, account};
use super::{check_store, grouped, upstream_tls};
use crate::endpoint::Endpoint;
use crate::setup::draft::{Draft, LockStep, Yaml, yaml};

/// One account of the job at a server.
pub(super) struct Account<'u> {
    pub user: String,
    /// The gate's host needn't know it.
    pub password: Option<String>,
    urls: Vec<&'u Endpoint>,
    /// That of each URL.
    pub databases: Vec<String>,
    /// The gate's way to the server, with this login.
    pub server: Endpoint,
    /// A database in which the login has worked.
    entrance: Option<String>,
}

impl<'u> Account<'u> {
    /// Tries the logins of these URLs. `fallbacks` are for a job that has yet to create its database.
    pub async fn all_of(
        draft: &mut Draft,
        urls: &[&'u Endpoint],
        fallbacks: &[&str],
    ) -> io::Result<Vec<Account<'u>>> {
        let logins = urls
            .iter()
            .map(|url| Ok((account(url, &url.login().place)?, *url)));
        let mut accounts = Vec::new();
        for group in grouped(logins.collect::<io::Result<Vec<_>>>()?, |((user, _), _)| {
            user.clone()
        }) {
            let ((user, password), url) = group[0].clone();
            let mut account = Account {
                server: url.with_login(&user, password.as_deref()),
                user,
                password,
                urls: group.iter().map(|(_, url)| *url).collect(),
                databases: group.iter().map(|(_, url)| url.login().place).collect(),
                entrance: None,
            };
            account.check_names().await?;
            account.choose_tls().await?;
            account.enter(draft, fallbacks).await?;
            accounts.push(account);
        }
        Ok(accounts)
    }

    async fn check_names(&self) -> io::Result<()> {
        if self
            .user
            .contains(|sign: char| "*?\"'`\\".contains(sign) || sign.is_control())
        {
            return Err(io::Error::other(
                "init takes no user with * ? \\ or a quote; write its rule by hand",
            ));
        }
        for (url, database) in self.urls.iter().zip(&self.databases) {
            if database.is_empty() {
                return Err(io::Error::other("name the job's database in the URL"));
            }
            check_store(&url.with_login(&self.user, None), database).await?;
        }
        Ok(())
    }

    /// A client may use TLS without checking the certificate, but the gate can't.
    async fn choose_tls(&mut self) -> io::Result<()> {
        let Some(ways) = self.server.with_and_without_tls() else {
            return Ok(());
        };
        let tries = if self.server.checks_certificate() { 1 } else { 2 };
        let mut outcome = Ok(());
        for way in ways.into_iter().take(tries) {
            outcome = self.try_way(way).await;
            if outcome.is_ok() {
                break;
            }
        }
        outcome.map_err(|error| {
            io::Error::other(format!(
                "{error}. The server must take the job's login from this host. If it insists on TLS, use a host name from its certificate, and add ?sslrootcert=FILE"
            ))
        })
    }

    async fn try_way(&mut self, way: Result<Endpoint, crate::endpoint::UrlError>) -> io::Result<()> {
        self.server = way
            .map_err(io::Error::other)?
            .with_login(&self.user, self.password.as_deref());
        match self.log_in(&self.databases[0]).await {
            Err(error) if error.kind() == ErrorKind::NotFound || self.lacks_password(&error) => Ok(()),
            outcome => outcome,
        }
    }

    async fn enter(&mut self, draft: &mut Draft, fallbacks: &[&str]) -> io::Result<()> {
        let store = self.server.address();
        for database in &self.databases {
            match self.log_in(database).await {
                Ok(()) => self.entrance = Some(database.clone()),
                Err(error) if self.lacks_password(&error) => return Ok(()),
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    draft
                        .steps
                        .note(format!("{store}: the database {database} doesn't exist yet."));
                }
                Err(error) => return Err(error),
            }
        }
        for database in fallbacks {
            if self.entrance.is_none() && self.log_in(database).await.is_ok() {
                self.entrance = Some((*database).into());
            }
        }
        Ok(())
    }

    pub async fn log_in(&self, database: &str) -> io::Result<()> {
        Sql::ask_store(&self.server, database, "SELECT 1").await.map(drop)
    }

    fn lacks_password(&self, error: &io::Error) -> bool {
        error.kind() == ErrorKind::PermissionDenied && self.password.is_none()
    }

    /// The first column of a result. It is empty if `init` can't log in.
    pub async fn ask(&self, question: &str) -> io::Result<Vec<String>> {
        match &self.entrance {
            Some(database) => Sql::ask_store(&self.server, database, question).await,
            None => Ok(Vec::new()),
        }
    }

    /// To find the primary among several servers, the gate logs in to `database` by itself.
    pub fn upstream(&self, draft: &mut Draft, listener: &str, database: &str) -> io::Result<Yaml> {
        let tls = upstream_tls(draft, &self.server)?;
        if self.server.for_each_host().len() == 1 {
            return Ok(yaml! { url: self.server.for_upstream(""), tls: tls });
        }
        let file = self
            .password
            .as_ref()
            .map(|password| draft.secret(&format!("{listener}-password"), password));
        Ok(
            yaml! { url: self.server.for_upstream(database), tls: tls, username: &*self.user, password_file: file.transpose()? },
        )
    }

    /// `product` is `None` if `init` can't log in.
    pub fn add_steps(&self, draft: &mut Draft, listener: &str, product: Option<&str>, lock_down: &str) {
        let Account { user, server, .. } = self;
        for (url, database) in self.urls.iter().zip(&self.databases) {
            draft.via("DATABASE_URL", url, listener, user);
            draft.steps.stores.push(url.for_job(user, database));
        }
        let tls = match server.checks_certificate() {
            true => "",
            false => ". The gate connects without TLS. For TLS, add ?sslrootcert=FILE to the URL",
        };
        draft.steps.found.push(format!(
            "{} at {}, with the database {}{tls}",
            product.unwrap_or(&format!(
                "{} (no password, so the login is not tested)",
                server.family()
            )),
            server.address(),
            self.databases.join(" and the database ")
        ));
        draft.steps.note(format!(
            "{}: the gate takes only the job's account, and leaves its password to the server.",
            server.address()
        ));
        draft.steps.lock_down.push(format!(
            "{lock_down}\nOther users keep their access. If another application logs in as {user}, give it a user of its own first.{}",
            draft.warning_of_one_host()
        ));
    }

    pub fn lock_database(&self) -> String {
        format!("{}_locks", self.databases[0])
    }

    /// The first store with a place for the lock gets it.
    pub fn offer_lock(&self, draft: &mut Draft, user: &str, statements: &str) {
        draft.steps.lock.get_or_insert(LockStep {
            url: self.urls[0].for_job(user, &self.lock_database()),
            preparation: format!(
                "Give the lock a database that stays open to the job. As the administrator of {}:\n    {statements}",
                self.server.address()
            ),
        });
    }
}
