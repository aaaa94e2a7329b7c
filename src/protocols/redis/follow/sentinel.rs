//! Polls one Redis Sentinel for its view of the primary, and subscribes to its failover events. An event has no epoch,
//! so the gate doesn't act on its content. It only polls again at once.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::choice::SentinelView;
use super::server::refusal;
use crate::base::backoff::Backoff;
use crate::clients::redis::RedisClientConnection;
use crate::clients::redis::replies::{SentinelInstance, primary_address};
use crate::config::{UpstreamConfig, UpstreamUrl};
use crate::gate::upstream::{PollError, PolledServer};
use crate::protocols::redis::credentials::RedisUser;
use crate::protocols::redis::own_connection::{connect, log_in};
use crate::wire::resp::RespValue;

pub(super) struct SentinelPoller {
    pub(super) upstream: UpstreamConfig,
    /// The name under which the Sentinel monitors the primary.
    pub(super) name: String,
    pub(super) user: Option<Arc<RedisUser>>,
    /// The login for the data servers. It is tried if the Sentinel asks for a login although `user` is `None`.
    pub(super) fallback: Option<Arc<RedisUser>>,
}

impl PolledServer for SentinelPoller {
    type Link = RedisClientConnection;
    type Answer = SentinelView;

    fn is_like(&self, other: &SentinelPoller) -> bool {
        self.upstream.can_share_connections_with(&other.upstream)
            && (&self.name, &self.user) == (&other.name, &other.user)
            && (self.user.is_some() || self.fallback == other.fallback)
    }

    async fn open(&self) -> Result<RedisClientConnection, PollError> {
        let mut conn = connect(&self.upstream).await?;
        if let Some(user) = &self.user {
            log_in(&mut conn, user, LOGIN_CONFIG_KEYS).await?;
        } else if let Some(user) = &self.fallback
            && matches!(conn.request(&[b"PING"]).await?, RespValue::Error(text) if text.starts_with(b"NOAUTH"))
        {
            log_in(&mut conn, user, LOGIN_CONFIG_KEYS).await?;
        }
        Ok(conn)
    }

    /// The epoch is asked for before the address, so that a new epoch never comes with an old address.
    async fn query(&self, conn: &mut RedisClientConnection) -> Result<SentinelView, PollError> {
        let name = self.name.as_bytes();
        let queries: [&[&[u8]]; 4] = [
            &[b"SENTINEL", b"MASTER", name],
            &[b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", name],
            &[b"SENTINEL", b"CKQUORUM", name],
            &[b"SENTINEL", b"MYID"],
        ];
        conn.send(&queries).await?;
        let about = conn.read_reply().await?;
        if let RespValue::Error(text) = &about {
            let hint = match text {
                _ if text.starts_with(b"NO") => format!("check {LOGIN_CONFIG_KEYS}"),
                _ => "upstream.url must name Sentinels, and a master that they monitor".to_owned(),
            };
            return Err(refusal("SENTINEL MASTER", &about, &hint));
        }
        let address = conn.read_reply().await?;
        let quorum = conn.read_reply().await?;
        let id = conn.read_reply().await?;
        let id = id
            .as_str()
            .map_or_else(|| self.upstream.url.to_string(), str::to_owned);
        view(id, &about, &address, &quorum).ok_or_else(|| {
            let hint = format!("check {LOGIN_CONFIG_KEYS}");
            refusal("SENTINEL GET-MASTER-ADDR-BY-NAME", &address, &hint)
        })
    }

    /// Wakes the poller at each step of a failover.
    async fn listen(&self, wake: &Notify) {
        loop {
            // A subscription is silent, so the gate would not notice a dead connection. It subscribes again regularly.
            if timeout(SUBSCRIPTION_MAX, self.subscribe(wake)).await.is_ok() {
                sleep(Backoff::jittered(SUBSCRIPTION_PAUSE)).await;
            }
        }
    }
}

impl SentinelPoller {
    async fn subscribe(&self, wake: &Notify) -> Result<(), PollError> {
        let mut conn = self.open().await?;
        let words = SUBSCRIBE.split(' ').map(str::as_bytes).collect::<Vec<_>>();
        conn.send(&[&words]).await?;
        loop {
            // If the Sentinel refuses the subscription, no event follows, and the gate relies on polling alone.
            conn.read_reply().await?;
            wake.notify_one();
        }
    }
}

fn view(id: String, about: &RespValue, address: &RespValue, quorum: &RespValue) -> Option<SentinelView> {
    let about = SentinelInstance::read(about);
    let step = about.failover_state;
    // Late in a failover, `GET-MASTER-ADDR-BY-NAME` has the new primary while `SENTINEL MASTER` still has the old one.
    let primary = match step {
        "reconf_slaves" | "update_config" => primary_address(address)?,
        _ => about.address?,
    };
    // In `wait_start` a Sentinel waits for votes that it may never get. A forced failover needs none.
    let is_forced = about.flags?.contains("force_failover");
    Some(SentinelView {
        id,
        primary: UpstreamUrl::of_address(&primary)?,
        epoch: about.epoch?,
        voters: about.voters?,
        reaches_majority: quorum.text().is_some_and(|said| said.starts_with(b"OK")),
        is_promoting: matches!(step, "select_slave" | "send_slaveof_noone" | "wait_promotion")
            || step == "wait_start" && is_forced,
    })
}

const LOGIN_CONFIG_KEYS: &str = "upstream.sentinel_username and upstream.sentinel_password_file";
const SUBSCRIBE: &str = "SUBSCRIBE +switch-master +try-failover +failover-state-select-slave +promoted-slave";
const SUBSCRIPTION_MAX: Duration = Duration::from_secs(60);
const SUBSCRIPTION_PAUSE: Duration = Duration::from_secs(2);
