//! Consul's agents as a lock's client asks them: addresses, TLS, the token, and what a status means.

use std::cell::RefCell;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::HOST;
use hyper::{Request, Response, StatusCode};

use super::super::servers::{Members, PATIENCE_MAX, Pace, within};
use super::super::{Trouble, variable};
use super::url_error::ConsulUrlError;
use crate::base::percent::encoded;
use crate::clients::tls::ServiceTls;
use crate::endpoint::lock_url::LockUrl;
use crate::endpoint::variable_os;
use crate::net::{ClientFiles, HttpClient, Like, Stream, dial};

/// Agents of one datacenter.
pub(super) struct Agents(Members<Agent>);

pub(super) struct Agent {
    /// `HOST:PORT`.
    host: String,
    tls: Option<ServiceTls>,
    token: Option<String>,
    datacenter: Option<String>,
    /// The connection, while no question is open on it. A new one would cost up to three round trips.
    idle: RefCell<Option<HttpClient>>,
}

pub(super) type Answer = Response<Bytes>;

impl Agents {
    pub(super) fn new(url: &LockUrl, ttl: Duration) -> Result<Agents, ConsulUrlError> {
        if url.scheme != "consul" {
            return Err(ConsulUrlError::Scheme);
        }
        if !url.database.is_empty() {
            return Err(ConsulUrlError::Path);
        }
        let [datacenter, token] = url.options(["dc", "token"])?;
        let token = token_of(url, token)?;
        let agents = url.hosts.iter().zip(&url.written).map(|(host, written)| {
            let agent = Agent {
                host: host.clone(),
                tls: tls_for(&written.name)?,
                token: token.clone(),
                datacenter: datacenter.map(encoded),
                idle: RefCell::default(),
            };
            Ok((host.clone(), agent))
        });
        Ok(Agents(Members::new(
            agents.collect::<Result<_, ConsulUrlError>>()?,
            ttl,
        )))
    }

    /// The first answer of any agent. The request may arrive more than once.
    pub(super) async fn ask(&self, method: &str, path: &str, body: &str) -> Result<Answer, Trouble> {
        let asking = self
            .0
            .ask(Pace::Usual, async |_, agent| agent.ask(method, path, body).await);
        asking.await
    }

    /// Lets any one agent carry out a renewal.
    pub(super) async fn renew<T>(
        &self,
        renewal: impl AsyncFn(&Agent) -> Result<T, Trouble>,
    ) -> Result<T, Trouble> {
        self.0
            .ask(Pace::Renewal, async |_, agent| renewal(agent).await)
            .await
    }

    /// Reads `path` when Consul has a newer index than this one, or after `most`. Only the agent that answered
    /// last is asked.
    pub(super) async fn read_after(&self, path: &str, index: u64, most: Duration) -> Result<Answer, Trouble> {
        let path = format!("{path}&index={index}&wait={}s", most.as_secs().max(1));
        // Consul waits up to a sixteenth longer, so that not all questions end at once.
        let patience = most + most / 16 + PATIENCE_MAX / 2;
        within(patience, self.0.present().1.ask("GET", &path, "")).await
    }
}

impl Agent {
    /// Sends one request. The answer has the status 200 or 404. The caller has to limit the time.
    pub(super) async fn ask(&self, method: &str, path: &str, body: &str) -> Result<Answer, Trouble> {
        let request = self.request(method, path, body)?;
        // The agent may have closed an idle connection.
        if let Some(idle) = self.idle.take()
            && let Ok(answer) = self.send(idle, request.clone()).await
        {
            return self.checked(answer);
        }
        self.checked(self.send(self.connect().await?, request).await?)
    }

    fn request(&self, method: &str, path: &str, body: &str) -> Result<Request<Full<Bytes>>, Trouble> {
        let target = match &self.datacenter {
            Some(name) if path.contains('?') => format!("{path}&dc={name}"),
            Some(name) => format!("{path}?dc={name}"),
            None => path.to_owned(),
        };
        let mut request = Request::builder()
            .method(method)
            .uri(target)
            .header(HOST, &self.host);
        if let Some(token) = &self.token {
            request = request.header("X-Consul-Token", token);
        }
        let request = request.body(Full::from(body.to_owned()));
        request.map_err(|error| Trouble::Refused(format!("the token or the key: {error}")))
    }

    async fn connect(&self) -> Result<HttpClient, Trouble> {
        let socket = dial(&self.host).await?;
        let stream = match &self.tls {
            None => Stream::tcp(socket),
            Some(tls) => tls.load().map_err(Trouble::refused)?.connect(socket).await?,
        };
        Ok(HttpClient::new(stream).await?)
    }

    async fn send(&self, mut client: HttpClient, request: Request<Full<Bytes>>) -> Result<Answer, Trouble> {
        client.ready().await?;
        let answer = client.ask(request, ANSWER_BYTES_MAX).await?;
        self.idle.replace(Some(client));
        if self.token.is_none() && self.tls.is_none() {
            super::version::check(&self.host, &answer);
        }
        Ok(answer)
    }

    fn checked(&self, answer: Answer) -> Result<Answer, Trouble> {
        let status = answer.status();
        if matches!(status, StatusCode::OK | StatusCode::NOT_FOUND) {
            return Ok(answer);
        }
        let said = String::from_utf8_lossy(answer.body());
        let text = format!("Consul answers {status}: {}", said.trim());
        // Consul has the status 500 for many mistakes of a client.
        let cure = match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => NEEDED_RIGHTS,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT => return Err(Trouble::Away(text)),
            _ if said.contains("Invalid Session TTL") => "--ttl must be session_ttl_min or more",
            _ if said.contains("Missing node registration") && self.datacenter.is_some() => {
                "a lock needs an agent of the datacenter that dc names"
            }
            StatusCode::MOVED_PERMANENTLY => "a key can't begin with a /, nor have //, /./ or /../ in it",
            _ if status.is_client_error() => return Err(Trouble::Refused(text)),
            _ => return Err(Trouble::Away(text)),
        };
        Err(Trouble::Refused(format!("{text}; {cure}")))
    }
}

fn token_of(url: &LockUrl, option: Option<&str>) -> Result<Option<String>, ConsulUrlError> {
    let written = url.password().or(option.map(str::to_owned));
    if url.is_named_apart && url.user.is_some() && written.is_none() {
        return Err(ConsulUrlError::User);
    }
    let token = written.or_else(|| variable("CONSUL_HTTP_TOKEN"));
    let (None, Some(path)) = (&token, variable_os("CONSUL_HTTP_TOKEN_FILE")) else {
        return Ok(token);
    };
    let text = std::fs::read_to_string(&path).map_err(|error| ConsulUrlError::TokenFile {
        path: path.display().to_string(),
        error,
    })?;
    Ok(Some(text.trim().to_owned()))
}

fn tls_for(name: &str) -> Result<Option<ServiceTls>, ConsulUrlError> {
    if !matches!(variable("CONSUL_HTTP_SSL").as_deref(), Some("true" | "1")) {
        return Ok(None);
    }
    let path = |name| variable_os(name).map(PathBuf::from);
    let files = ClientFiles {
        ca: path("CONSUL_CACERT"),
        pair: path("CONSUL_CLIENT_CERT").zip(path("CONSUL_CLIENT_KEY")),
        alpn: None,
    };
    let tls = ServiceTls {
        files,
        like: Like::Go,
        name: Some(variable("CONSUL_TLS_SERVER_NAME").unwrap_or_else(|| name.to_owned())),
    };
    tls.load().map_err(ConsulUrlError::TlsFile)?;
    Ok(Some(tls))
}

const NEEDED_RIGHTS: &str = "set CONSUL_HTTP_TOKEN to a token whose policy has `write` for the lock's key and for \
    the sessions of the agent's node. The gate needs only `read` for the keys";
const ANSWER_BYTES_MAX: usize = 64 << 20;
