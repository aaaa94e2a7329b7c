//! Finds the servers and the Sentinels of a Redis, and writes the lock-down for all of them.

use std::io;
use std::net::IpAddr;

use super::client::Client;
use super::scheme;
use crate::clients::connect;
use crate::clients::redis::replies::{Instance, address, info_fields};
use crate::endpoint::Endpoint;
use crate::setup::draft::shell;
use crate::setup::stores::drafting::firewall;
use crate::wire::resp::Value;
use crate::wire::resp::addresses::NodeLine;

/// The addresses of a store.
pub(super) struct Layout {
    /// It tells stores apart, whichever address leads to them.
    pub id: Option<String>,
    pub kind: &'static str,
    /// With the replicas.
    pub servers: Vec<String>,
    sentinels: Option<Sentinels>,
}

struct Sentinels {
    addresses: Vec<String>,
    service: String,
    password: Option<String>,
}

impl Layout {
    /// `service` is the name that a URL of Sentinels has.
    pub async fn find(url: &Endpoint, service: Option<String>) -> io::Result<Layout> {
        let mut redis = open(url, &url.address()).await?;
        let info = redis
            .ask(&["INFO"])
            .await
            .map_err(|error| io::Error::other(format!("{error}{RIGHTS}")))?;
        let said = |names: &[&str]| {
            info_fields(info.as_str()?)
                .find(|(name, _)| names.contains(name))
                .map(|(_, value)| value)
        };
        let mut id = said(&["run_id"]).map(str::to_owned);
        let (kind, servers) = match said(&["redis_mode", "server_mode"]) {
            Some("sentinel") => return Layout::of_sentinel(url, url.address(), service).await,
            Some("cluster") => {
                let nodes = redis.ask(&["CLUSTER", "NODES"]).await?;
                let lines = nodes.as_str().unwrap_or_default().lines();
                id = lines
                    .filter_map(|line| line.split(' ').next())
                    .min()
                    .map(str::to_owned);
                let nodes = nodes
                    .as_str()
                    .unwrap_or_default()
                    .lines()
                    .filter_map(NodeLine::read);
                let others = nodes.filter(|node| !node.is("myself") && !node.is("noaddr"));
                let others = others.filter_map(|node| address(node.address.0, node.address.1));
                (
                    "a Redis Cluster",
                    [url.address()].into_iter().chain(others).collect(),
                )
            }
            _ if let Some((sentinel, service)) = greeting_sentinel(&mut redis).await => {
                return Layout::of_sentinel(url, sentinel, Some(service)).await;
            }
            _ if said(&["role"]) == Some("slave") => {
                return Err(io::Error::other("this is a replica; name its primary"));
            }
            _ => ("Redis", vec![url.address()]),
        };
        Ok(Layout {
            id,
            kind,
            servers,
            sentinels: None,
        })
    }

    async fn of_sentinel(url: &Endpoint, first: String, service: Option<String>) -> io::Result<Layout> {
        let mut sentinel = open(url, &first).await?;
        let all = sentinel.ask(&["SENTINEL", "MASTERS"]).await?;
        let name = |primary: &Value| {
            primary
                .get(b"name")
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned()
        };
        let meant: Vec<_> = all
            .list()
            .iter()
            .filter(|one| service.as_ref().is_none_or(|service| name(one) == *service))
            .collect();
        let [primary] = meant[..] else {
            let names: Vec<String> = all.list().iter().map(name).collect();
            return Err(io::Error::other(format!(
                "write redis+sentinel://{first}/NAME, with one of these names: {}",
                names.join(", ")
            )));
        };
        let service = name(primary);
        let mut with_all = async |first: String, kind| {
            let others = sentinel.ask(&["SENTINEL", kind, &service]).await?;
            io::Result::Ok(
                [first]
                    .into_iter()
                    .chain(others.list().iter().filter_map(|one| Instance::read(one).address))
                    .collect::<Vec<_>>(),
            )
        };
        let servers = with_all(Instance::read(primary).address.unwrap_or_default(), "REPLICAS").await?;
        let addresses = with_all(first, "SENTINELS").await?;
        Ok(Layout {
            id: primary.get(b"runid").and_then(Value::as_str).map(str::to_owned),
            kind: "Redis with Sentinel",
            servers,
            sentinels: Some(Sentinels {
                addresses,
                service,
                password: sentinel.password,
            }),
        })
    }

    pub fn password_of_sentinels(&self) -> Option<&str> {
        self.sentinels.as_ref()?.password.as_deref()
    }

    /// The `upstream.url` of each listener.
    pub fn upstreams(&self, url: &Endpoint) -> Vec<String> {
        let scheme = scheme(url);
        let query = url.query_for_upstream();
        match &self.sentinels {
            Some(Sentinels {
                addresses, service, ..
            }) => vec![format!(
                "{scheme}+sentinel://{}/{service}{query}",
                addresses.join(",")
            )],
            None => self
                .servers
                .iter()
                .map(|server| format!("{scheme}://{server}{query}"))
                .collect(),
        }
    }

    /// The lock-down for a job without a password. Servers and Sentinels must still reach each other.
    pub async fn firewalls(&self, gate: IpAddr) -> io::Result<String> {
        let mut allowed = vec![gate];
        let sentinels = self.sentinels.iter().flat_map(|sentinels| &sentinels.addresses);
        for peer in self
            .servers
            .iter()
            .filter(|_| self.servers.len() > 1)
            .chain(sentinels)
        {
            allowed.extend(tokio::net::lookup_host(peer).await?.map(|address| address.ip()));
        }
        allowed.sort_unstable();
        allowed.dedup();
        Ok(Vec::from_iter(self.servers.iter().map(|server| firewall(server, &allowed))).join("\n"))
    }

    /// The lock-down for a job with a password. `file` has the gate's.
    pub fn lock_down(&self, url: &Endpoint, user: &str, file: &str) -> String {
        let file = shell(file);
        let authority = url
            .authority()
            .map(|file| format!(" --cacert {}", shell(&file.to_string_lossy())));
        let authority = authority.unwrap_or_default();
        let client = |address: &String| {
            format!(
                "redis-cli -u {}{authority}",
                shell(&format!("{}://{address}", scheme(url)))
            )
        };
        // Replicas and Sentinels usually log in as this user.
        let is_default = user == "default";
        let user = shell(user);
        let for_replica = if is_default && self.servers.len() > 1 {
            " \"CONFIG SET masterauth $KEY\""
        } else {
            ""
        };
        // Nothing changes unless each server takes the administrator's login.
        let may_change = |server| format!("{} ACL USERS | grep -Fx {user}", client(server));
        let mut commands: Vec<String> = self.servers.iter().map(may_change).collect();
        commands.push(format!(
            "KEY=$(openssl rand -hex 20) && echo $KEY > {file} && sleep 3"
        ));
        commands.extend(self.servers.iter().map(|server| {
            format!(
                "printf '%s\\n' 'ACL SETUSER '{user}\" resetpass >$KEY\"{for_replica} 'CONFIG REWRITE' | {}",
                client(server)
            )
        }));
        if let Some(Sentinels {
            addresses, service, ..
        }) = self.sentinels.as_ref().filter(|_| is_default)
        {
            let set = |address| {
                format!(
                    "{} SENTINEL SET {} auth-pass $KEY",
                    client(address),
                    shell(service)
                )
            };
            commands.extend(addresses.iter().map(set));
        }
        format!(
            "Redis: give the user {user} a password that only the gate knows. The job keeps its own for the gate. Other clients of this user need one of their own first, and \
             the user default needs a password in any case. On this host, with the administrator's password in REDISCLI_AUTH:\n    {}\n\
             With an ACL file, also send ACL SAVE. A server without a configuration file needs the new password in its command line, or a restart undoes this. Open connections stay logged in until CLIENT KILL USER {user}.",
            commands.join(" &&\n    ")
        )
    }
}

/// The address of a Sentinel that watches this server, and its name for it. Each one announces both every two seconds.
async fn greeting_sentinel(redis: &mut Client) -> Option<(String, String)> {
    const CHANNEL: &str = "__sentinel__:hello";
    redis
        .ask(&["PUBSUB", "NUMSUB", CHANNEL])
        .await
        .ok()?
        .list()
        .get(1)?
        .integer()
        .filter(|count| *count > 0)?;
    redis.ask(&["SUBSCRIBE", CHANNEL]).await.ok()?;
    let message = redis.reply().await.ok()?;
    let words: Vec<&str> = message.list().get(2)?.as_str()?.split(',').collect();
    Some((address(words[0], words.get(1)?)?, (*words.get(4)?).to_owned()))
}

pub(super) async fn open(url: &Endpoint, address: &str) -> io::Result<Client> {
    let host = crate::base::url::Host::read(address).ok_or(io::ErrorKind::InvalidData)?;
    let other = url
        .beside(&host.name, host.port.unwrap_or_default())
        .map_err(io::Error::other)?;
    let stream = connect(&other)
        .await
        .map_err(|error| io::Error::other(format!("{address} can't be reached: {error}")))?;
    Ok(Client::open(stream, url).await)
}

pub(super) const RIGHTS: &str =
    ". For the gate, that user needs +info +command +ping +client|id +client|kill +client|unblock";
