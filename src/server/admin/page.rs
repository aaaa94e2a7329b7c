//! Serves the static files of the operators' web page, which are in `page/` and are compiled into the program. They
//! are the same for every gate and hold no data, so a browser gets them without the admin token. The page then asks
//! the operator for that token, and sends it to the API.

use axum::Router;
use axum::http::header;
use axum::routing::get;

use super::AdminState;

/// The Content-Security-Policy: only the page's own files run, text never becomes markup, and no other site can
/// frame the page.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! page_file {
    ($name:literal, $kind:expr) => {
        (
            concat!("/page/", $name),
            $kind,
            include_str!(concat!("page/", $name)),
        )
    };
}

/// The path, the content type and the text of each file.
const FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    page_file!("style.css", "text/css; charset=utf-8"),
    page_file!("icon.svg", "image/svg+xml"),
    page_file!("advice.js", SCRIPT),
    page_file!("api.js", SCRIPT),
    page_file!("dom.js", SCRIPT),
    page_file!("explain.js", SCRIPT),
    page_file!("fence.js", SCRIPT),
    page_file!("fences.js", SCRIPT),
    page_file!("main.js", SCRIPT),
    page_file!("mark.js", SCRIPT),
    page_file!("parts.js", SCRIPT),
    page_file!("refusals.js", SCRIPT),
    page_file!("request.js", SCRIPT),
    page_file!("rules.js", SCRIPT),
    page_file!("system.js", SCRIPT),
    page_file!("traffic.js", SCRIPT),
];

/// A route for each file.
pub(super) fn routes() -> Router<AdminState> {
    FILES.iter().fold(Router::new(), |router, &(path, kind, text)| {
        let fields = [
            (header::CONTENT_TYPE, kind),
            (header::CONTENT_SECURITY_POLICY, POLICY),
        ];
        router.route(path, get(move || async move { (fields, text) }))
    })
}

/// Whether this is exactly the path of a file.
pub(super) fn has_file(path: &str) -> bool {
    FILES.iter().any(|(known, ..)| *known == path)
}
