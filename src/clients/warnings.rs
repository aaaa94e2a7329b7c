//! Shows the warnings that a client derives from its server, such as a setting that can lose a lock, or an old version.
//! Each text is shown once in a process. `hold` prints the warnings, and a gate logs them.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;

use crate::clients::versions::ServerVersion;
use crate::net::NetStream;

static SHOW: OnceLock<fn(&str)> = OnceLock::new();
static SHOWN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Gives all later warnings to `show`, and not to the log.
pub(crate) fn show_with(show: fn(&str)) {
    SHOW.get_or_init(|| show);
}

/// Shows a warning, unless this process has shown the same text before.
pub(crate) fn warn(text: &str) {
    let mut shown = SHOWN.lock();
    if shown.len() >= SHOWN_MAX || !shown.insert(text.to_owned()) {
        return;
    }
    match SHOW.get() {
        Some(show) => show(text),
        None => tracing::warn!("{}", text.escape_debug()),
    }
}

/// Warns once for each server that is older than the supported versions.
pub(crate) fn warn_if_old(version: Option<ServerVersion>, address: impl Display) {
    if let Some(version) = version.filter(ServerVersion::is_too_old) {
        warn(&version.warning(address));
    }
}

/// Warns if the server at the other end of `stream` is too old. The warning names the peer's address, because a URL can
/// have several addresses.
pub(crate) fn warn_if_peer_is_old(version: Option<ServerVersion>, stream: &NetStream) {
    if version.as_ref().is_some_and(ServerVersion::is_too_old) {
        match stream.peer_address() {
            Some(address) => warn_if_old(version, address),
            None => warn_if_old(version, "a Unix socket"),
        }
    }
}

/// Queries the version of a server whose usual responses don't contain it, and warns if it is too old. The query runs in
/// the background, and only once for each address.
pub(crate) fn check_version_once<F>(address: &str, query: impl FnOnce() -> F)
where
    F: Future<Output = Option<ServerVersion>> + Send + 'static,
{
    static ASKED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let mut asked = ASKED.lock();
    if asked.len() >= SHOWN_MAX || asked.contains(address) {
        return;
    }
    asked.insert(address.to_owned());
    let asking = tokio::time::timeout(VERSION_QUERY_TIMEOUT, query());
    let address = address.to_owned();
    tokio::spawn(async move { warn_if_old(asking.await.ok().flatten(), address) });
}

const VERSION_QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit for the number of remembered texts. It is needed because the texts may come from a server.
const SHOWN_MAX: usize = 100;
