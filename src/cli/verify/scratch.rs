//! Writes, reads and removes the scratch object of a place, through a local port as a job under `hold` does.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use hyper::Response;
use tokio::time::timeout;

use super::place::{Gate, Place};
use crate::base::percent::encoded;
use crate::clients::http::{Head, Login, field, is_of_s3, s3_code};
use crate::endpoint::Protocol;
use crate::hold::{OwnPort, Token};
use crate::net::{Stream, dial};
use crate::setup::stores::redis::Redis;
use crate::setup::stores::sql::Sql;
use crate::setup::stores::{GATE_ERROR, in_time};
use crate::wire::destination::Answer;
use crate::wire::resp::Value;

/// A gate's refusal is an error that begins with [`GATE_ERROR`] and the reason, in every protocol.
pub(super) struct Scratch<'p> {
    pub place: &'p Place,
    pub may_exist: bool,
    pub is_s3: bool,
    pub login: Login,
    /// In a bucket with versions, each write leaves one.
    pub versions: Vec<String>,
}

impl<'p> Scratch<'p> {
    pub fn new(place: &'p Place) -> Scratch<'p> {
        let gate = &place.gates[0];
        Scratch {
            place,
            may_exist: false,
            is_s3: false,
            login: gate
                .url
                .http_login(gate.report().map_or(&[], |report| &report.logins)),
            versions: Vec::new(),
        }
    }

    /// Creates the object. Plain TCP has none, and neither has a user who may create no table.
    pub async fn create(&mut self, token: &Token) -> io::Result<()> {
        self.may_exist = self.place.protocol() != Protocol::Tcp;
        let created = self.write(&self.place.gates[0], token, false).await;
        self.may_exist &= created
            .as_ref()
            .err()
            .is_none_or(|error| error.kind() == ErrorKind::TimedOut || may_be_applied(error));
        created
    }

    /// The first write makes the content that [`Scratch::is_unchanged`] looks for. A late one changes it.
    pub async fn write(&mut self, gate: &Gate, token: &Token, is_late: bool) -> io::Result<()> {
        let name = &self.place.name;
        let content = if is_late { "late" } else { name };
        let writing = async {
            match gate.url.protocol {
                Protocol::Http => succeeded(
                    self.request(gate, Some(token), "PUT", &self.place.target(), content)
                        .await?,
                )
                .map(drop),
                Protocol::Redis => self
                    .command(gate, Some(token), &["SET", name, content, "EX", "600"])
                    .await
                    .map(drop),
                Protocol::Postgres | Protocol::Mysql => self.write_table(gate, token, is_late).await,
                Protocol::Tcp => match token.claim_over_tcp(&gate.url).await? {
                    Answer::Refused(why) => Err(io::Error::other(format!("{GATE_ERROR}{why}"))),
                    Answer::Connected | Answer::Elsewhere | Answer::Observed => Ok(()),
                },
            }
        };
        timeout(WRITE_MAX, writing).await?
    }

    async fn write_table(&mut self, gate: &Gate, token: &Token, is_late: bool) -> io::Result<()> {
        let (port, name) = (token.port(&gate.url)?, &self.place.name);
        let statement = match (is_late, gate.url.protocol) {
            // Logical replication would stop at a row of a table that the subscriber lacks.
            (false, Protocol::Postgres) => format!("CREATE UNLOGGED TABLE {name} (n int PRIMARY KEY)"),
            (false, _) => format!("CREATE TABLE {name} (n int PRIMARY KEY)"),
            (true, _) if self.may_exist => format!("INSERT INTO {name} SELECT count(*) FROM {name}"),
            (true, _) => "SELECT 1".into(),
        };
        let session = Sql::open(&port, &gate.url, &self.place.path, None).await?;
        match session.run(&statement).await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => self.may_exist &= is_late,
            done => _ = done?,
        }
        Ok(())
    }

    /// Where the protocol allows it, the read has no token: another rule could take it, and raise another mark.
    pub async fn is_unchanged(&mut self, token: &Token) -> io::Result<bool> {
        let (gate, name) = (&self.place.gates[0], &self.place.name);
        Ok(match gate.url.protocol {
            Protocol::Http => self
                .read(&self.place.target())
                .await?
                .is_some_and(|content| content == *name),
            Protocol::Redis => {
                in_time(self.command(gate, None, &["GET", name])).await??.as_str() == Some(name)
            }
            _ => {
                self.statement(token, &format!("SELECT count(*) FROM {name}"))
                    .await?
                    == "0"
            }
        })
    }

    /// After a failure, [`Scratch::may_exist`] stays.
    pub async fn remove(&mut self, token: &Token) {
        let (gate, name) = (&self.place.gates[0], &self.place.name);
        let removing = async {
            match gate.url.protocol {
                _ if !self.may_exist => Ok(()),
                Protocol::Http => self.remove_file(token).await,
                Protocol::Redis => self.command(gate, Some(token), &["DEL", name]).await.map(drop),
                _ => self
                    .statement(token, &format!("DROP TABLE IF EXISTS {name}"))
                    .await
                    .map(drop),
            }
        };
        self.may_exist = in_time(removing).await.flatten().is_err();
    }

    async fn remove_file(&mut self, token: &Token) -> io::Result<()> {
        loop {
            let version = self
                .versions
                .last()
                .map(|id| format!("?versionId={}", encoded(id)));
            let target = self.place.target() + &version.unwrap_or_default();
            let answer = self
                .request(&self.place.gates[0], Some(token), "DELETE", &target, "")
                .await?;
            if answer.status() != 404 {
                succeeded(answer)?;
            }
            self.versions.pop();
            if self.versions.is_empty() {
                return Ok(());
            }
        }
    }

    /// `None` if there is no such file.
    pub async fn read(&mut self, target: &str) -> io::Result<Option<Bytes>> {
        match in_time(self.request(&self.place.gates[0], None, "GET", target, "")).await?? {
            answer if answer.status() == 404 => Ok(None),
            answer => succeeded(answer).map(Some),
        }
    }

    async fn request(
        &mut self,
        gate: &Gate,
        token: Option<&Token>,
        method: &str,
        target: &str,
        body: &str,
    ) -> io::Result<Response<Bytes>> {
        let port = port(gate, token)?;
        let host = &host(gate, &port);
        let head = Head {
            method,
            host,
            target,
            fields: &[],
        };
        let mut answer = self
            .login
            .ask(port.connect().await?, head, body.as_bytes())
            .await?;
        let user = gate.url.login();
        if matches!(
            (&self.login, answer.status().as_u16()),
            (Login::Anonymous, 400..=403)
        ) && field(&answer, "fencegate-reason").is_none()
            && let Some(login) = Login::after(&answer, user.user.as_deref(), user.password)
        {
            (self.is_s3, self.login) = (is_of_s3(&answer), login);
            answer = self
                .login
                .ask(port.connect().await?, head, body.as_bytes())
                .await?;
        }
        if let Some(reason) = field(&answer, "fencegate-reason") {
            return Err(io::Error::other(format!(
                "{GATE_ERROR}{reason}: {}",
                detail(answer.body())
            )));
        }
        self.is_s3 |= is_of_s3(&answer);
        let version = field(&answer, "x-amz-version-id").filter(|_| method == "PUT");
        self.versions.extend(version.map(str::to_owned));
        Ok(answer)
    }

    /// Follows one redirect of a cluster. The local port has made that the address of another local port.
    pub async fn command(&self, gate: &Gate, token: Option<&Token>, words: &[&str]) -> io::Result<Value> {
        let port = port(gate, token)?;
        let send = async |stream| {
            let mut redis = Redis::open(stream, &gate.url).await?;
            if !matches!(&*self.place.path, "" | "0") {
                redis.ask(&["SELECT", &self.place.path]).await?;
            }
            redis.ask(words).await
        };
        let mut reply = send(port.connect().await?)
            .await
            .map_err(|error| error.to_string());
        let moved = reply.as_ref().err().and_then(|text| {
            text.strip_prefix("MOVED ")?
                .rsplit_once(':')?
                .1
                .parse::<u16>()
                .ok()
        });
        if let Some(number) = moved {
            reply = send(Stream::tcp(dial(("127.0.0.1", number)).await?))
                .await
                .map_err(|error| error.to_string());
        }
        reply.map_err(|text| {
            io::Error::other(
                text.strip_prefix("FENCED ")
                    .map_or(text.clone(), |why| format!("{GATE_ERROR}{why}")),
            )
        })
    }

    pub async fn statement(&self, token: &Token, statement: &str) -> io::Result<String> {
        let url = &self.place.gates[0].url;
        let port = token.port(url)?;
        in_time(async {
            Sql::open(&port, url, &self.place.path, None)
                .await?
                .run(statement)
                .await
        })
        .await?
    }
}

/// Whether this is a gate's refusal for one of these reasons. Redis has a space in place of each `-`.
pub(super) fn is_refusal(error: &io::Error, reasons: &[&str]) -> bool {
    let why = error
        .to_string()
        .strip_prefix(GATE_ERROR)
        .map(|why| why.replace(' ', "-"));
    why.is_some_and(|why| reasons.iter().any(|reason| why.starts_with(reason)))
}

fn may_be_applied(error: &io::Error) -> bool {
    let text = error.to_string();
    is_refusal(error, &["upstream-failed", "upstream-timeout"])
        || ["closed", "reset", "end of file", "answers 5"]
            .iter()
            .any(|sign| text.contains(sign))
}

pub(super) fn host(gate: &Gate, port: &OwnPort) -> String {
    gate.host
        .clone()
        .unwrap_or_else(|| format!("127.0.0.1:{}", port.number))
}

fn port(gate: &Gate, token: Option<&Token>) -> io::Result<OwnPort> {
    token.map_or_else(
        || OwnPort::without_token(&gate.url),
        |token| token.port(&gate.url),
    )
}

/// The detail in a gate's refusal, which is JSON or an error of S3.
fn detail(body: &[u8]) -> String {
    let (problem, text) = (
        serde_json::from_slice::<serde_json::Value>(body).unwrap_or_default(),
        String::from_utf8_lossy(body),
    );
    let of_s3 = || Some(text.split_once("<Message>")?.1.split_once("</Message>")?.0);
    problem["detail"]
        .as_str()
        .or_else(of_s3)
        .unwrap_or_default()
        .to_owned()
}

fn succeeded(answer: Response<Bytes>) -> io::Result<Bytes> {
    let cure = match (answer.status().as_u16(), s3_code(&answer)) {
        (200..=299, _) => return Ok(answer.into_body()),
        (401 | 403, Some(_)) => "; check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or the gate's own keys",
        (401 | 403, None) => {
            "; put the job's user into the URL and its password into FENCEGATE_STORE_PASSWORD, and let the gate's address write"
        }
        _ => "; the URL must name a folder or a bucket that exists, and that takes a PUT",
    };
    let code = s3_code(&answer)
        .map(|code| format!(" ({code})"))
        .unwrap_or_default();
    Err(io::Error::other(format!(
        "the store answers {}{code}{cure}",
        answer.status()
    )))
}

/// The gate may wait for older writes.
const WRITE_MAX: Duration = Duration::from_secs(60);
