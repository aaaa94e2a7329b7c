//! Warns if a Consul agent is older than the supported versions. The version costs an extra request. That request is
//! left out if the agent is known to be new, or if the agent might refuse it and log the refusal.

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::HOST;
use hyper::{Request, Response};
use serde_json::Value;

use crate::clients::versions::ServerVersion;
use crate::clients::warnings::check_version_once;
use crate::net::{HttpClient, NetStream, dial};

/// Starts the check in the background. `response` must be the response to a request without TLS and without an ACL
/// token, because a lock's ACL token rarely has the permission `agent:read`.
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

/// Newer agents put this header on each response.
const HEADER_OF_NEW_AGENTS: &str = "x-consul-default-acl-policy";
const RESPONSE_BYTES_MAX: usize = 1 << 20;
