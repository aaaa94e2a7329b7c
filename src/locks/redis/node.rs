//! The client of one Redis server that keeps locks. It keeps an idle connection for the next request, and also sends a
//! slow request on a new connection. It caches what the server has said about its role and its settings.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout;

use super::connection::{CommandWords, RedisInfo, RedisLockConnection, command, text};
use super::target::RedisConnectConfig;
use super::views::own_id;
use crate::base::Moment;
use crate::base::clock::boot_now;
use crate::locks::LockError;
use crate::wire::resp::RespValue;
use crate::wire::resp::addresses::NodeLine;

pub(super) struct RedisNode {
    pub(super) address: String,
    config: Arc<RedisConnectConfig>,
    idle: Arc<Mutex<Option<RedisLockConnection>>>,
    /// The server's `INFO` at the newest connection, together with `more_info`.
    info: Mutex<Arc<RedisInfo>>,
    /// Settings and cluster nodes that `INFO` doesn't show. They cost a round trip, so only the first connection reads them.
    more_info: OnceLock<RedisInfo>,
}

pub(super) struct TimedReplies {
    /// One reply for each command.
    pub(super) replies: Vec<RespValue>,
    pub(super) sent_at: Moment,
}

impl RedisNode {
    pub(super) fn new(address: &str, config: &Arc<RedisConnectConfig>) -> Arc<RedisNode> {
        Arc::new(RedisNode {
            address: address.to_owned(),
            config: Arc::clone(config),
            idle: Arc::default(),
            info: Mutex::default(),
            more_info: OnceLock::new(),
        })
    }

    /// Sends commands that are safe to run twice. If the reply is late, they are also sent on a new connection, because
    /// a firewall may have dropped the old one silently. The first reply counts.
    pub(super) async fn request(&self, commands: &[CommandWords]) -> Result<TimedReplies, LockError> {
        let idle = self.idle.lock().take();
        let was_idle = idle.is_some();
        let usual = idle
            .as_ref()
            .map_or(Duration::ZERO, |connection| connection.round_trip);
        let mut first = pin!(self.request_on(idle, commands));
        match timeout(usual + self.config.hedge_delay * 3 / 2, &mut first).await {
            Ok(Err(_closed)) if was_idle => return self.request_on(None, commands).await,
            Ok(response) => return response,
            Err(_late) => {}
        }
        let mut second = pin!(self.request_on(None, commands));
        tokio::select! {
            response = &mut first => match response {
                Err(_) if was_idle => second.await,
                response => response,
            },
            Ok(response) = &mut second => Ok(response),
        }
    }

    async fn request_on(
        &self,
        idle: Option<RedisLockConnection>,
        commands: &[CommandWords],
    ) -> Result<TimedReplies, LockError> {
        let mut connection = match idle {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let idle = Arc::clone(&self.idle);
        let commands = commands.to_vec();
        // A task keeps the connection alive if the caller gives up. A new one to a distant server would take seconds.
        let asking = tokio::spawn(async move {
            let sent_at = boot_now();
            let replies = connection.request(&commands).await?;
            *idle.lock() = Some(connection);
            Ok(TimedReplies { replies, sent_at })
        });
        asking.await.map_err(std::io::Error::other)?
    }

    async fn connect(&self) -> Result<RedisLockConnection, LockError> {
        let tls = self.config.tls_for(&self.address).map_err(LockError::refused)?;
        let (mut connection, mut info) =
            RedisLockConnection::open(&self.address, &self.config, tls.as_ref()).await?;
        if !self.config.is_sentinel && self.more_info.get().is_none() {
            let more = more_info(&mut connection, &info).await?;
            self.more_info.get_or_init(|| more);
        }
        info.0.extend(self.more_info.get().cloned().unwrap_or_default().0);
        *self.info.lock() = Arc::new(info);
        Ok(connection)
    }

    pub(super) fn info(&self) -> Arc<RedisInfo> {
        Arc::clone(&self.info.lock())
    }

    /// The server's node id in its cluster. Other nodes may know the server by another address.
    pub(super) fn id(&self) -> Option<&str> {
        own_id(self.more_info.get()?.get(NODES)?)
    }

    pub(super) fn is_in_cluster(&self) -> bool {
        let info = self.info();
        info.is("cluster_enabled", "1") || info.get(NODES).is_some()
    }

    /// Drops the idle connection, so that the next request connects anew and reads `INFO` again.
    pub(super) fn disconnect(&self) {
        self.idle.lock().take();
    }
}

/// Reads the settings that `INFO` has not shown, and the nodes of a cluster. The server may refuse each command.
async fn more_info(connection: &mut RedisLockConnection, info: &RedisInfo) -> Result<RedisInfo, LockError> {
    let settings: &[&str] = match info.get("aof_enabled") {
        None => &["maxmemory", "maxmemory-policy", "appendonly", "appendfsync"],
        Some("1") => &["appendfsync"],
        Some(_) => &[],
    };
    let settings = settings.iter().map(|name| command(&["CONFIG", "GET", name]));
    let nodes = (!info.is("cluster_enabled", "0")).then(|| command(&["CLUSTER", "NODES"]));
    let mut more = RedisInfo::default();
    for reply in connection
        .request(&settings.chain(nodes).collect::<Vec<_>>())
        .await?
    {
        for [name, value] in reply.list().as_chunks().0 {
            more.0.extend(text(name).zip(text(value)));
        }
        // A proxy may answer a command that it lacks with `OK`.
        let nodes = text(&reply).filter(|text| text.lines().any(|line| NodeLine::read(line).is_some()));
        more.0.extend(nodes.map(|nodes| (NODES.to_owned(), nodes)));
    }
    Ok(more)
}

/// The name under which the reply to `CLUSTER NODES` is stored among the fields of `INFO`.
pub(super) const NODES: &str = "cluster nodes";
