//! Asks an agent for its version, unless it is known to be new, or might refuse and log the question.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::HOST;
use hyper::{Request, Response};
use serde_json::Value;

use crate::clients::versions::ServerVersion;
use crate::clients::warnings::check_version_once;
use crate::net::{HttpClient, NetStream, dial};

/// Call it with an answer to a request without TLS and without a token. A lock's token rarely has the right `agent:read`.
pub(super) fn check(host: &str, response: &Response<Bytes>) {
    if response.status().is_success() && !response.headers().contains_key(HEADER_OF_NEW_AGENTS) {
        check_version_once(host, || fetch_version(host.to_owned()));
    }
}

async fn fetch_version(host: String) -> Option<ServerVersion> {
    let stream = NetStream::tcp(dial(&host).await.ok()?);
    let request = Request::get("/v1/agent/self").header(HOST, host);
    let mut client = HttpClient::new(stream).await.ok()?;
    let asking = client.request(request.body(Full::default()).ok()?, RESPONSE_BYTES_MAX);
    let agent: Value = serde_json::from_slice(asking.await.ok()?.body()).ok()?;
    ServerVersion::of_consul(agent["Config"]["Version"].as_str()?)
}

/// Newer agents put it on each answer.
const HEADER_OF_NEW_AGENTS: &str = "x-consul-default-acl-policy";
const RESPONSE_BYTES_MAX: usize = 1 << 20;
