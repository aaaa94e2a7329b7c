//! The logins of a session. With `upstream.credentials` it logs in as the gate's user. Otherwise the client's own
//! login allows it to raise marks, and lets the gate end old sessions.

use std::sync::Arc;

use super::decision::NotSent;
use super::relay::Relay;
use crate::base::Reason;
use crate::config::EXCLUDED_CLIENT;
use crate::gate::upstream::Conn;
use crate::observe::paced;
use crate::protocols::redis::User;
use crate::protocols::redis::control::{self, ControlError};
use crate::protocols::redis::credentials::login_in;
use crate::protocols::redis::error_reply::ErrorReply;
use crate::protocols::redis::proof::ClientLogin;

/// Ends the connection of a client that may not use the credentials.
pub(super) fn check_client(relay: &mut Relay<'_>) {
    let credentials = relay.env.gate.settings.credentials();
    if credentials.is_some_and(|credentials| !credentials.allow(&relay.env.peer.sender())) {
        relay.refuse(&ErrorReply::new(Reason::NotAllowed, EXCLUDED_CLIENT));
        relay.is_ending = true;
    }
}

/// Logs in on a new connection. No command is sent before the server has agreed, because it would run as
/// the default user.
pub(super) async fn log_in(relay: &mut Relay<'_>, conn: &mut Conn) -> Result<(), NotSent> {
    let gate = relay.env.gate;
    let Some(credentials) = gate.settings.credentials() else {
        return Ok(());
    };
    let user = credentials.current();
    let patience = gate.settings.keys.upstream.response_timeout;
    let login = Box::pin(tokio::time::timeout(patience, control::log_in(conn, &user)));
    let answer = relay.meanwhile(login).await?;
    if let Err(error) = answer.unwrap_or(Err(ControlError::Late(patience))) {
        let listener = &*gate.listener.name;
        paced!(warn, listener, %error, "the gate can't log in with upstream.credentials");
        return Err(error.refusal().into());
    }
    relay.server.state.is_authenticated = Some(true);
    Ok(())
}

/// A client without the server's password must not be able to raise a mark, and so to lock others out.
pub(super) fn check_login(relay: &Relay<'_>) -> Result<(), NotSent> {
    match relay.server.state.is_authenticated {
        Some(true) => Ok(()),
        Some(false) => Err(NotSent::Error("NOAUTH Authentication required.".into())),
        None => Err(NotSent::AwaitsReplies),
    }
}

/// The login in an `AUTH` or a `HELLO`, if the gate may need it.
pub(super) fn login_for_proof(relay: &Relay<'_>, words: &[&[u8]]) -> Option<Arc<User>> {
    shares_logins(relay).then(|| login_in(words))?.map(Arc::new)
}

/// The client comes to a fence. Its login may see old sessions that the gate has not seen.
pub(super) fn demand_check(relay: &mut Relay<'_>) {
    let registry = relay.env.keeper.cases();
    if std::mem::replace(&mut relay.server.demanded_at, registry.count()) != registry.count() {
        registry.demand(&relay.env.gate.listener.upstream.to_string());
    }
}

/// The client waits at a fence. Until the result is dropped, the gate may end old sessions with its login.
pub(super) fn share_login(relay: &Relay<'_>) -> Option<Arc<ClientLogin>> {
    let (url, login) = (&relay.env.gate.listener.upstream.url, &relay.server.state.login);
    let shared = shares_logins(relay).then(|| ClientLogin::new(url, login.clone()))?;
    let registry = relay.env.keeper.cases();
    if !registry.unresolved().is_empty() {
        registry.opened.notify_waiters();
    }
    Some(shared)
}

fn shares_logins(relay: &Relay<'_>) -> bool {
    let settings = &relay.env.gate.settings;
    settings.keys.upstream.proof && settings.credentials().is_none()
}
