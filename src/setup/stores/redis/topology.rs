//! Discovers the topology of a Redis from one URL: a single server, a cluster, or a primary with replicas and
//! Sentinels. `init` needs it to write the listeners, and `lock-down` to close all the servers to direct writes.

use std::io;
use std::net::IpAddr;

use super::client::RedisSetupClient;
use super::scheme;
use crate::base::context::ContextError;
use crate::base::url::UrlHost;
use crate::clients::connect;
use crate::clients::redis::replies::{SentinelInstance, address, info_fields};
use crate::endpoint::Endpoint;
use crate::wire::resp::RespValue;
use crate::wire::resp::addresses::NodeLine;

/// The servers and the Sentinels of one Redis.
pub(super) struct RedisTopology {
    /// An id that tells stores apart, whichever address leads to them.
    pub(crate) id: Option<String>,
    pub(crate) kind: &'static str,
    /// The `HOST:PORT` of each server, including the replicas.
    pub(crate) servers: Vec<String>,
    /// Whether the server lacks `ACL` or `CONFIG`, which a lock-down by password needs.
    pub(crate) is_hosted: bool,
    sentinels: Option<SentinelGroup>,
}

/// The upstream of one listener.
pub(super) struct ListenerUpstream {
    pub(crate) url: String,
    /// The name in the node's certificate, if the node is known only by its address.
    pub(crate) certified_name: Option<String>,
    /// The server that this upstream leads to now.
    pub(crate) direct: Endpoint,
}

struct SentinelGroup {
    addresses: Vec<String>,
    service: String,
    password: Option<String>,
}

impl RedisTopology {
    /// Discovers the topology. If the URL names Sentinels, `service` is the name under which they know the primary.
    pub(crate) async fn find(url: &Endpoint, service: Option<String>) -> io::Result<RedisTopology> {
        let mut redis = open(url, &url.address()).await?;
        let info = redis
            .command(&["INFO"])
            .await
            .map_err(|error| ContextError::hint_only(error, ACL_RIGHTS_HINT))?;
        let info_field = |names: &[&str]| {
            info_fields(info.as_str()?)
                .find(|(name, _)| names.contains(name))
                .map(|(_, value)| value)
        };
        let mut id = info_field(&["run_id"]).map(str::to_owned);
        let commands = redis.command(&["COMMAND", "INFO", "acl", "config"]).await;
        let is_hosted = commands.is_ok_and(|known| known.list().iter().any(|one| one.list().is_empty()));
        let (kind, servers) = match info_field(&["redis_mode", "server_mode"]) {
            Some("sentinel") => return RedisTopology::of_sentinel(url, url.address(), service).await,
            Some("cluster") => {
                let nodes = redis.command(&["CLUSTER", "NODES"]).await?;
                let nodes: Vec<_> = nodes
                    .as_str()
                    .unwrap_or_default()
                    .lines()
                    .filter_map(NodeLine::read)
                    .collect();
                id = nodes.iter().map(|node| node.id).min().map(str::to_owned);
                ("a Redis Cluster", addresses_of(url, &nodes))
            }
            _ if let Some((sentinel, service)) = announcing_sentinel(&mut redis).await => {
                return RedisTopology::of_sentinel(url, sentinel, Some(service)).await;
            }
            _ if info_field(&["role"]) == Some("slave") => {
                return Err(io::Error::other("this is a replica; name its primary"));
            }
            _ => ("Redis", vec![url.address()]),
        };
        Ok(RedisTopology {
            id,
            kind,
            servers,
            is_hosted,
            sentinels: None,
        })
    }

    async fn of_sentinel(
        url: &Endpoint,
        first: String,
        service: Option<String>,
    ) -> io::Result<RedisTopology> {
        let mut sentinel = open(url, &first).await?;
        let all = sentinel.command(&["SENTINEL", "MASTERS"]).await?;
        let name = |primary: &RespValue| {
            primary
                .get(b"name")
                .and_then(RespValue::as_str)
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
            let others = sentinel.command(&["SENTINEL", kind, &service]).await?;
            io::Result::Ok(
                [first]
                    .into_iter()
                    .chain(
                        others
                            .list()
                            .iter()
                            .filter_map(|one| SentinelInstance::read(one).address),
                    )
                    .collect::<Vec<_>>(),
            )
        };
        let servers = with_all(
            SentinelInstance::read(primary).address.unwrap_or_default(),
            "REPLICAS",
        )
        .await?;
        let addresses = with_all(first, "SENTINELS").await?;
        Ok(RedisTopology {
            id: primary
                .get(b"runid")
                .and_then(RespValue::as_str)
                .map(str::to_owned),
            kind: "Redis with Sentinel",
            servers,
            is_hosted: false,
            sentinels: Some(SentinelGroup {
                addresses,
                service,
                password: sentinel.password,
            }),
        })
    }

    pub(crate) fn password_of_sentinels(&self) -> Option<&str> {
        self.sentinels.as_ref()?.password.as_deref()
    }

    pub(crate) fn sentinels(&self) -> &[String] {
        self.sentinels
            .as_ref()
            .map_or(&[], |sentinels| &sentinels.addresses)
    }

    /// The name under which the Sentinels know the primary.
    pub(crate) fn service(&self) -> Option<&str> {
        Some(&self.sentinels.as_ref()?.service)
    }

    /// The upstream of each listener: one for all Sentinels, or else one for each server.
    pub(crate) fn upstreams(&self, url: &Endpoint) -> io::Result<Vec<ListenerUpstream>> {
        let scheme = scheme(url);
        let query = url.query_for_upstream();
        if let Some(service) = self.service() {
            return Ok(vec![ListenerUpstream {
                url: format!(
                    "{scheme}+sentinel://{}/{service}{query}",
                    self.sentinels().join(",")
                ),
                certified_name: None,
                direct: url_for_server(url, &self.servers[0])?,
            }]);
        }
        let of_server = |server: &String| {
            let direct = url_for_server(url, server)?;
            let name = direct.server_name();
            let is_other = UrlHost::read(server).is_some_and(|host| !host.name.eq_ignore_ascii_case(name));
            Ok(ListenerUpstream {
                url: format!("{scheme}://{server}{query}"),
                certified_name: (url.checks_certificate() && is_other).then(|| name.to_owned()),
                direct,
            })
        };
        self.servers.iter().map(of_server).collect()
    }
}

/// The address of each cluster node. The node that has answered comes first. A host name in the URL may lead to any
/// node, so it is used only if that node doesn't know its own address.
fn addresses_of(url: &Endpoint, nodes: &[NodeLine<'_>]) -> Vec<String> {
    let announced = |node: &NodeLine<'_>| {
        address(node.address.0, node.address.1).filter(|_| !node.is("noaddr") && !node.address.0.is_empty())
    };
    let is_fixed = url.server_name().parse::<IpAddr>().is_ok();
    let own = nodes.iter().find(|node| node.is("myself") && !is_fixed);
    let own = own.and_then(announced).unwrap_or_else(|| url.address());
    let others = nodes
        .iter()
        .filter(|node| !node.is("myself"))
        .filter_map(announced);
    [own].into_iter().chain(others).collect()
}

/// The address of a Sentinel that monitors this server, and its name for the service. Each Sentinel publishes both at
/// the server every two seconds.
async fn announcing_sentinel(redis: &mut RedisSetupClient) -> Option<(String, String)> {
    const CHANNEL: &str = "__sentinel__:hello";
    redis
        .command(&["PUBSUB", "NUMSUB", CHANNEL])
        .await
        .ok()?
        .list()
        .get(1)?
        .integer()
        .filter(|count| *count > 0)?;
    redis.command(&["SUBSCRIBE", CHANNEL]).await.ok()?;
    let message = redis.reply().await.ok()?;
    let words: Vec<&str> = message.list().get(2)?.as_str()?.split(',').collect();
    Some((address(words[0], words.get(1)?)?, (*words.get(4)?).to_owned()))
}

/// A copy of the URL for the server at this `HOST:PORT`.
fn url_for_server(url: &Endpoint, address: &str) -> io::Result<Endpoint> {
    let host = UrlHost::read(address).ok_or(io::ErrorKind::InvalidData)?;
    let other = url.for_sibling_listener(&host.name, host.port.unwrap_or_default());
    other.map_err(io::Error::other)
}

pub(super) async fn open(url: &Endpoint, address: &str) -> io::Result<RedisSetupClient> {
    let other = url_for_server(url, address)?;
    let stream = connect(&other)
        .await
        .map_err(|error| ContextError::new(format!("{address} can't be reached: "), error))?;
    Ok(RedisSetupClient::open(stream, url).await)
}

pub(super) const ACL_RIGHTS_HINT: &str =
    ". For the gate, that user needs +info +command +ping +client|id +client|kill +client|unblock";
