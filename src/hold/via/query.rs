//! Asks a gate what it would do with a write, without sending one. `hold` and `verify` use this. The gate's response is
//! a [`GateReport`], which names the write's resources and says whether they are fenced. Each protocol has its own form
//! of the query (see `wire/report.rs`). If the address is a real store and no gate, the query changes nothing there.
//!
//! This file also has [`InternalPort`], a local port for database clients inside this process.

use std::io;
use std::sync::Arc;

use futures_util::future::join_all;

use super::{GateOutage, LocalPorts, mysql_greeting, outage, tcp_greeting};
use crate::clients::{ClientError, connect, http, postgres, redis, variable, with_step_timeout};
use crate::endpoint::{Endpoint, UrlProtocol};
use crate::hold::DEFAULT_HEADER;
use crate::hold::presented::PresentedTokens;
use crate::hold::term::HolderTerm;
use crate::hold::verdict::{JobRequestTarget, NO_GATE, Strictness};
use crate::net::{NetStream, dial};
use crate::report::{GateRefusal, GateReport, LoginKind};
use crate::wire::report::{LOGIN_FIELD, QUESTION_FIELD, QUESTION_OPTION, QUESTION_WRITE, REPORT_FIELD};

/// Describes the write that the gate is asked about.
#[derive(Clone, Copy)]
pub(crate) struct ReportQuery<'q> {
    /// An encoded path, a key, or a database. Plain TCP ignores it, and uses the resource in the gate's URL.
    pub(crate) name: &'q str,
    /// The HTTP method. For Redis, `DELETE` stands for `DEL` and any other for `SET`. The other protocols ignore it.
    pub(crate) method: &'q str,
    /// The HTTP `Host`, if it is not the gate's name.
    pub(crate) host: Option<&'q str>,
}

/// Why a query has brought no report.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ReportQueryError {
    #[error("{NO_GATE}")]
    NoGate,
    /// The connection has ended without a response. A store may do that, and so does a load balancer whose gate is
    /// down.
    #[error("{NO_GATE}")]
    Closed,
    #[error("the gate refuses to say what it fences: {0}")]
    Refused(GateRefusal),
    #[error("{message}")]
    Unreachable {
        message: String,
        cause: Arc<ClientError>,
    },
}

impl ReportQueryError {
    /// Whether a restart of the gate would explain the error, so that a retry may help.
    pub(in crate::hold) fn is_retryable(&self) -> bool {
        match self {
            ReportQueryError::Closed => true,
            ReportQueryError::Unreachable { cause, .. } => outage::is_retryable(cause),
            ReportQueryError::NoGate | ReportQueryError::Refused(_) => false,
        }
    }
}

/// A local port for clients in this process. It adds the token as a port of `--via` does, but prints no warnings.
pub(crate) struct InternalPort {
    pub(crate) number: u16,
    ports: LocalPorts,
}

impl InternalPort {
    pub(in crate::hold) fn open(
        gate: &Endpoint,
        term: &Arc<HolderTerm>,
        header: &str,
    ) -> io::Result<InternalPort> {
        let via = super::ViaSpec {
            variable: String::new(),
            gate: gate.clone(),
        };
        let ports = LocalPorts::open(&[via], Vec::new(), term, header, Strictness::Lenient)?;
        ports.ports[0].warnings.silence();
        Ok(InternalPort {
            number: ports.ports[0].id.number,
            ports,
        })
    }

    /// Opens a port that adds no token.
    pub(crate) fn without_token(gate: &Endpoint) -> io::Result<InternalPort> {
        let term = HolderTerm::not_yet_begun("fencegate".as_ref());
        // Record "not the leader" as the answer to all future election checks, so that no request waits for one.
        term.record_not_leading(u64::MAX - 1);
        InternalPort::open(gate, &Arc::new(term), DEFAULT_HEADER)
    }

    /// Opens a port that presents the token 1 without a lock. Use it only for a temporary gate, which forgets all
    /// tokens when it ends.
    pub(crate) fn with_made_up_token(gate: &Endpoint, lock: Option<&str>) -> io::Result<InternalPort> {
        let program = "fencegate-init".as_ref();
        let term = HolderTerm::of(PresentedTokens::with_dummy_token(lock, program), program);
        InternalPort::open(gate, &Arc::new(term), DEFAULT_HEADER)
    }

    /// Replaces a client's error with the port's own, if the port could not reach the gate.
    pub(crate) fn cause_of(&self, error: ClientError) -> ClientError {
        let own = self.ports.ports[0].connect_error.lock().take();
        own.map_or(error, ClientError::at_connect)
    }

    pub(crate) async fn connect(&self) -> io::Result<NetStream> {
        Ok(NetStream::tcp(dial(("127.0.0.1", self.number)).await?))
    }
}

impl<'q> ReportQuery<'q> {
    pub(crate) fn about(name: &'q str) -> Self {
        ReportQuery {
            name,
            method: "PUT",
            host: None,
        }
    }

    pub(in crate::hold) fn of(target: &'q JobRequestTarget) -> Self {
        ReportQuery {
            host: target.host.as_deref(),
            ..ReportQuery::about(&target.name)
        }
    }

    /// Sends the query without a login. The URL of `gate` must have only one host.
    pub(crate) async fn send(self, gate: &Endpoint) -> Result<GateReport, ReportQueryError> {
        self.send_with_login(gate, &[]).await
    }

    /// Sends the query to each host. It retries for a few seconds while all are unreachable.
    pub(in crate::hold) async fn send_to_all(
        self,
        hosts: &[Endpoint],
    ) -> Vec<Result<GateReport, ReportQueryError>> {
        let outage = GateOutage::default();
        let is_unavailable = |response: &Result<GateReport, ReportQueryError>| {
            response.as_ref().is_err_and(ReportQueryError::is_retryable)
        };
        loop {
            let responses = join_all(hosts.iter().map(|host| self.send(host))).await;
            if !responses.iter().all(is_unavailable) || !outage.wait().await {
                return responses;
            }
        }
    }

    /// Like [`ReportQuery::send`], but with the job's login if the gate checks logins. Only then does the report show
    /// the gate's marks, which are the highest tokens that it has seen.
    pub(crate) async fn send_as_job(self, gate: &Endpoint) -> Result<GateReport, ReportQueryError> {
        let report = self.send(gate).await?;
        match report.logins.is_empty() {
            true => Ok(report),
            false => self.send_with_login(gate, &report.logins).await,
        }
    }

    async fn send_with_login(
        self,
        gate: &Endpoint,
        logins: &[LoginKind],
    ) -> Result<GateReport, ReportQueryError> {
        // Get the login before the timeout starts, because fetching a role's keys has its own timeout.
        let login = gate
            .http_login(logins)
            .await
            .map_err(|error| ReportQueryError::Unreachable {
                message: error.to_string(),
                cause: Arc::new(error.into()),
            })?;
        let asking = async {
            match gate.protocol {
                UrlProtocol::Http => self.over_http(gate, &login).await,
                UrlProtocol::Redis => self.over_redis(gate, logins).await,
                UrlProtocol::Postgres => self.over_postgres(gate).await,
                UrlProtocol::Mysql => self.over_mysql(gate).await,
                UrlProtocol::Tcp => over_tcp(gate).await,
            }
        };
        match with_step_timeout(Box::pin(asking)).await {
            Ok(report) => report,
            Err(ClientError::Refused(refusal)) => Err(ReportQueryError::Refused(refusal)),
            Err(cause) => Err(ReportQueryError::Unreachable {
                message: match &cause {
                    ClientError::Unreachable(error) => outage::explain(gate, error),
                    other => gate.unreachable(other),
                },
                cause: Arc::new(cause),
            }),
        }
    }

    async fn over_http(self, gate: &Endpoint, login: &http::HttpStoreLogin) -> ReportQueryResult {
        let head = http::OutgoingHead {
            method: "HEAD",
            host: self.host.unwrap_or(gate.host()),
            target: self.name,
            fields: &[(QUESTION_FIELD, self.method)],
        };
        let stream = connect(gate).await?;
        let response = login.send(stream, head, b"").await?;
        let field = |name| http::field(&response, name);
        let detail = field("fencegate-detail").unwrap_or_default();
        let of_login = field(LOGIN_FIELD).map(|_| GateRefusal::new("login", detail));
        match http::refusal_in(&response).or(of_login) {
            Some(refusal) => Err(ClientError::Refused(refusal)),
            None => Ok(read(field(REPORT_FIELD))),
        }
    }

    async fn over_redis(self, gate: &Endpoint, logins: &[LoginKind]) -> ReportQueryResult {
        let mut connection = redis::RedisClientConnection::new(connect(gate).await?, 1 << 20);
        let login = gate.login();
        if !logins.is_empty()
            && let Some(password) = login.password.or_else(|| variable(redis::PASSWORD))
        {
            let auth = ["AUTH", login.user.as_deref().unwrap_or("default"), &password];
            let _refused_later = connection.request(&auth.map(str::as_bytes)).await;
        }
        let command = if self.method == "DELETE" { "del" } else { "set" };
        let words = ["FENCE", "REPORT", "WRITE", command, self.name].map(str::as_bytes);
        match connection.request(&words).await.map_err(ClientError::from) {
            Ok(reply) => match reply.error() {
                Some(("FENCED", why)) => Err(ClientError::Refused(GateRefusal::read(why))),
                _ => Ok(read(reply.as_str())),
            },
            Err(ClientError::InDoubt(error)) if outage::is_closed(&error) => {
                Ok(Err(ReportQueryError::Closed))
            }
            Err(error) => report_in(error),
        }
    }

    async fn over_postgres(self, gate: &Endpoint) -> ReportQueryResult {
        let port = InternalPort::without_token(gate)?;
        let login = gate.login();
        let mut config = tokio_postgres::Config::new();
        config
            .user(login.user.as_deref().unwrap_or(NOBODY))
            .dbname(self.name)
            .options(format!("{} -c {QUESTION_OPTION}={QUESTION_WRITE}", login.options));
        match postgres::log_in(&config, port.connect().await?).await {
            Ok(_) => Ok(Err(ReportQueryError::NoGate)),
            Err(error) => report_in(port.cause_of(error.into())),
        }
    }

    async fn over_mysql(self, gate: &Endpoint) -> ReportQueryResult {
        let login = gate.login();
        let database = if self.name.is_empty() {
            &login.path
        } else {
            self.name
        };
        let query = format!("{QUESTION_WRITE}{}", login.user.unwrap_or_default());
        // Use a random user, whose login fails at a real server. With a fixed name, MySQL's plugin
        // `connection_control` would delay the login longer after each failure.
        let user = format!("{NOBODY}_{:08x}", getrandom::u32().unwrap_or_default());
        let asking = mysql_greeting::query_gate(gate, (&user, database), &query);
        let error = asking.await.map_err(ClientError::at_connect)?;
        match GateRefusal::in_sql_error(&error) {
            Some(refusal) => Err(ClientError::Refused(refusal)),
            None => Ok(read(Some(&error))),
        }
    }
}

/// The outer error is a failed connection or a refusal. The inner error is for a server that has not answered as a
/// gate.
type ReportQueryResult = Result<Result<GateReport, ReportQueryError>, ClientError>;

async fn over_tcp(gate: &Endpoint) -> ReportQueryResult {
    Ok(match &*tcp_greeting::query(gate).await? {
        "" => Err(ReportQueryError::Closed),
        line if let Some(refusal) = tcp_greeting::refusal_of_host(line) => {
            Err(ReportQueryError::Refused(refusal))
        }
        line => read(Some(line)),
    })
}

fn read(text: Option<&str>) -> Result<GateReport, ReportQueryError> {
    text.and_then(GateReport::read).ok_or(ReportQueryError::NoGate)
}

/// Extracts the report from an error, because a database's gate sends its report as an error. A real server sends its
/// own error, or closes.
fn report_in(error: ClientError) -> ReportQueryResult {
    match error {
        ClientError::Rejected { message, .. } => Ok(read(Some(&message))),
        ClientError::InDoubt(_) => Ok(Err(ReportQueryError::NoGate)),
        other => Err(other),
    }
}

/// The user name for a query that needs no real login.
const NOBODY: &str = "fencegate_question";
