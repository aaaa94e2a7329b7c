//! Tests whether the gate's own Redis user can log in, and has the ACL permissions that the gate needs to read the
//! command table and to kill old sessions. It uses only commands that change nothing.

use crate::config::UpstreamConfig;
use crate::gate::upstream::{OwnLoginStatus, PollError};
use crate::protocols::redis::RedisGate;
use crate::protocols::redis::credentials::RedisUser;
use crate::protocols::redis::own_connection::{OwnRedisUser, connect, log_in};
use crate::protocols::redis::run_id::INFO;
use crate::wire::resp::RespValue;

pub(in crate::protocols::redis) async fn try_login(gate: &RedisGate) -> OwnLoginStatus {
    let own = OwnRedisUser::of(&gate.listener, &gate.settings);
    let Some(user) = own.current() else {
        return OwnLoginStatus::Absent;
    };
    let Ok(server) = gate.primary().await else {
        return OwnLoginStatus::Unknown;
    };
    let keys = match own {
        OwnRedisUser::Credentials(_) => "upstream.credentials",
        OwnRedisUser::Own(..) | OwnRedisUser::Fixed(_) => "upstream.username and upstream.password_file",
    };
    let rights = match gate.settings.keys.upstream.proof {
        true => &RIGHTS[..],
        false => &[],
    };
    let tried = try_at(&server, &user, keys, rights).await;
    tried.unwrap_or_else(OwnLoginStatus::from_error)
}

async fn try_at(
    server: &UpstreamConfig,
    user: &RedisUser,
    keys: &str,
    rights: &[AclRight],
) -> Result<OwnLoginStatus, PollError> {
    let mut conn = connect(server).await?;
    log_in(&mut conn, user, keys).await?;
    if conn.request(&[b"COMMAND", b"COUNT"]).await?.has_code("NOPERM") {
        return Ok(OwnLoginStatus::Fails(NO_TABLE.into()));
    }
    if rights.is_empty() {
        return Ok(OwnLoginStatus::Works);
    }
    // The server checks permissions when it queues a command. So inside `MULTI`, they are tested and nothing runs.
    let is_queued = !matches!(conn.request(&[b"MULTI"]).await?, RespValue::Error(_));
    let mut missing = Vec::new();
    for (right, command) in rights {
        if conn.request(command).await?.has_code("NOPERM") {
            missing.push((*right).to_owned());
        }
    }
    if is_queued {
        conn.request(&[b"DISCARD"]).await?;
    }
    Ok(OwnLoginStatus::from_missing_rights(&missing))
}

/// A right, and a command that needs it.
type AclRight = (&'static str, &'static [&'static [u8]]);

const RIGHTS: [AclRight; 3] = [
    ("+info", INFO),
    ("+client|kill", KILL_NOBODY),
    ("+client|unblock", &[b"CLIENT", b"UNBLOCK", UNUSED_CLIENT_ID]),
];
pub(super) const KILL_NOBODY: &[&[u8]] = &[b"CLIENT", b"KILL", b"ID", UNUSED_CLIENT_ID];
/// An id that no client has.
const UNUSED_CLIENT_ID: &[u8] = b"9223372036854775807";
const NO_TABLE: &str = "the gate's own user may not ask which keys a command has; grant it +command";
