//! Asks one gate what it would do with a write: see `wire/report.rs`. A store at that address gets nothing that
//! could change it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mysql_async::OptsBuilder;
use tokio::time::timeout;

use super::protection::NO_GATE;
use super::{Ports, tcp_node};
use crate::clients::{http, mysql, postgres, redis, variable};
use crate::endpoint::{Endpoint, Protocol};
use crate::hold::DEFAULT_HEADER;
use crate::hold::term::Term;
use crate::net::{Stream, dial};
use crate::report::{LoginKind, Report};
use crate::wire::report::{
    LOGIN_FIELD, QUESTION_ATTRIBUTE, QUESTION_FIELD, QUESTION_OPTION, REPORT_FIELD, WRITE,
};
use crate::wire::resp::Value;

/// A write.
#[derive(Clone, Copy)]
pub(crate) struct Question<'q> {
    /// An encoded path, a key, or a database. Plain TCP has the resource of its URL.
    pub(crate) name: &'q str,
    pub(crate) deletes: bool,
    /// For HTTP, if it is not the gate's name.
    pub(crate) host: Option<&'q str>,
}

/// Why there is no report.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum NoReport {
    #[error("{NO_GATE}")]
    NoGate,
    /// Nothing answers, or a gate refuses the connection.
    #[error("{0}")]
    Unavailable(String),
}

/// A local port for the clients in this process. It prints nothing.
pub(crate) struct OwnPort {
    pub(crate) number: u16,
    _ports: Ports,
}

impl OwnPort {
    pub(in crate::hold) fn open(gate: &Endpoint, term: &Arc<Term>, header: &str) -> io::Result<OwnPort> {
        let via = super::Via {
            variable: String::new(),
            gate: gate.clone(),
        };
        let ports = Ports::open(&[via], Vec::new(), term, header)?;
        ports.ports[0].refusals.silence();
        Ok(OwnPort {
            number: ports.ports[0].number,
            _ports: ports,
        })
    }

    pub(crate) fn without_token(gate: &Endpoint) -> io::Result<OwnPort> {
        let term = Term::awaited("fencegate".as_ref());
        // No request waits for the answer of an election.
        term.not_yet(u64::MAX - 1);
        OwnPort::open(gate, &Arc::new(term), DEFAULT_HEADER)
    }

    pub(crate) async fn connect(&self) -> io::Result<Stream> {
        Ok(Stream::tcp(dial(("127.0.0.1", self.number)).await?))
    }
}

impl<'q> Question<'q> {
    pub(crate) fn about(name: &'q str) -> Self {
        Question {
            name,
            deletes: false,
            host: None,
        }
    }

    /// The URL has one host.
    pub(crate) async fn ask(self, gate: &Endpoint) -> Result<Report, NoReport> {
        self.ask_with(gate, &[]).await
    }

    /// The same with the job's login, if the gate checks logins. Only then does it say how large its marks are.
    pub(crate) async fn ask_as_job(self, gate: &Endpoint) -> Result<Report, NoReport> {
        let report = self.ask(gate).await?;
        match report.logins.is_empty() {
            true => Ok(report),
            false => self.ask_with(gate, &report.logins).await,
        }
    }

    async fn ask_with(self, gate: &Endpoint, logins: &[LoginKind]) -> Result<Report, NoReport> {
        let asking = async {
            match gate.protocol {
                Protocol::Http => self.over_http(gate, logins).await,
                Protocol::Redis => self.over_redis(gate, logins).await,
                Protocol::Postgres => self.over_postgres(gate).await,
                Protocol::Mysql => self.over_mysql(gate).await,
                Protocol::Tcp => tcp_node::question(gate).await,
            }
        };
        let late = |_| {
            Err(io::Error::other(format!(
                "no gate has answered within {ANSWER_MAX:?}"
            )))
        };
        let answer = timeout(ANSWER_MAX, Box::pin(asking)).await.unwrap_or_else(late);
        let answer = answer.map_err(|error| NoReport::Unavailable(gate.unreachable(error)))?;
        Report::read(&answer).ok_or_else(|| match answer.split_once("fencegate") {
            Some((_, rest)) if let Some(why) = rest.strip_prefix(" hold: ") => {
                NoReport::Unavailable(why.into())
            }
            Some((_, rest)) if let Some(why) = rest.strip_prefix(": ") => {
                NoReport::Unavailable(format!("the gate refuses to say what it fences: {why}"))
            }
            _ => NoReport::NoGate,
        })
    }

    async fn over_http(self, gate: &Endpoint, logins: &[LoginKind]) -> io::Result<String> {
        let place = &gate.places[0];
        let head = http::Head {
            method: "HEAD",
            host: self.host.unwrap_or(&place.host),
            target: self.name,
            fields: &[(QUESTION_FIELD, if self.deletes { "DELETE" } else { "PUT" })],
        };
        let answer = gate
            .http_login(logins)
            .ask(place.connect().await?, head, b"")
            .await?;
        let field = |name: &str| answer.headers().get(name).and_then(|value| value.to_str().ok());
        Ok(
            match field("fencegate-reason").or(field(LOGIN_FIELD).and(Some("login"))) {
                Some(reason) => format!(
                    "fencegate: {reason}: {}",
                    field("fencegate-detail").unwrap_or_default()
                ),
                None => field(REPORT_FIELD).unwrap_or_default().into(),
            },
        )
    }

    async fn over_redis(self, gate: &Endpoint, logins: &[LoginKind]) -> io::Result<String> {
        let mut connection = redis::Connection::new(gate.places[0].connect().await?, 1 << 20);
        let login = gate.login();
        if !logins.is_empty()
            && let Some(password) = login.password.or_else(|| variable(redis::PASSWORD))
        {
            let auth = ["AUTH", login.user.as_deref().unwrap_or("default"), &password];
            let _refused_later = connection.ask(&auth.map(str::as_bytes)).await;
        }
        let words = [
            "FENCE",
            "REPORT",
            "WRITE",
            if self.deletes { "del" } else { "set" },
            self.name,
        ];
        let reply = connection
            .ask(&words.map(str::as_bytes))
            .await
            .unwrap_or(Value::Null);
        Ok(match reply.error() {
            Some(("FENCED", why)) => format!("fencegate: {why}"),
            _ => reply.as_str().unwrap_or_default().into(),
        })
    }

    async fn over_postgres(self, gate: &Endpoint) -> io::Result<String> {
        let (port, login) = (OwnPort::without_token(gate)?, gate.login());
        let mut config = tokio_postgres::Config::new();
        config
            .user(login.user.as_deref().unwrap_or(NOBODY))
            .dbname(self.name)
            .options(format!("{} -c {QUESTION_OPTION}={WRITE}", login.options));
        let refused = postgres::log_in(&config, port.connect().await?).await.err();
        Ok(refused.as_ref().map(postgres::text_of).unwrap_or_default())
    }

    async fn over_mysql(self, gate: &Endpoint) -> io::Result<String> {
        let (port, user) = (OwnPort::without_token(gate)?, gate.login().user);
        let options = OptsBuilder::default()
            .ip_or_hostname("127.0.0.1")
            .tcp_port(port.number)
            .prefer_socket(false)
            .user(Some(NOBODY))
            .db_name(Some(self.name))
            .connect_attribute(QUESTION_ATTRIBUTE, format!("{WRITE}{}", user.unwrap_or_default()));
        Ok(match mysql::log_in(options.into(), None).await {
            Err(mysql_async::Error::Server(error)) => error.message,
            Ok(_) | Err(_) => String::new(),
        })
    }
}

const NOBODY: &str = "fencegate_question";
const ANSWER_MAX: Duration = Duration::from_secs(10);
