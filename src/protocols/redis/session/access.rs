//! What a connection may send to a listener with `clients`: before its login, and as a reader.

use std::sync::Arc;

use super::decision::{Decision, NotSent};
use super::relay::Relay;
use crate::base::Reason;
use crate::gate::{LoginFailure, ONLY_READS};
use crate::protocols::redis::command::{ConnectionCommand, lower};
use crate::protocols::redis::credentials::{LoggedIn, User, login_in};
use crate::protocols::redis::error_reply::ErrorReply;
use crate::wire::login::Flaw;

/// Whether the connection has yet to log in at the gate.
#[inline]
pub(super) fn is_stranger(relay: &Relay<'_>) -> bool {
    relay.profile.login.is_none() && relay.env.gate.listener.access.checks_logins()
}

/// Decides about a stranger's command, which must not reach the server. `None` for a login, and for the commands
/// that the gate answers itself: `hold` sends its token before the job logs in.
pub(super) fn decide_for_stranger<'a>(
    relay: &mut Relay<'a>,
    command: Option<ConnectionCommand<'_>>,
    is_whole: bool,
) -> Result<Option<Decision<'a>>, NotSent> {
    use ConnectionCommand::{Auth, ClientReply, Fence, Hello, Quit, Reset};
    let answer: &[u8] = match command.filter(|_| is_whole) {
        Some(Auth(_) | Hello { user: Some(_), .. } | Fence | ClientReply(_)) => return Ok(None),
        Some(Quit) => {
            relay.is_ending = true;
            b"+OK\r\n"
        }
        Some(Reset) => {
            relay.profile.reset();
            b"+RESET\r\n"
        }
        _ => return Err(no_login(relay)),
    };
    Ok(Some(Decision::Answer(answer.into())))
}

pub(super) fn no_login(relay: &Relay<'_>) -> NotSent {
    relay
        .env
        .gate
        .note_failed_login(Flaw::Missing.into(), relay.env.peer.ip);
    NotSent::Error("NOAUTH Authentication required.".into())
}

/// Checks the login of an `AUTH` or a `HELLO`, if the listener has `clients`.
pub(super) fn check(relay: &Relay<'_>, words: &[&[u8]]) -> Result<Option<LoggedIn>, NotSent> {
    let gate = relay.env.gate;
    if !gate.listener.access.checks_logins() {
        return Ok(None);
    }
    let user = login_in(words).ok_or(LoginFailure::Unknown);
    let checked = user.and_then(|user| log_in(relay, user));
    checked.map(Some).map_err(|failure| {
        gate.note_failed_login(failure, relay.env.peer.ip);
        NotSent::Error("WRONGPASS invalid username-password pair or user is disabled.".into())
    })
}

/// After a reload: ends a connection that would not get in now. A client library then connects and logs in again.
pub(super) fn check_again(relay: &mut Relay<'_>) {
    let earlier = relay.profile.login.take();
    relay.profile.login = earlier.and_then(|earlier| log_in(relay, earlier.user).ok());
    let state = &relay.server.state;
    relay.is_ending |= is_stranger(relay) && relay.server.is_connected()
        || relay.profile.is_reader() && (state.is_replica || state.is_monitor);
}

fn log_in<'a>(relay: &Relay<'a>, user: User) -> Result<LoggedIn, LoginFailure<'a>> {
    let client = Arc::clone(relay.env.gate.client_with(&user.login())?);
    Ok(LoggedIn { client, user })
}

/// Whether a reader may send this command. It must not disturb or watch other connections.
pub(super) fn suits_a_reader(command: ConnectionCommand<'_>, words: &[&[u8]]) -> bool {
    const OWN: &str = "caching getname getredir help id info no-touch setinfo tracking trackinginfo";
    match (command, words) {
        (ConnectionCommand::Monitor | ConnectionCommand::Sync, _) => false,
        (ConnectionCommand::Harmless, [first, second, ..]) if first.eq_ignore_ascii_case(b"client") => {
            OWN.split(' ').any(|own| own.as_bytes() == &lower(second)[..])
        }
        _ => !words[0].eq_ignore_ascii_case(b"replconf"),
    }
}

/// The refusal of a reader's command.
pub(super) fn only_reads(name: &[u8]) -> NotSent {
    let error = ErrorReply::new(Reason::NotAllowed, ONLY_READS);
    error.for_command(&String::from_utf8_lossy(&lower(name))).into()
}
