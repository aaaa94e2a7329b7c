//! Warns if the Kubernetes API server is older than the supported versions. It reads `/version`, which every account
//! may read.

use std::sync::Arc;

use http::Request;
use http_body_util::Full;
use serde_json::Value;

use super::client::ApiServerClient;
use super::connection::ApiConnection;
use crate::clients::versions::ServerVersion;
use crate::clients::warnings::check_version_once;
use crate::net::HttpClient;

/// Starts the check in the background, and doesn't wait for the server.
pub(super) async fn check(connection: &mut ApiConnection) {
    let Ok(target) = connection.request_context().await else {
        return;
    };
    check_version_once(&target.server, || {
        let base = target.path.rsplit_once("/apis/").map_or("", |(base, _)| base);
        let mut request = Request::get(format!("{base}/version"));
        // These headers are the host and the credentials.
        for (name, value) in target.request.headers_ref().into_iter().flatten() {
            request = request.header(name, value);
        }
        fetch_version(Arc::clone(&target.client), request)
    });
}

/// Uses a new connection, so that the idle one stays available for the lock's next request.
async fn fetch_version(
    client: Arc<ApiServerClient>,
    request: http::request::Builder,
) -> Option<ServerVersion> {
    let mut connection = HttpClient::new(client.connect().await.ok()?).await.ok()?;
    let asking = connection.request(request.body(Full::default()).ok()?, RESPONSE_BYTES_MAX);
    let about: Value = serde_json::from_slice(asking.await.ok()?.body()).ok()?;
    ServerVersion::of_kubernetes(about["gitVersion"].as_str()?)
}

const RESPONSE_BYTES_MAX: usize = 1 << 16;
