//! Stores the record of the recent runs of a job (the command that `fencegate hold` runs under a lock) in Redis. The
//! record has its own key, in the same cluster slot as the lock's keys. With Redlock, the record is written to and read
//! from a majority of the servers, and the newest copy wins.

use super::LockServers;
use super::connection::{CommandWords, command, text};
use super::errors::check;
use super::fan_out::{QueuedRequestPolicy, fan_out};
use super::keys::{slot, token_key};
use super::primary::{PrimaryRouter, SlotRequest};
use crate::base::clock::wall_ms;
use crate::locks::runs::StoredRuns;
use crate::locks::{LockError, RunsError};
use crate::wire::resp::RespValue;

#[derive(Clone)]
enum RunsRequest {
    Load,
    Save { token: u64, text: String },
}

pub(super) async fn load(servers: &mut LockServers, lock: &str) -> Result<StoredRuns, RunsError> {
    let responses = send(servers, lock, RunsRequest::Load).await?;
    let newest = responses
        .iter()
        .map(|replies| stored(replies))
        .max_by_key(|stored| {
            let latest = stored.runs().latest;
            latest.map(|run| (run.token, run.end.is_some()))
        });
    Ok(newest.expect("most servers have answered"))
}

/// Stores the record, unless a holder with a higher token has written it.
pub(super) async fn save(
    servers: &mut LockServers,
    lock: &str,
    token: u64,
    text: &str,
) -> Result<(), RunsError> {
    let text = text.to_owned();
    send(servers, lock, RunsRequest::Save { token, text })
        .await
        .map(drop)
}

/// Sends the request. Returns the replies of the primary, or those of a majority of Redlock's servers.
async fn send(
    servers: &mut LockServers,
    lock: &str,
    request: RunsRequest,
) -> Result<Vec<Vec<RespValue>>, RunsError> {
    let redlock = match servers {
        LockServers::Primary(primary) => return Ok(vec![send_to_primary(primary, lock, &request).await?]),
        LockServers::Redlock(redlock) => redlock,
    };
    let lock = lock.to_owned();
    let mut responses = fan_out(
        &redlock.servers,
        QueuedRequestPolicy::Sent,
        move |mut server| async move { send_to_primary(&mut server, &lock, &request).await },
    );
    let mut all = Vec::new();
    let mut error = LockError::Unavailable("too few of Redlock's servers answer".into()).into();
    while let Some(response) = responses.next().await {
        match response {
            Ok(replies) => all.push(replies),
            Err(last) => error = last,
        }
        if all.len() >= redlock.majority() {
            responses.limit_wait(redlock.hedge_delay);
        }
    }
    match all.len() >= redlock.majority() {
        true => Ok(all),
        false => Err(error),
    }
}

async fn send_to_primary(
    primary: &mut PrimaryRouter,
    lock: &str,
    request: &RunsRequest,
) -> Result<Vec<RespValue>, RunsError> {
    let key = format!("{}:runs", token_key(lock, primary.needs_one_slot));
    let slot_request = SlotRequest {
        slot: slot(&key),
        commands: request.commands(&key),
    };
    let (node, response) = primary.request(&[slot_request]).await.remove(0)?;
    match check(&node.address, &response.replies[0]) {
        Ok(()) => Ok(response.replies),
        Err(LockError::Refused(_)) => Err(RunsError::Denied(format!(
            "Redis at {} refuses the key {key:?}; with ACL SETUSER, give it to the job's user, and to users that only look",
            node.address
        ))),
        Err(error) => Err(error.into()),
    }
}

impl RunsRequest {
    fn commands(&self, key: &str) -> Vec<CommandWords> {
        match self {
            RunsRequest::Load => vec![command(&["MGET", key]), command(&["TIME"])],
            RunsRequest::Save { token, text } => {
                vec![command(&["EVAL", SAVE, "1", key, &token.to_string(), text])]
            }
        }
    }
}

/// Parses the replies to a load. The key's value is the writer's token, a space, and the record.
fn stored(replies: &[RespValue]) -> StoredRuns {
    let value = replies[0].list().first().and_then(text);
    let seconds = replies[1].list().first().and_then(text);
    let micros = replies[1].list().get(1).and_then(text);
    let now_ms = || Some(seconds?.parse::<u64>().ok()? * 1000 + micros?.parse::<u64>().ok()? / 1000);
    StoredRuns {
        text: value.and_then(|value| Some(value.split_once(' ')?.1.to_owned())),
        // A gate's user has no permission for `TIME`, so the local clock stands in.
        now_ms: now_ms().unwrap_or_else(wall_ms),
    }
}

const SAVE: &str = "
local writer = tonumber(string.match(redis.call('GET', KEYS[1]) or '', '^%d+') or 0)
if writer <= tonumber(ARGV[1]) then redis.call('SET', KEYS[1], ARGV[1] .. ' ' .. ARGV[2]) end
return 1";
