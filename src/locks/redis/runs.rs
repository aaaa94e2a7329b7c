//! Keeps the record of a lock's runs in a third key, in the lock's slot. Redlock keeps it on most of its servers.

use super::Servers;
use super::errors::check;
use super::fan_out::{Unneeded, ask_each};
use super::keys::{number_key, slot};
use super::link::{Command, command, text};
use super::primary::{Primary, Question};
use crate::base::clock::wall_ms;
use crate::locks::runs::StoredRuns;
use crate::locks::{RunsError, Trouble};
use crate::wire::resp::Value;

#[derive(Clone)]
enum Request {
    Load,
    Save { token: u64, text: String },
}

pub(super) async fn load(servers: &mut Servers, lock: &str) -> Result<StoredRuns, RunsError> {
    let answers = ask(servers, lock, Request::Load).await?;
    let newest = answers
        .iter()
        .map(|replies| stored(replies))
        .max_by_key(|stored| {
            let latest = stored.runs().latest;
            latest.map(|run| (run.token, run.end.is_some()))
        });
    Ok(newest.expect("most servers have answered"))
}

/// Does nothing if a holder with a higher token has written.
pub(super) async fn save(servers: &mut Servers, lock: &str, token: u64, text: &str) -> Result<(), RunsError> {
    let text = text.to_owned();
    ask(servers, lock, Request::Save { token, text }).await.map(drop)
}

/// The replies of the primary, or of most servers.
async fn ask(servers: &mut Servers, lock: &str, request: Request) -> Result<Vec<Vec<Value>>, RunsError> {
    let redlock = match servers {
        Servers::One(primary) => return Ok(vec![ask_one(primary, lock, &request).await?]),
        Servers::Most(redlock) => redlock,
    };
    let lock = lock.to_owned();
    let mut answers = ask_each(&redlock.servers, Unneeded::Sent, move |mut server| async move {
        ask_one(&mut server, &lock, &request).await
    });
    let mut all = Vec::new();
    let mut error = Trouble::Away("too few of Redlock's servers answer".into()).into();
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(replies) => all.push(replies),
            Err(last) => error = last,
        }
        if all.len() >= redlock.majority() {
            answers.limit_wait(redlock.hedge_delay);
        }
    }
    match all.len() >= redlock.majority() {
        true => Ok(all),
        false => Err(error),
    }
}

async fn ask_one(primary: &mut Primary, lock: &str, request: &Request) -> Result<Vec<Value>, RunsError> {
    let key = format!("{}:runs", number_key(lock, primary.needs_one_slot));
    let question = Question {
        slot: slot(&key),
        commands: request.commands(&key),
    };
    let (node, answer) = primary.ask(&[question]).await.remove(0)?;
    match check(&node.address, &answer.replies[0]) {
        Ok(()) => Ok(answer.replies),
        Err(Trouble::Refused(_)) => Err(RunsError::Denied(format!(
            "Redis at {} refuses the key {key:?}; with ACL SETUSER, give it to the job's user, and to users that only look",
            node.address
        ))),
        Err(trouble) => Err(trouble.into()),
    }
}

impl Request {
    fn commands(&self, key: &str) -> Vec<Command> {
        match self {
            Request::Load => vec![command(&["MGET", key]), command(&["TIME"])],
            Request::Save { token, text } => {
                vec![command(&["EVAL", SAVE, "1", key, &token.to_string(), text])]
            }
        }
    }
}

/// The key's value is the writer's token, a space, and the record.
fn stored(replies: &[Value]) -> StoredRuns {
    let value = replies[0].list().first().and_then(text);
    let seconds = replies[1].list().first().and_then(text);
    let micros = replies[1].list().get(1).and_then(text);
    let now_ms = || Some(seconds?.parse::<u64>().ok()? * 1000 + micros?.parse::<u64>().ok()? / 1000);
    StoredRuns {
        text: value.and_then(|value| Some(value.split_once(' ')?.1.to_owned())),
        // The rights of a gate's user lack `TIME`.
        now_ms: now_ms().unwrap_or_else(wall_ms),
    }
}

const SAVE: &str = "
local writer = tonumber(string.match(redis.call('GET', KEYS[1]) or '', '^%d+') or 0)
if writer <= tonumber(ARGV[1]) then redis.call('SET', KEYS[1], ARGV[1] .. ' ' .. ARGV[2]) end
return 1";
