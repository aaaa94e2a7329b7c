//! Redis alone, with Sentinel or as a cluster. An ACL can't name an address, so the gate logs in as the job's user,
//! and the lock-down gives that user a password that only the gate knows.

use std::io;

use super::draft::{Draft, Part, authority, check_store, shell, yaml};
use crate::cli::stores::redis::Redis;
use crate::clients::redis::replies::{Instance, address, info_fields};
use crate::hold::GateUrl;
use crate::wire::resp::Value;
use crate::wire::resp::addresses::NodeLine;

/// The addresses of a store.
struct Layout {
    kind: &'static str,
    /// With the replicas.
    servers: Vec<String>,
    sentinels: Option<Sentinels>,
}

struct Sentinels {
    addresses: Vec<String>,
    service: String,
    password: Option<String>,
}

/// `service` is the name that a URL of Sentinels has.
pub(super) async fn add(draft: &mut Draft, url: &GateUrl, service: Option<String>) -> io::Result<()> {
    check_store(url, "key").await?;
    let layout = Layout::find(url, service).await?;
    let mut server = open(url, &layout.servers[0]).await?;
    server
        .ask(&["COMMAND", "COUNT"])
        .await
        .map_err(|error| io::Error::other(format!("{error}{RIGHTS}")))?;
    let (login, name) = (url.login(), draft.unique("redis"));
    let user = login.user.clone().unwrap_or("default".into());
    if login.user.is_some() && server.password.is_none() && server.ask(&["AUTH", &user, ""]).await.is_err() {
        return Err(io::Error::other(format!(
            "Redis refuses the login of {user}; put its password into REDISCLI_AUTH"
        )));
    }
    // A user without a password takes any.
    let (in_yaml, file) = draft.secret(
        &format!("{name}-password"),
        server.password.as_deref().unwrap_or("none"),
    );
    let mut lines = vec![
        "  credentials:".into(),
        format!("    username: {}", yaml(&user)),
        format!("    password_file: {in_yaml}"),
    ];
    lines.extend(draft.allow());
    lines.extend(authority(url).map(|key| format!("  {key}")));
    draft.is_anonymous |= server.password.is_none();
    let (scheme, origin) = (
        if url.family().ends_with("ss") || url.family() == "valkeys" {
            "rediss"
        } else {
            "redis"
        },
        url.with_parts("", ""),
    );
    let query = origin.find('?').map_or("", |at| &origin[at..]);
    let upstreams = match &layout.sentinels {
        Some(Sentinels {
            addresses,
            service,
            password,
        }) => {
            if let Some(password) = password {
                lines.extend(
                    login
                        .user
                        .iter()
                        .map(|user| format!("  sentinel_username: {}", yaml(user))),
                );
                lines.push(format!(
                    "  sentinel_password_file: {}",
                    draft.secret(&format!("{name}-sentinel-password"), password).0
                ));
            }
            vec![format!(
                "{scheme}+sentinel://{}/{service}{query}",
                addresses.join(",")
            )]
        }
        None => layout
            .servers
            .iter()
            .map(|server| format!("{scheme}://{server}{query}"))
            .collect(),
    };
    let resource = draft.resource(&format!("{name}/keys"));
    lines.extend(["rules:".into(), format!("  - {{ name: job, match: {{ keys: \"*\" }}, resource: {resource}, token: {{ connection: true }} }}")]);
    let mut binds = Vec::new();
    for upstream in upstreams {
        let own = if binds.is_empty() {
            name.clone()
        } else {
            draft.unique(&name)
        };
        let start = [
            "protocol: redis".into(),
            "upstream:".into(),
            format!("  url: {}", yaml(&upstream)),
        ];
        binds.push(draft.listener(&own, 6380, &[&start[..], &lines].concat()));
    }
    let part = Part {
        found: format!("{} at {}", layout.kind, layout.servers.join(", ")),
        via: format!(
            "{}={}",
            draft.unique("REDIS_URL"),
            url.for_listener(binds[0], login.user.as_deref().unwrap_or_default())
        ),
        stores: vec![format!("{scheme}://{}", layout.servers.join(","))],
        lock_down: layout.lock_down(scheme, &user, &file),
    };
    draft.parts.push(part);
    Ok(())
}

impl Layout {
    async fn find(url: &GateUrl, service: Option<String>) -> io::Result<Layout> {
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
        let (kind, servers) = match said(&["redis_mode", "server_mode"]) {
            Some("sentinel") => return Layout::of_sentinel(url, url.address(), service).await,
            Some("cluster") => {
                let nodes = redis.ask(&["CLUSTER", "NODES"]).await?;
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
            kind,
            servers,
            sentinels: None,
        })
    }

    async fn of_sentinel(url: &GateUrl, first: String, service: Option<String>) -> io::Result<Layout> {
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
            kind: "Redis with Sentinel",
            servers,
            sentinels: Some(Sentinels {
                addresses,
                service,
                password: sentinel.password,
            }),
        })
    }

    fn lock_down(&self, scheme: &str, user: &str, file: &str) -> String {
        let client = |address: &String| format!("redis-cli -u {}", shell(&format!("{scheme}://{address}")));
        // Replicas and Sentinels usually log in as this user.
        let (is_default, user) = (user == "default", shell(user));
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
            "Redis: give the user {user} a password that only the gate knows. Other clients of this user need one of their own first, and \
             the user default needs a password in any case. On this host, with the administrator's password in REDISCLI_AUTH:\n    {}\n\
             With an ACL file, also send ACL SAVE. Open connections stay logged in until CLIENT KILL USER {user}.",
            commands.join(" &&\n    ")
        )
    }
}

/// The address of a Sentinel that watches this server, and its name for it. Each one announces both every two seconds.
async fn greeting_sentinel(redis: &mut Redis) -> Option<(String, String)> {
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

async fn open(url: &GateUrl, address: &str) -> io::Result<Redis> {
    let host = crate::base::url::Host::read(address).ok_or(io::ErrorKind::InvalidData)?;
    let other = url
        .beside(&host.name, host.port.unwrap_or_default())
        .map_err(io::Error::other)?;
    let stream = other
        .connect()
        .await
        .map_err(|error| io::Error::other(format!("{address} can't be reached: {error}")))?;
    Redis::open(stream, url).await
}

const RIGHTS: &str =
    ". For the gate, that user needs +info +command +ping +client|id +client|kill +client|unblock";
