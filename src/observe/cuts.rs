//! Logs why the gate has *cut* a client: ended its connection or stream without a refusal, for example after a
//! timeout. Refusals have their own lines (`refusals.rs`). Closing an idle connection between two requests is no cut.

use std::net::IpAddr;
use std::time::Instant;

use parking_lot::Mutex;

use super::rate_limit::RateWindow;

/// Why the gate cuts a client. The text names the key that sets the limit, if there is one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum CutReason {
    #[error("the client stopped reading for longer than limits.idle_timeout allows")]
    NotReading,
    #[error("neither side sent or read data within limits.idle_timeout")]
    Idle,
    #[error("the client read its answer too slowly for a new holder, who waits for its end")]
    DelaysHolder,
    #[error("the client did not read an answer of the gate's own within 10s")]
    MessageUnread,
    #[error("the store's answer did not go on within upstream.response_timeout")]
    ResponsePaused,
    #[error("the store began its answer before it had the whole write, and did not go on with it")]
    EarlyResponsePaused,
    #[error("the store's answer broke off")]
    ResponseBroke,
    #[error("the request's body is malformed, or stopped for longer than limits.idle_timeout")]
    RequestBroke,
    #[error(
        "the TLS handshake did not end within limits.header_timeout (a database: limits.login_timeout; Redis: 10s)"
    )]
    LateHandshake,
    #[error("HTTP/2's preface or a head did not come within limits.header_timeout")]
    LateHead,
    #[error("a head of HTTP/2 is far above limits.max_header_bytes, or 1,024 heads have a fragment")]
    BadHead,
    #[error("the client has broken a rule of HTTP/2, or a fixed limit on its frames")]
    BadFrames,
    #[error("the client has reset more than 100 streams of HTTP/2, and more than half of all")]
    TooManyResets,
    #[error("a stream of HTTP/2 was refused, because 256 others still run on its connection")]
    TooManyStreams,
}

/// Further cuts of the same second are only counted, and the next line has their number.
const LINES_PER_SECOND_MAX: u32 = 100;

impl CutReason {
    pub(crate) fn log(self, listener: &str, client: IpAddr) {
        self.log_request(listener, client, None, None);
    }

    #[cold]
    pub(crate) fn log_request(
        self,
        listener: &str,
        client: IpAddr,
        method: Option<&str>,
        path: Option<&str>,
    ) {
        static LINES: Mutex<RateWindow> = Mutex::new(RateWindow::new());
        let Some(left_out) = LINES.lock().pass(Instant::now(), LINES_PER_SECOND_MAX) else {
            return;
        };
        let left_out = Some(left_out).filter(|lines| *lines > 0);
        let why = &*self.to_string();
        tracing::info!(listener, %client, method, path, why, left_out, "the gate has cut a client");
    }
}
