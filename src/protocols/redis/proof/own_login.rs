//! Tries the login and the rights of the gate's own user, with commands that change nothing.

use crate::config::Upstream;
use crate::gate::upstream::{OwnLogin, PollError};
use crate::protocols::redis::Gate;
use crate::protocols::redis::credentials::User;
use crate::protocols::redis::link::{OwnUser, connect, log_in};
use crate::protocols::redis::run::INFO;
use crate::wire::resp::Value;

pub(in crate::protocols::redis) async fn try_login(gate: &Gate) -> OwnLogin {
    let own = OwnUser::of(&gate.listener, &gate.settings);
    let Some(user) = own.current() else {
        return OwnLogin::Absent;
    };
    let Ok(server) = gate.primary().await else {
        return OwnLogin::Unknown;
    };
    let keys = match own {
        OwnUser::Credentials(_) => "upstream.credentials",
        OwnUser::Own(..) | OwnUser::Fixed(_) => "upstream.username and upstream.password_file",
    };
    let rights = match gate.settings.keys.upstream.proof {
        true => &RIGHTS[..],
        false => &[],
    };
    let tried = try_at(&server, &user, keys, rights).await;
    tried.unwrap_or_else(OwnLogin::after)
}

async fn try_at(server: &Upstream, user: &User, keys: &str, rights: &[Right]) -> Result<OwnLogin, PollError> {
    let mut link = connect(server).await?;
    log_in(&mut link, user, keys).await?;
    if link.ask(&[b"COMMAND", b"COUNT"]).await?.has_code("NOPERM") {
        return Ok(OwnLogin::Fails(NO_TABLE.into()));
    }
    if rights.is_empty() {
        return Ok(OwnLogin::Works);
    }
    // The server checks a right when it queues a command. So nothing runs, if the user may begin a transaction.
    let is_queued = !matches!(link.ask(&[b"MULTI"]).await?, Value::Error(_));
    let mut missing = Vec::new();
    for (right, command) in rights {
        if link.ask(command).await?.has_code("NOPERM") {
            missing.push((*right).to_owned());
        }
    }
    if is_queued {
        link.ask(&[b"DISCARD"]).await?;
    }
    Ok(OwnLogin::lacking(&missing))
}

/// A right, and a command that needs it.
type Right = (&'static str, &'static [&'static [u8]]);

const RIGHTS: [Right; 3] = [
    ("+info", INFO),
    ("+client|kill", KILL_NOBODY),
    ("+client|unblock", &[b"CLIENT", b"UNBLOCK", NOBODY]),
];
pub(super) const KILL_NOBODY: &[&[u8]] = &[b"CLIENT", b"KILL", b"ID", NOBODY];
/// An id that no client has.
const NOBODY: &[u8] = b"9223372036854775807";
const NO_TABLE: &str = "the gate's own user may not ask which keys a command has; grant it +command";
