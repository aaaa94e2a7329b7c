//! Asks one gate what it would do with a write: see `wire/report.rs`. A store at that address gets nothing that
//! could change it.

use std::io;
use std::sync::Arc;

use futures_util::future::join_all;

use super::{Absence, Ports, absence, mysql_greeting, tcp_greeting};
use crate::clients::{ClientError, connect, http, in_time, postgres, redis, variable};
use crate::endpoint::{Endpoint, Protocol};
use crate::hold::DEFAULT_HEADER;
use crate::hold::presented::Presented;
use crate::hold::term::Term;
use crate::hold::verdict::{NO_GATE, Strictness, Target};
use crate::net::{Stream, dial};
use crate::report::{LoginKind, Refusal, Report};
use crate::wire::report::{LOGIN_FIELD, QUESTION_FIELD, QUESTION_OPTION, REPORT_FIELD, WRITE};

/// A write.
#[derive(Clone, Copy)]
pub(crate) struct Question<'q> {
    /// An encoded path, a key, or a database. Plain TCP has the resource of its URL.
    pub(crate) name: &'q str,
    /// Redis knows only `PUT` and `DELETE`. Other protocols than HTTP ignore it.
    pub(crate) method: &'q str,
    /// For HTTP, if it is not the gate's name.
    pub(crate) host: Option<&'q str>,
}

/// Why there is no report.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum NoReport {
    #[error("{NO_GATE}")]
    NoGate,
    /// The connection has ended without an answer. A store may do that, and so does a balancer whose gate is away.
    #[error("{NO_GATE}")]
    Closed,
    #[error("the gate refuses to say what it fences: {0}")]
    Refused(Refusal),
    #[error("{message}")]
    Unreachable {
        message: String,
        cause: Arc<ClientError>,
    },
}

impl NoReport {
    /// Whether a gate that restarts would explain it.
    pub(in crate::hold) fn is_worth_a_wait(&self) -> bool {
        match self {
            NoReport::Closed => true,
            NoReport::Unreachable { cause, .. } => absence::is_worth_a_wait(cause),
            NoReport::NoGate | NoReport::Refused(_) => false,
        }
    }
}

/// A local port for the clients in this process. It prints nothing.
pub(crate) struct OwnPort {
    pub(crate) number: u16,
    ports: Ports,
}

impl OwnPort {
    pub(in crate::hold) fn open(gate: &Endpoint, term: &Arc<Term>, header: &str) -> io::Result<OwnPort> {
        let via = super::Via {
            variable: String::new(),
            gate: gate.clone(),
        };
        let ports = Ports::open(&[via], Vec::new(), term, header, Strictness::Lenient)?;
        ports.ports[0].warnings.silence();
        Ok(OwnPort {
            number: ports.ports[0].id.number,
            ports,
        })
    }

    pub(crate) fn without_token(gate: &Endpoint) -> io::Result<OwnPort> {
        let term = Term::awaited("fencegate".as_ref());
        // No request waits for the answer of an election.
        term.not_yet(u64::MAX - 1);
        OwnPort::open(gate, &Arc::new(term), DEFAULT_HEADER)
    }

    /// Only for a gate whose marks end with it.
    pub(crate) fn with_made_up_token(gate: &Endpoint, lock: Option<&str>) -> io::Result<OwnPort> {
        let program = "fencegate-init".as_ref();
        let term = Term::of(Presented::made_up(lock, program), program);
        OwnPort::open(gate, &Arc::new(term), DEFAULT_HEADER)
    }

    /// If the port could not reach the gate, that is the cause of a client's error.
    pub(crate) fn cause_of(&self, error: ClientError) -> ClientError {
        let own = self.ports.ports[0].connect_error.lock().take();
        own.map_or(error, ClientError::at_connect)
    }

    pub(crate) async fn connect(&self) -> io::Result<Stream> {
        Ok(Stream::tcp(dial(("127.0.0.1", self.number)).await?))
    }
}

impl<'q> Question<'q> {
    pub(crate) fn about(name: &'q str) -> Self {
        Question {
            name,
            method: "PUT",
            host: None,
        }
    }

    pub(in crate::hold) fn of(target: &'q Target) -> Self {
        Question {
            host: target.host.as_deref(),
            ..Question::about(&target.name)
        }
    }

    /// The URL has one host.
    pub(crate) async fn ask(self, gate: &Endpoint) -> Result<Report, NoReport> {
        self.ask_with(gate, &[]).await
    }

    /// Asks each host, and waits a few seconds if all are away.
    pub(in crate::hold) async fn ask_all(self, hosts: &[Endpoint]) -> Vec<Result<Report, NoReport>> {
        let absence = Absence::default();
        let is_away =
            |answer: &Result<Report, NoReport>| answer.as_ref().is_err_and(NoReport::is_worth_a_wait);
        loop {
            let answers = join_all(hosts.iter().map(|host| self.ask(host))).await;
            if !answers.iter().all(is_away) || !absence.wait().await {
                return answers;
            }
        }
    }

    /// As [`Question::ask`], with the job's login, if the gate checks logins. Only then does it say how large its marks are.
    pub(crate) async fn ask_as_job(self, gate: &Endpoint) -> Result<Report, NoReport> {
        let report = self.ask(gate).await?;
        match report.logins.is_empty() {
            true => Ok(report),
            false => self.ask_with(gate, &report.logins).await,
        }
    }

    async fn ask_with(self, gate: &Endpoint, logins: &[LoginKind]) -> Result<Report, NoReport> {
        // Before the time limit begins, because the source of a role has its own.
        let login = gate
            .http_login(logins)
            .await
            .map_err(|error| NoReport::Unreachable {
                message: error.to_string(),
                cause: Arc::new(error.into()),
            })?;
        let asking = async {
            match gate.protocol {
                Protocol::Http => self.over_http(gate, &login).await,
                Protocol::Redis => self.over_redis(gate, logins).await,
                Protocol::Postgres => self.over_postgres(gate).await,
                Protocol::Mysql => self.over_mysql(gate).await,
                Protocol::Tcp => over_tcp(gate).await,
            }
        };
        match in_time(Box::pin(asking)).await {
            Ok(report) => report,
            Err(ClientError::Refused(refusal)) => Err(NoReport::Refused(refusal)),
            Err(cause) => Err(NoReport::Unreachable {
                message: match &cause {
                    ClientError::Unreachable(error) => absence::explain(gate, error),
                    other => gate.unreachable(other),
                },
                cause: Arc::new(cause),
            }),
        }
    }

    async fn over_http(self, gate: &Endpoint, login: &http::Login) -> Answer {
        let head = http::Head {
            method: "HEAD",
            host: self.host.unwrap_or(gate.host()),
            target: self.name,
            fields: &[(QUESTION_FIELD, self.method)],
        };
        let stream = connect(gate).await?;
        let answer = login.ask(stream, head, b"").await?;
        let field = |name| http::field(&answer, name);
        let detail = field("fencegate-detail").unwrap_or_default();
        let of_login = field(LOGIN_FIELD).map(|_| Refusal::new("login", detail));
        match http::refusal_in(&answer).or(of_login) {
            Some(refusal) => Err(ClientError::Refused(refusal)),
            None => Ok(read(field(REPORT_FIELD))),
        }
    }

    async fn over_redis(self, gate: &Endpoint, logins: &[LoginKind]) -> Answer {
        let mut connection = redis::Connection::new(connect(gate).await?, 1 << 20);
        let login = gate.login();
        if !logins.is_empty()
            && let Some(password) = login.password.or_else(|| variable(redis::PASSWORD))
        {
            let auth = ["AUTH", login.user.as_deref().unwrap_or("default"), &password];
            let _refused_later = connection.ask(&auth.map(str::as_bytes)).await;
        }
        let command = if self.method == "DELETE" { "del" } else { "set" };
        let words = ["FENCE", "REPORT", "WRITE", command, self.name].map(str::as_bytes);
        match connection.ask(&words).await.map_err(ClientError::from) {
            Ok(reply) => match reply.error() {
                Some(("FENCED", why)) => Err(ClientError::Refused(Refusal::read(why))),
                _ => Ok(read(reply.as_str())),
            },
            Err(ClientError::InDoubt(error)) if absence::is_closed(&error) => Ok(Err(NoReport::Closed)),
            Err(error) => report_in(error),
        }
    }

    async fn over_postgres(self, gate: &Endpoint) -> Answer {
        let port = OwnPort::without_token(gate)?;
        let login = gate.login();
        let mut config = tokio_postgres::Config::new();
        config
            .user(login.user.as_deref().unwrap_or(NOBODY))
            .dbname(self.name)
            .options(format!("{} -c {QUESTION_OPTION}={WRITE}", login.options));
        match postgres::log_in(&config, port.connect().await?).await {
            Ok(_) => Ok(Err(NoReport::NoGate)),
            Err(error) => report_in(port.cause_of(error.into())),
        }
    }

    async fn over_mysql(self, gate: &Endpoint) -> Answer {
        let login = gate.login();
        let database = if self.name.is_empty() {
            &login.place
        } else {
            self.name
        };
        let question = format!("{WRITE}{}", login.user.unwrap_or_default());
        // If the login reaches a server, it fails there. `connection_control` delays a name longer after each failure.
        let user = format!("{NOBODY}_{:08x}", getrandom::u32().unwrap_or_default());
        let asking = mysql_greeting::ask(gate, (&user, database), &question);
        let error = asking.await.map_err(ClientError::at_connect)?;
        match Refusal::in_sql_error(&error) {
            Some(refusal) => Err(ClientError::Refused(refusal)),
            None => Ok(read(Some(&error))),
        }
    }
}

/// The inner error is for a server that has not answered as a gate.
type Answer = Result<Result<Report, NoReport>, ClientError>;

async fn over_tcp(gate: &Endpoint) -> Answer {
    Ok(match &*tcp_greeting::question(gate).await? {
        "" => Err(NoReport::Closed),
        line if let Some(refusal) = tcp_greeting::refusal_of_host(line) => Err(NoReport::Refused(refusal)),
        line => read(Some(line)),
    })
}

fn read(text: Option<&str>) -> Result<Report, NoReport> {
    text.and_then(Report::read).ok_or(NoReport::NoGate)
}

/// A database's gate answers in an error. Another server has its own errors, or closes the connection.
fn report_in(error: ClientError) -> Answer {
    match error {
        ClientError::Rejected { message, .. } => Ok(read(Some(&message))),
        ClientError::InDoubt(_) => Ok(Err(NoReport::NoGate)),
        other => Err(other),
    }
}

const NOBODY: &str = "fencegate_question";
