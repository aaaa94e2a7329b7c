//! A lock on one Redis server, or on most of several (Redlock): a key that expires, and a second key with the
//! highest number so far.
//!
//! One script takes the lock and gives its number: the last number plus one, or the server's time in
//! microseconds if that is larger. So a server that lost the last numbers in a failover doesn't go back, as
//! far as the servers' clocks agree. With several servers the highest of their numbers counts, and the client
//! writes it to most of them before the work begins. Any two majorities share a server, so the next holder
//! gets a higher number.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use ::redis::aio::MultiplexedConnection;
use ::redis::{Client, Cmd, ErrorKind, FromRedisValue, RedisError, cmd};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::observer::{LockState, Observer, replica};
use super::servers::PATIENCE;
use super::url::{Form, Url};
use super::{Doing, LockClient, Number, OBSERVER_TTL, Service, Taken, Trouble, random_id, variable};
use crate::base::clock::boot_now;
use crate::base::percent::encoded;
use crate::base::{Moment, TokenFormat};

pub(super) const SERVICE: Service = Service {
    schemes: &["redis"],
    port: 6379,
    form: Form::Name,
    example: "redis://HOST:PORT/NAME",
    password: "REDISCLI_AUTH",
    open: |url, ttl, _| Ok(Box::new(RedisLock::new(url, ttl)?)),
    observe: |url| Ok(Box::new(RedisLock::new(url, OBSERVER_TTL)?)),
    format: TokenFormat::Integer,
    open_barrier: None,
};

/// A lock on one Redis server, or on most of several.
struct RedisLock {
    servers: Vec<Arc<Server>>,
    keys: Keys,
    ttl: Duration,
}

struct Server {
    host: String,
    client: Client,
    connection: Mutex<Option<MultiplexedConnection>>,
}

/// The arguments that all scripts get.
#[derive(Clone)]
struct Keys {
    lock: String,
    /// The key of the highest number so far.
    number: String,
    /// The value of the lock's key while this client has the lock.
    id: String,
    /// 1 if most of several servers must agree, else 0.
    several: usize,
}

/// The servers' answers. An answer whose first text is `0` means no.
#[derive(Default)]
struct Votes {
    yes: Vec<Vec<String>>,
    /// How many of `yes` come from servers that may have forgotten a lock when they were restarted.
    forgetful: usize,
    no: usize,
    trouble: Option<Trouble>,
}

impl RedisLock {
    fn new(url: &Url, ttl: Duration) -> Result<RedisLock, String> {
        if url.hosts.len() == 2 {
            return Err(
                "redis:// must name one server, or three or more; a majority of them must agree".into(),
            );
        }
        if (1..url.hosts.len()).any(|at| url.hosts[..at].contains(&url.hosts[at])) {
            return Err("redis:// names a server twice: each has one vote".into());
        }
        let user = url.user.as_deref().unwrap_or_default();
        let password = url
            .password()
            .or_else(|| variable("REDISCLI_AUTH"))
            .unwrap_or_default();
        let login = match user.is_empty() && password.is_empty() {
            true => String::new(),
            false => format!("{}:{}@", encoded(user), encoded(&password)),
        };
        let mut servers = Vec::new();
        for host in &url.hosts {
            let client = Client::open(format!("redis://{login}{host}/"));
            servers.push(Arc::new(Server {
                client: client.map_err(|_| format!("{host:?} is not the address of a Redis server"))?,
                host: host.clone(),
                connection: Mutex::default(),
            }));
        }
        Ok(RedisLock {
            keys: Keys {
                lock: url.name.clone(),

                number: number_key(&url.name),
                id: random_id(),
                several: usize::from(servers.len() > 1),
            },
            servers,
            ttl,
        })
    }

    fn majority(&self) -> usize {
        self.servers.len() / 2 + 1
    }

    /// Runs a script on all servers at once.
    fn ask_all(&self, script: &'static str, argument: &str) -> JoinSet<Result<Vec<String>, Trouble>> {
        let asked = self.servers.iter().map(|server| {
            let (server, keys, argument) = (Arc::clone(server), self.keys.clone(), argument.to_owned());
            async move { server.run(script, &keys, &argument).await }
        });
        asked.collect()
    }

    /// Runs a script on all servers, until most have said yes, or no longer can.
    async fn vote(&self, script: &'static str, argument: &str) -> Votes {
        let mut asked = self.ask_all(script, argument);
        let mut votes = Votes::default();
        while let Some(Ok(answer)) = asked.join_next().await {
            match answer {
                Ok(answer) if answer.first().is_some_and(|first| first != "0") => {
                    votes.forgetful += usize::from(answer.get(1).is_some_and(|second| second == FORGETFUL));
                    votes.yes.push(answer);
                }
                Ok(_) => votes.no += 1,
                Err(trouble) => votes.trouble = Some(trouble),
            }
            if votes.yes.len() - votes.forgetful >= self.majority() || votes.no >= self.majority() {
                break;
            }
        }
        votes
    }

    /// Whether most servers have said yes.
    fn outcome(&self, votes: &Votes) -> Result<bool, Trouble> {
        let all = votes.yes.len() == self.servers.len();
        if all || votes.yes.len() - votes.forgetful >= self.majority() {
            return Ok(true);
        }
        if votes.yes.len() >= self.majority() {
            return Err(Trouble::Away(format!(
                "a server was started less than {:?} ago and may have forgotten a lock, and not all others agree",
                self.ttl.max(Duration::from_secs(60))
            )));
        }
        match &votes.trouble {
            // The others can't make up a majority.
            Some(trouble) if votes.no < self.majority() => Err(trouble.clone()),
            _ => Ok(false),
        }
    }

    /// The number, or `None` if another holder has the lock.
    async fn try_it(&mut self) -> Result<Option<u64>, Trouble> {
        let mut votes = self.vote(TAKE, &self.ttl.as_millis().to_string()).await;
        let mut taken = self.outcome(&votes);
        let number = votes
            .yes
            .iter()
            .filter_map(|answer| answer.first()?.parse().ok())
            .max();
        if self.servers.len() > 1 && taken == Ok(true) {
            votes = self.vote(RAISE, &number.unwrap_or(0).to_string()).await;
            taken = self.outcome(&votes);
        }
        if taken == Ok(true) {
            return Ok(number);
        }
        if self.servers.len() > 1 {
            // Some servers may have given the lock.
            self.release().await.ok();
        }
        taken.map(|_| None)
    }
}

impl LockClient for RedisLock {
    async fn take(&mut self, wait: bool) -> Result<Option<Taken>, Trouble> {
        loop {
            let asked_at = boot_now();
            if let Some(number) = self.try_it().await? {
                return Ok(Some(Taken::of(number, asked_at)));
            }
            if !wait {
                return Ok(None);
            }
            // Clients that all pause for the same time would get in each other's way again and again.
            let random = RandomState::new().hash_one(0) % 100;
            sleep(PAUSE + Duration::from_millis(random)).await;
        }
    }

    async fn keep(&mut self) -> Result<Moment, Trouble> {
        let asked_at = boot_now();
        let votes = self.vote(KEEP, &self.ttl.as_millis().to_string()).await;
        match self.outcome(&votes)? {
            true => Ok(asked_at),
            false => Err(Trouble::Lost(
                "the lock's key has run out, or another holder has it".into(),
            )),
        }
    }

    async fn release(&mut self) -> Result<(), Trouble> {
        let answers = self.ask_all(RELEASE, "").join_all().await;
        answers.into_iter().try_for_each(|answer| answer.map(drop))
    }

    async fn holder(&mut self) -> Result<Option<Number>, Trouble> {
        let locks = [self.keys.lock.clone()];
        Ok(match self.read(&locks).await?[0] {
            LockState::Held(number) => Some(number),
            LockState::Free(_) | LockState::Unclear => None,
        })
    }
}

impl Observer for RedisLock {
    fn read<'a>(&'a mut self, locks: &'a [String]) -> Doing<'a, Vec<LockState>> {
        Box::pin(async move {
            let keys: Arc<[String]> = locks
                .iter()
                .flat_map(|lock| [lock.clone(), number_key(lock)])
                .collect();
            let asked = self
                .servers
                .iter()
                .map(|server| Arc::clone(server).values(Arc::clone(&keys)));
            let (answers, troubles): (Vec<_>, Vec<_>) = asked
                .collect::<JoinSet<_>>()
                .join_all()
                .await
                .into_iter()
                .partition(Result::is_ok);
            if answers.len() < self.majority() {
                troubles.into_iter().try_for_each(|trouble| trouble.map(drop))?;
            }
            let state = |at: usize| {
                let seen = answers
                    .iter()
                    .flatten()
                    .filter_map(|values| match values.get(2 * at..)? {
                        [id, number, ..] => Some((
                            id.as_deref(),
                            number
                                .as_ref()
                                .and_then(|number| str::from_utf8(number).ok()?.parse().ok()),
                        )),
                        _ => None,
                    });
                agreed(seen.collect(), self.majority())
            };
            Ok((0..locks.len()).map(state).collect())
        })
    }

    fn batch_max(&self) -> usize {
        1000
    }
}

/// The state on which most servers agree. `seen` has each server's holder and highest number.
///
/// The number is the highest one that most servers have reached. A holder writes its number to most servers,
/// and only a server that answered too late to count can have a higher one.
fn agreed(mut seen: Vec<(Option<&[u8]>, Option<u64>)>, majority: usize) -> LockState {
    seen.sort_unstable();
    let Some(most) = seen
        .chunk_by(|a, b| a.0 == b.0)
        .find(|same| same.len() >= majority)
    else {
        return LockState::Unclear;
    };
    let (id, number) = most[most.len() - majority];
    LockState::of(number.map(Number::of), id.is_some())
}

/// The braces keep both keys of a lock on one node of a cluster.
fn number_key(lock: &str) -> String {
    format!("{{{lock}}}:fencing-token")
}

impl Server {
    async fn run(&self, script: &str, keys: &Keys, argument: &str) -> Result<Vec<String>, Trouble> {
        self.ask(cmd("EVAL").arg((
            script,
            2,
            &keys.lock,
            &keys.number,
            &keys.id,
            argument,
            keys.several,
        )))
        .await
    }

    /// The values of these keys at one moment.
    async fn values(self: Arc<Self>, keys: Arc<[String]>) -> Result<Vec<Option<Vec<u8>>>, Trouble> {
        if self
            .ask::<String>(cmd("INFO").arg("replication"))
            .await?
            .contains("role:slave")
        {
            return Err(replica());
        }
        if keys.is_empty() {
            Ok(Vec::new())
        } else {
            self.ask(cmd("MGET").arg(&*keys)).await
        }
    }

    async fn ask<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, Trouble> {
        let known = self.connection.lock().take();
        let asking = async {
            let mut connection = match known {
                Some(connection) => connection,
                None => self.client.get_multiplexed_async_connection().await?,
            };
            let answer = command.query_async(&mut connection).await?;
            *self.connection.lock() = Some(connection);
            Ok(answer)
        };
        match timeout(PATIENCE, asking).await {
            Ok(answer) => answer.map_err(|error| trouble(&self.host, &error)),
            Err(_late) => Err(Trouble::Away(format!(
                "{}: no answer within {PATIENCE:?}",
                self.host
            ))),
        }
    }
}

/// Also takes a lock that this client has already, since the first answer may have been lost. The number is
/// then a new, higher one.
const TAKE: &str = "
local id = redis.call('GET', KEYS[1])
if id and id ~= ARGV[1] then return {'0'} end
local time = redis.call('TIME')
local last = tonumber(redis.call('GET', KEYS[2]) or 0)
local number = string.format('%.0f', math.max(last + 1, time[1] * 1000000 + time[2]))
redis.call('SET', KEYS[2], number)
redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
if ARGV[3] == '0' then return {number} end
local uptime = tonumber(string.match(redis.call('INFO', 'server'), 'uptime_in_seconds:(%d+)'))
return {number, uptime * 1000 <= math.max(tonumber(ARGV[2]), 60000) and 'forgetful' or ''}";
const FORGETFUL: &str = "forgetful";

const RAISE: &str = "
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return {'0'} end
if tonumber(ARGV[2]) > tonumber(redis.call('GET', KEYS[2]) or 0) then redis.call('SET', KEYS[2], ARGV[2]) end
return {'1'}";

const KEEP: &str = "
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return {'0'} end
redis.call('PEXPIRE', KEYS[1], ARGV[2])
return {'1'}";

const RELEASE: &str = "
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return {'0'} end
redis.call('DEL', KEYS[1])
return {'1'}";

fn trouble(host: &str, error: &RedisError) -> Trouble {
    match error.kind() {
        ErrorKind::AuthenticationFailed | ErrorKind::InvalidClientConfig => {
            Trouble::Refused(format!("{host}: Redis refuses: {error}"))
        }
        _ => Trouble::Away(format!("{host}: {error}")),
    }
}

/// The pause between two tries, while another client has the lock.
const PAUSE: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use super::*;

    const A: Option<&[u8]> = Some(b"a");

    #[test]
    fn a_server_that_answered_late_does_not_change_the_holders_number() {
        let seen = vec![(A, Some(101)), (A, Some(105)), (A, Some(100))];
        assert_eq!(agreed(seen, 2), LockState::Held(Number::of(101)));
    }

    #[test]
    fn a_lock_is_free_only_if_most_servers_say_so() {
        assert_eq!(agreed(vec![(A, Some(7)), (None, Some(7))], 2), LockState::Unclear);
        let seen = vec![(A, Some(9)), (None, Some(8)), (None, Some(7))];
        assert_eq!(agreed(seen, 2), LockState::Free(Some(Number::of(7))));
    }
}
