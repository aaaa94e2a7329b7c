//! Access control for the admin address. If an admin token is configured, each request must present it. Only health
//! and readiness checks and the files of the web page need none. With `open_reads`, only changes need it.
//!
//! Without a token, requests from pages of other sites are refused. Such a page, open in an operator's browser, can
//! send requests to a loopback address, with the operator's certificate. If the page's own host name points to the
//! loopback address (DNS rebinding), it can even read the responses. The browser reveals both cases in the headers
//! Host and Origin. With TLS any Host is allowed, because the browser only accepts a certificate for the page's own
//! name.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::page;
use super::problem::AdminProblem;
use super::serve::AdminPeer;
use crate::base::Secret;
use crate::observe::paced;

/// The conditions that a request must meet.
#[derive(Debug)]
pub(super) struct AccessPolicy {
    /// The admin token, if one is configured.
    pub(super) token: Option<Secret>,
    /// Whether requests that change nothing need no admin token.
    pub(super) has_open_reads: bool,
    /// Whether requests come over TLS.
    pub(super) has_tls: bool,
}

/// Refuses requests that are not allowed. It also tells browsers not to store the responses, and not to guess
/// their type.
pub(super) async fn guard(State(policy): State<Arc<AccessPolicy>>, request: Request, next: Next) -> Response {
    let mut response = match check(&request, &policy) {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    };
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    if response.status() == StatusCode::UNAUTHORIZED {
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(CHALLENGE));
    }
    response
}

const CHALLENGE: &str = "Bearer realm=\"fencegate\"";

fn check(request: &Request, policy: &AccessPolicy) -> Result<(), AdminProblem> {
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    let path = request.uri().path();
    if reads && (matches!(path, "/healthz" | "/readyz") || page::has_file(path)) {
        return Ok(());
    }
    let changes_nothing = reads || matches!(path, "/api/v1/explain" | "/api/v1/upstreams/check");
    let is_open =
        policy.has_open_reads && changes_nothing && !request.headers().contains_key(header::AUTHORIZATION);
    if let Some(token) = policy.token.as_ref().filter(|_| !is_open) {
        check_token(request, token)?;
        // A page of another site doesn't know the token, so Host and Origin don't matter.
        return match reads {
            true => Ok(()),
            false => check_json(request.headers()),
        };
    }
    // Metrics name no resource, and programs that collect them may use any host name.
    if reads && !path.starts_with("/api/") {
        return Ok(());
    }
    let host = validated_host(request, policy.has_tls)?;
    if reads {
        return Ok(());
    }
    let headers = request.headers();
    check_origin(headers, &host, policy.has_tls)?;
    check_json(headers)
}

/// The value of a header, if the request has it exactly once.
fn single_header_value(request: &Request, name: header::HeaderName) -> Option<&HeaderValue> {
    let mut fields = request.headers().get_all(name).iter();
    fields.next().filter(|_| fields.next().is_none())
}

fn check_token(request: &Request, token: &Secret) -> Result<(), AdminProblem> {
    let shown =
        single_header_value(request, header::AUTHORIZATION).and_then(|field| bearer(field.as_bytes()));
    if shown.is_some_and(|shown| token.is(shown)) {
        return Ok(());
    }
    let peer = request.extensions().get::<AdminPeer>();
    let peer = peer.map_or_else(String::new, |AdminPeer(peer)| peer.to_string());
    paced!(info, peer, path = ?request.uri().path(), "a request to the admin address did not have the right token");
    Err(AdminProblem::new(
        StatusCode::UNAUTHORIZED,
        "unauthorized",
        "send the token of admin.token_file, as Authorization: Bearer TOKEN (fencegate's commands: -c FILE or --token-file FILE)",
    ))
}

fn bearer(field: &[u8]) -> Option<&[u8]> {
    let (scheme, shown) = field.split_at_checked("bearer ".len())?;
    scheme
        .eq_ignore_ascii_case(b"bearer ")
        .then(|| shown.trim_ascii())
}

fn check_json(headers: &HeaderMap) -> Result<(), AdminProblem> {
    let kind = headers
        .get(header::CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok());
    let media_type = kind.and_then(|kind| kind.split(';').next()).unwrap_or_default();
    if media_type.trim().eq_ignore_ascii_case("application/json") {
        return Ok(());
    }
    Err(AdminProblem::new(
        StatusCode::UNSUPPORTED_MEDIA_TYPE,
        "bad-request",
        "send JSON, with Content-Type: application/json",
    ))
}

/// The host that the request names. Without TLS it must be this machine.
fn validated_host(request: &Request, has_tls: bool) -> Result<Authority, AdminProblem> {
    let field =
        single_header_value(request, header::HOST).ok_or_else(|| forbidden("send exactly one Host"))?;
    let host = field
        .to_str()
        .ok()
        .and_then(|text| text.parse::<Authority>().ok());
    let Some(host) = host.filter(|host| !host.as_str().contains('@')) else {
        return Err(forbidden("the Host is not written as HOST:PORT"));
    };
    if !has_tls && !is_this_machine(&host) {
        return Err(forbidden(
            "the Host is not this machine: use localhost or a loopback address",
        ));
    }
    if request.uri().authority().is_some_and(|named| *named != host) {
        return Err(forbidden("the target and the Host name different hosts"));
    }
    Ok(host)
}

/// Whether the host is `localhost` or a loopback address. Any port is fine, because the operator may use a tunnel.
fn is_this_machine(authority: &Authority) -> bool {
    let host = authority.host();
    let address = host.trim_start_matches('[').trim_end_matches(']');
    let named = host.eq_ignore_ascii_case("localhost");
    named || address.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Refuses a request from a page of another origin. Clients other than browsers send no Origin, and pass.
fn check_origin(headers: &HeaderMap, host: &Authority, has_tls: bool) -> Result<(), AdminProblem> {
    let scheme = if has_tls { "https" } else { "http" };
    let own = format!("{scheme}://{host}");
    let foreign = headers
        .get_all(header::ORIGIN)
        .iter()
        .any(|origin| !origin.as_bytes().eq_ignore_ascii_case(own.as_bytes()));
    if foreign {
        return Err(forbidden("the Origin is another site"));
    }
    Ok(())
}

fn forbidden(detail: &str) -> AdminProblem {
    AdminProblem::new(StatusCode::FORBIDDEN, "not-allowed", detail)
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::extract::Request;
    use axum::http::StatusCode;
    use axum::response::IntoResponse;

    use super::{AccessPolicy, check};

    fn judged(method: &str, path: &str, fields: &[(&str, &str)]) -> StatusCode {
        judged_at(false, method, path, fields)
    }

    fn judged_by_tls(method: &str, path: &str, fields: &[(&str, &str)]) -> StatusCode {
        judged_at(true, method, path, fields)
    }

    fn judged_at(has_tls: bool, method: &str, path: &str, fields: &[(&str, &str)]) -> StatusCode {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in fields {
            request = request.header(*name, *value);
        }
        let policy = AccessPolicy {
            token: None,
            has_open_reads: false,
            has_tls,
        };
        match check(&request.body(Body::empty()).unwrap(), &policy) {
            Ok(()) => StatusCode::OK,
            Err(problem) => problem.into_response().status(),
        }
    }

    const JSON: (&str, &str) = ("content-type", "application/json; charset=utf-8");

    #[test]
    fn a_page_of_another_site_can_neither_send_nor_read() {
        let raise = "/api/v1/fences/raise";
        for host in [
            "evil.example",
            "evil.example:9901",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "10.0.0.1:9901",
            "a@localhost",
            "",
        ] {
            assert_eq!(
                judged("POST", raise, &[("host", host), JSON]),
                StatusCode::FORBIDDEN,
                "{host:?}"
            );
            assert_eq!(
                judged("GET", "/api/v1/fences", &[("host", host)]),
                StatusCode::FORBIDDEN,
                "{host:?}"
            );
        }
        for origin in [
            "http://evil.example",
            "null",
            "http://localhost:1",
            "https://localhost:9901",
            "",
        ] {
            let fields = [("host", "localhost:9901"), ("origin", origin), JSON];
            assert_eq!(
                judged("POST", raise, &fields),
                StatusCode::FORBIDDEN,
                "{origin:?}"
            );
        }
        assert_eq!(judged("POST", raise, &[JSON]), StatusCode::FORBIDDEN);
    }

    #[test]
    fn programs_and_the_own_page_may_send_json_only() {
        for host in [
            "localhost:9901",
            "LocalHost",
            "127.0.0.1:8000",
            "127.9.9.9",
            "[::1]:9901",
        ] {
            assert_eq!(
                judged("POST", "/x", &[("host", host), JSON]),
                StatusCode::OK,
                "{host}"
            );
        }
        let own = [
            ("host", "localhost:9901"),
            ("origin", "http://localhost:9901"),
            JSON,
        ];
        assert_eq!(judged("POST", "/x", &own), StatusCode::OK);
        for kind in [
            "text/plain",
            "application/x-www-form-urlencoded",
            "application/jsonx",
        ] {
            let fields = [("host", "localhost"), ("content-type", kind)];
            assert_eq!(
                judged("POST", "/x", &fields),
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "{kind}"
            );
        }
        assert_eq!(
            judged("GET", "/readyz", &[("host", "gate.internal:9901")]),
            StatusCode::OK
        );
    }

    #[test]
    fn by_tls_any_name_will_do_and_only_its_own_page_may_send() {
        let own = ("origin", "https://gate.internal:9901");
        for (host, origin, status) in [
            ("gate.internal:9901", None, StatusCode::OK),
            ("gate.internal:9901", Some(own), StatusCode::OK),
            (
                "localhost:9901",
                Some(("origin", "https://localhost:9901")),
                StatusCode::OK,
            ),
            ("localhost:9901", Some(own), StatusCode::FORBIDDEN),
            (
                "localhost:9901",
                Some(("origin", "http://localhost:9901")),
                StatusCode::FORBIDDEN,
            ),
            (
                "gate.internal:9901",
                Some(("origin", "null")),
                StatusCode::FORBIDDEN,
            ),
            ("a@gate.internal", None, StatusCode::FORBIDDEN),
            ("", None, StatusCode::FORBIDDEN),
        ] {
            let fields: Vec<_> = [("host", host), JSON].into_iter().chain(origin).collect();
            assert_eq!(judged_by_tls("POST", "/x", &fields), status, "{host} {origin:?}");
        }
        let form = ("content-type", "text/plain");
        assert_eq!(
            judged_by_tls("POST", "/x", &[("host", "gate.internal"), form]),
            StatusCode::UNSUPPORTED_MEDIA_TYPE
        );
        assert_eq!(
            judged_by_tls("GET", "/api/v1/fences", &[("host", "gate.internal")]),
            StatusCode::OK
        );
    }
}
