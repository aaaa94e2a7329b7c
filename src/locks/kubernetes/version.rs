//! Asks the API server for its version. Every account may read `/version`.

use std::sync::Arc;

use http::Request;
use http_body_util::Full;
use serde_json::Value;

use super::client::Client;
use super::connection::Connection;
use crate::clients::versions::ServerVersion;
use crate::clients::warnings::ask_version_once;
use crate::net::HttpClient;

/// It doesn't wait for the server.
pub(super) async fn check(connection: &mut Connection) {
    let Ok(route) = connection.route().await else {
        return;
    };
    ask_version_once(&route.server, || {
        let base = route.path.rsplit_once("/apis/").map_or("", |(base, _)| base);
        let mut request = Request::get(format!("{base}/version"));
        // The host and the credentials.
        for (name, value) in route.request.headers_ref().into_iter().flatten() {
            request = request.header(name, value);
        }
        ask(Arc::clone(&route.client), request)
    });
}

/// On a connection of its own, so that the lock's next request finds the idle one.
async fn ask(client: Arc<Client>, request: http::request::Builder) -> Option<ServerVersion> {
    let mut connection = HttpClient::new(client.connect().await.ok()?).await.ok()?;
    let asking = connection.ask(request.body(Full::default()).ok()?, ANSWER_BYTES_MAX);
    let about: Value = serde_json::from_slice(asking.await.ok()?.body()).ok()?;
    ServerVersion::of_kubernetes(about["gitVersion"].as_str()?)
}

const ANSWER_BYTES_MAX: usize = 1 << 16;
