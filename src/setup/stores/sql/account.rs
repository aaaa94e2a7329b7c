//! The accounts of a job (the user's program) at a PostgreSQL or MySQL server. `fencegate init` tests their logins, and
//! adds rules and printed steps for them to its draft of the configuration.
//!
//! One resource covers a whole server, because a session can change other databases than its own. The rules match
//! only the job's accounts, and the server checks their passwords.
//!
//! The *lock-down* closes the server to direct writes: it ties these accounts to the gate's address. The job's lock gets
//! a database that the job can still reach directly. If a firewall closes the whole server, the lock needs another one.

use std::io;

use super::{SessionRoute, SqlDriver, login_of};
use crate::base::context::ContextError;
use crate::clients::{ClientError, StoreErrorKind};
use crate::endpoint::{Endpoint, UrlError};
use crate::setup::draft::{self, ConfigDraft, LockSuggestion, RuleTarget, Yaml, yaml};
use crate::setup::stores::drafting::{check_store, grouped, upstream_tls};
use crate::setup::stores::firewall::Firewall;

/// One account of the job at a server.
pub(in crate::setup::stores) struct SqlAccount<'u> {
    pub(super) database: &'static dyn SqlDriver,
    pub(crate) user: String,
    /// The job's password. It may be unknown on the gate's host.
    pub(crate) password: Option<String>,
    urls: Vec<&'u Endpoint>,
    /// The database of each URL.
    pub(crate) databases: Vec<String>,
    /// The URL by which the gate reaches the server, with this account's login.
    pub(crate) server: Endpoint,
    /// A database in which the login has worked.
    login_database: Option<String>,
    /// The entries of `databases` that don't exist at the server.
    missing: Vec<String>,
}

impl<'u> SqlAccount<'u> {
    /// Groups the URLs by user, and tries each login. `fallbacks` are databases to log in to if the job has not
    /// created its own yet.
    pub(crate) async fn all_of(
        database: &'static dyn SqlDriver,
        urls: &[&'u Endpoint],
        fallbacks: &[&str],
    ) -> io::Result<Vec<SqlAccount<'u>>> {
        let completed = |url: &Endpoint| database.with_account(url, &mut Vec::new());
        let mut accounts = Vec::new();
        for urls in grouped(urls.iter().copied(), |url| completed(url).login().user) {
            let server = completed(urls[0]);
            let login = login_of(&server).map_err(io::Error::other)?;
            let mut account = SqlAccount {
                database,
                server,
                user: login.user.unwrap_or_default(),
                password: login.password,
                databases: urls.iter().map(|url| url.login().path).collect(),
                urls,
                login_database: None,
                missing: Vec::new(),
            };
            account.check_names().await?;
            account.choose_tls().await?;
            account.find_login_database(fallbacks).await?;
            accounts.push(account);
        }
        Ok(accounts)
    }

    async fn check_names(&self) -> io::Result<()> {
        if self
            .user
            .contains(|character: char| "*?\"'`\\".contains(character) || character.is_control())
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

    /// Finds out whether the gate can connect with TLS, or must do without. A client may use TLS without checking the
    /// certificate, but the gate always checks it.
    async fn choose_tls(&mut self) -> io::Result<()> {
        let Some(endpoints) = self.server.with_and_without_tls() else {
            return Ok(());
        };
        let tries = if self.server.checks_certificate() { 1 } else { 2 };
        let mut outcome = Ok(());
        for endpoint in endpoints.into_iter().take(tries) {
            outcome = self.try_endpoint(endpoint).await;
            if outcome.is_ok() {
                break;
            }
        }
        outcome.map_err(|error| {
            let hint = ". The server must take the job's login from this host, so check the user, its rights, and the password in \
                        PGPASSWORD or MYSQL_PWD. If it insists on TLS, use a host name from its certificate, and add ?sslrootcert=FILE";
            ContextError::hint_only(error, hint).into()
        })
    }

    async fn try_endpoint(&mut self, endpoint: Result<Endpoint, UrlError>) -> Result<(), ClientError> {
        self.server = endpoint?;
        match self.log_in(&self.databases[0]).await {
            Err(error)
                if error.rejection() == Some(StoreErrorKind::NoDatabase) || self.lacks_password(&error) =>
            {
                Ok(())
            }
            outcome => outcome,
        }
    }

    async fn find_login_database(&mut self, fallbacks: &[&str]) -> io::Result<()> {
        for database in &self.databases {
            match self.log_in(database).await {
                Ok(()) => self.login_database = Some(database.clone()),
                Err(error) if self.lacks_password(&error) => return Ok(()),
                Err(error) if error.rejection() == Some(StoreErrorKind::NoDatabase) => {
                    self.missing.push(database.clone());
                }
                Err(error) => return Err(error.into()),
            }
        }
        for database in fallbacks {
            if self.login_database.is_none() && self.log_in(database).await.is_ok() {
                self.login_database = Some((*database).into());
            }
        }
        Ok(())
    }

    pub(crate) async fn log_in(&self, database: &str) -> Result<(), ClientError> {
        self.run(database, "SELECT 1").await.map(drop)
    }

    async fn run(&self, database: &str, statement: &str) -> Result<Vec<String>, ClientError> {
        // A password file can have a different password for each database.
        let url = self
            .database
            .with_account(&self.server.with_path(database), &mut Vec::new());
        Ok(self
            .database
            .run(SessionRoute::ToStore, &url, &[statement])
            .await?)
    }

    fn lacks_password(&self, error: &ClientError) -> bool {
        let is_denied = matches!(error, ClientError::Login { .. })
            || error.rejection() == Some(StoreErrorKind::Forbidden);
        is_denied && self.password.is_none()
    }

    /// Runs a query, and returns the first column of its result. The list is empty if `init` can't log in.
    pub(crate) async fn query(&self, query: &str) -> io::Result<Vec<String>> {
        match &self.login_database {
            Some(database) => Ok(self.run(database, query).await?),
            None => Ok(Vec::new()),
        }
    }

    /// Describes the whole server as the data that a new rule fences. The server's `id` comes from the one host that
    /// has answered, so it is ignored if the URL has several hosts.
    pub(crate) fn target<'t>(&'t self, id: Option<&'t str>) -> RuleTarget<'t> {
        RuleTarget::server(
            &self.server,
            id.filter(|_| self.server.for_each_host().len() == 1),
        )
    }

    /// The listener's `upstream`. To find the primary among several servers, the gate logs in to `database` by
    /// itself. It uses the keys in `gate_user` for that, or else the job's account.
    pub(crate) fn upstream(
        &self,
        draft: &mut ConfigDraft,
        listener: &str,
        database: &str,
        gate_user: Option<Yaml>,
    ) -> io::Result<Yaml> {
        let tls = upstream_tls(draft, &self.server)?;
        let is_alone = self.server.for_each_host().len() == 1;
        let keys = yaml! { url: self.server.for_upstream(if is_alone { "" } else { database }), tls: tls };
        if is_alone || gate_user.is_some() {
            return Ok(keys.and(gate_user.unwrap_or(yaml! {})));
        }
        let file = self
            .password
            .as_ref()
            .map(|password| draft.add_secret(&format!("{listener}-password"), password));
        Ok(keys.and(yaml! { username: &*self.user, password_file: file.transpose()? }))
    }

    /// The rules for the databases in the account's URLs. A resource's name has the form `LISTENER/DATABASE`. The
    /// database in `resource` is left out, because the caller adds a rule for all databases.
    pub(crate) fn named_rules(
        &self,
        draft: &mut ConfigDraft,
        fence: &Yaml,
        resource: Option<&str>,
    ) -> Vec<Yaml> {
        // The rules of a service (`--guard`) don't contain that resource's name.
        let resource = resource.filter(|_| draft.options.guards.is_empty());
        let in_resource = resource.and_then(|name| Some(name.split_once('/')?.1));
        let named = self
            .databases
            .iter()
            .filter(|database| Some(&***database) != in_resource);
        named
            .map(|database| self.rule(draft, "job", Some(database)).and(fence.clone()))
            .collect()
    }

    /// The keys `name` and `match` of a rule for this account.
    pub(crate) fn rule(&self, draft: &mut ConfigDraft, name: &str, database: Option<&str>) -> Yaml {
        yaml! { name: draft.unique_name(name), match: yaml! { user: &*self.user, database: database } }
    }

    /// The rule that keeps this account out of these databases, if there are any.
    pub(crate) fn denying_rule(&self, draft: &mut ConfigDraft, databases: &[String]) -> Option<Yaml> {
        let database = match databases {
            [] => return None,
            [one] => Yaml::from(&**one),
            several => several.to_vec().into(),
        };
        let logins = yaml! { user: &*self.user, database: database };
        Some(yaml! { name: draft.unique_name("closed"), match: logins, action: "deny" })
    }

    /// Adds the account's `--via`, `--store` and trial reads to the draft. The pair is the listener's name and
    /// address. `product` is `None` if `init` can't log in.
    pub(crate) fn add_steps(
        &self,
        draft: &mut ConfigDraft,
        (name, listener): (&str, &str),
        product: Option<&str>,
    ) {
        let SqlAccount { user, server, .. } = self;
        for (url, database) in self.urls.iter().zip(&self.databases) {
            let via = draft.add_via("DATABASE_URL", url, listener, user);
            draft.steps.stores.push(url.for_job(user, database));
            // If the database doesn't exist yet, the trial read uses another one.
            let is_missing = self.missing.contains(database);
            if is_missing {
                draft.steps.add_note(format!(
                    "{}: the database {database} doesn't exist yet.",
                    server.address()
                ));
            }
            let tried = self
                .login_database
                .as_ref()
                .map(|login_database| if is_missing { login_database } else { database });
            draft.trial_reads.extend(tried.map(|tried| {
                draft::TrialRead {
                    listener: name.into(),
                    via,
                    store: self
                        .database
                        .with_account(&server.with_path(tried), &mut Vec::new()),
                    host: None,
                }
            }));
        }
        let tls = match server.checks_certificate() {
            true => "",
            false => ", without TLS (for TLS, add ?sslrootcert=FILE)",
        };
        if product.is_none() {
            draft.steps.without_password.push(server.address());
        }
        draft.steps.found.push(format!(
            "{} at {}, with the database {}{tls}",
            product.unwrap_or(&format!(
                "{} (no password, so the login is not tested)",
                server.family()
            )),
            server.address(),
            self.databases.join(" and the database ")
        ));
    }

    /// Adds a lock-down that closes the whole server to other hosts.
    pub(crate) async fn lock_down_network(&self, draft: &mut ConfigDraft) -> io::Result<()> {
        let step = Firewall::of(&self.server).close_from_here(&self.server).await?;
        draft.lock_down_by_address(step);
        draft.steps.closes_server = true;
        Ok(())
    }

    /// Suggests a database at this server for the job's lock, unless an earlier store has suggested one.
    pub(crate) fn suggest_lock(
        &self,
        draft: &mut ConfigDraft,
        (user, database): (&str, &str),
        client: &str,
        statements: &str,
    ) {
        draft.steps.lock.get_or_insert(LockSuggestion {
            url: self.urls[0].for_job(user, database),
            preparation: format!(
                "Give the lock its own database. In {client}, as the administrator of {}:\n    {statements}",
                self.server.address()
            ),
        });
    }
}
