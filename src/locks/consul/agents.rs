//! The HTTP client for Consul's agents, which both the lock of `fencegate hold` and the gate's observer of locks use. It
//! adds TLS and the ACL token to each request, and sorts failures into temporary and permanent ones. Requests are
//! *hedged*: if one of the URL's agents is slow, the next gets the request too, and the first response counts.

use std::cell::RefCell;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::HOST;
use hyper::{Request, Response, StatusCode};

use super::super::hedging::{HedgePolicy, HedgedMembers, REQUEST_TIMEOUT_MAX, within};
use super::super::{LockError, variable};
use super::url_error::ConsulUrlError;
use crate::base::percent::encoded;
use crate::clients::tls::ServiceTls;
use crate::endpoint::lock_url::LockUrl;
use crate::endpoint::variable_os;
use crate::net::{CertRules, ClientTlsFiles, HttpClient, NetStream, dial};

/// The agents that a URL names. They belong to one datacenter.
pub(super) struct ConsulAgents(HedgedMembers<ConsulAgent>);

pub(super) struct ConsulAgent {
    /// `HOST:PORT`.
    host: String,
    tls: Option<ServiceTls>,
    token: Option<String>,
    datacenter: Option<String>,
    /// The connection, while no request uses it. A new connection would cost up to three round trips.
    idle: RefCell<Option<HttpClient>>,
}

pub(super) type ConsulResponse = Response<Bytes>;

impl ConsulAgents {
    pub(super) fn new(url: &LockUrl, ttl: Duration) -> Result<ConsulAgents, ConsulUrlError> {
        if url.scheme != "consul" {
            return Err(ConsulUrlError::Scheme);
        }
        if !url.database.is_empty() {
            return Err(ConsulUrlError::Path);
        }
        let [datacenter, token] = url.options(["dc", "token"])?;
        let token = token_of(url, token)?;
        let agents = url.hosts.iter().zip(&url.written_hosts).map(|(host, written)| {
            let agent = ConsulAgent {
                host: host.clone(),
                tls: tls_for(&written.name)?,
                token: token.clone(),
                datacenter: datacenter.map(encoded),
                idle: RefCell::default(),
            };
            Ok((host.clone(), agent))
        });
        Ok(ConsulAgents(HedgedMembers::new(
            agents.collect::<Result<_, ConsulUrlError>>()?,
            ttl,
        )))
    }

    /// Sends a hedged request, and returns the first response of any agent. The request may arrive more than once.
    pub(super) async fn call(
        &self,
        method: &str,
        path: &str,
        body: &str,
    ) -> Result<ConsulResponse, LockError> {
        let asking = self.0.call(HedgePolicy::Usual, async |_, agent| {
            agent.call(method, path, body).await
        });
        asking.await
    }

    /// Runs `renewal` hedged over the agents. All requests of one attempt go to the same agent.
    pub(super) async fn renew<T>(
        &self,
        renewal: impl AsyncFn(&ConsulAgent) -> Result<T, LockError>,
    ) -> Result<T, LockError> {
        self.0
            .call(HedgePolicy::Renewal, async |_, agent| renewal(agent).await)
            .await
    }

    /// A blocking query: reads `path` once Consul has a newer index than `index`, or after `most`. It goes only to the
    /// agent that answered last.
    pub(super) async fn blocking_query(
        &self,
        path: &str,
        index: u64,
        most: Duration,
    ) -> Result<ConsulResponse, LockError> {
        let path = format!("{path}&index={index}&wait={}s", most.as_secs().max(1));
        // Consul waits up to a sixteenth longer, so that not all blocking queries end at once.
        let limit = most + most / 16 + REQUEST_TIMEOUT_MAX / 2;
        within(limit, self.0.preferred().1.call("GET", &path, "")).await
    }
}

impl ConsulAgent {
    /// Sends one request. Any status but 200 or 404 is an error. The caller has to set a timeout.
    pub(super) async fn call(
        &self,
        method: &str,
        path: &str,
        body: &str,
    ) -> Result<ConsulResponse, LockError> {
        let request = self.request(method, path, body)?;
        // The agent may have closed an idle connection.
        if let Some(idle) = self.idle.take()
            && let Ok(response) = self.send(idle, request.clone()).await
        {
            return self.check_status(response);
        }
        self.check_status(self.send(self.connect().await?, request).await?)
    }

    fn request(&self, method: &str, path: &str, body: &str) -> Result<Request<Full<Bytes>>, LockError> {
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
        request.map_err(|error| LockError::Refused(format!("the token or the key: {error}")))
    }

    async fn connect(&self) -> Result<HttpClient, LockError> {
        let socket = dial(&self.host).await?;
        let stream = match &self.tls {
            None => NetStream::tcp(socket),
            Some(tls) => tls.load().map_err(LockError::refused)?.connect(socket).await?,
        };
        Ok(HttpClient::new(stream).await?)
    }

    async fn send(
        &self,
        mut client: HttpClient,
        request: Request<Full<Bytes>>,
    ) -> Result<ConsulResponse, LockError> {
        client.ready().await?;
        let response = client.request(request, RESPONSE_BYTES_MAX).await?;
        self.idle.replace(Some(client));
        if self.token.is_none() && self.tls.is_none() {
            super::version::check(&self.host, &response);
        }
        Ok(response)
    }

    fn check_status(&self, response: ConsulResponse) -> Result<ConsulResponse, LockError> {
        let status = response.status();
        if matches!(status, StatusCode::OK | StatusCode::NOT_FOUND) {
            return Ok(response);
        }
        let said = String::from_utf8_lossy(response.body());
        let text = format!("Consul answers {status}: {}", said.trim());
        // Consul responds with 500 to many client errors, so the text has to be checked too.
        let hint = match status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => NEEDED_RIGHTS,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT => {
                return Err(LockError::Unavailable(text));
            }
            _ if said.contains("Invalid Session TTL") => "--ttl must be session_ttl_min or more",
            _ if said.contains("Missing node registration") && self.datacenter.is_some() => {
                "a lock needs an agent of the datacenter that dc names"
            }
            StatusCode::MOVED_PERMANENTLY => "a key can't begin with a /, nor have //, /./ or /../ in it",
            _ if status.is_client_error() => return Err(LockError::Refused(text)),
            _ => return Err(LockError::Unavailable(text)),
        };
        Err(LockError::Refused(format!("{text}; {hint}")))
    }
}

fn token_of(url: &LockUrl, option: Option<&str>) -> Result<Option<String>, ConsulUrlError> {
    let written = url.password().or(option.map(str::to_owned));
    if url.has_separate_name && url.user.is_some() && written.is_none() {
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
    let files = ClientTlsFiles {
        ca: path("CONSUL_CACERT"),
        pair: path("CONSUL_CLIENT_CERT").zip(path("CONSUL_CLIENT_KEY")),
        alpn: None,
    };
    let tls = ServiceTls {
        files,
        like: CertRules::Go,
        name: Some(variable("CONSUL_TLS_SERVER_NAME").unwrap_or_else(|| name.to_owned())),
    };
    tls.load().map_err(ConsulUrlError::TlsFile)?;
    Ok(Some(tls))
}

const NEEDED_RIGHTS: &str = "set CONSUL_HTTP_TOKEN to a token whose policy has `write` for the lock's key and for \
    the sessions of the agent's node. The gate needs only `read` for the keys";
const RESPONSE_BYTES_MAX: usize = 64 << 20;
