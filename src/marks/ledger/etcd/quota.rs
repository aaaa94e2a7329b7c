//! Warns before etcd's database reaches its quota. After that no higher token can be stored, so new lock holders can't
//! begin. One full member stops the writes of all, so each member is polled.
//!
//! A member's status has the quota only since etcd 3.6, and some versions show the status only to `root`. The fallback
//! is the member's `/metrics`, which has the size and the quota, unless it is served at another address.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{Request, Uri, header};
use http_body_util::Full;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::cluster::EtcdCluster;
use super::error::EtcdError;
use super::settings::{DEADLINE, EtcdLedgerSettings};
use crate::net::{NetStream, dial, send_request};

/// The size and the quota of one member's database, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DatabaseSize {
    pub(crate) size: i64,
    /// The quota that the member has reported. A negative value means no limit.
    quota: Option<i64>,
}

impl DatabaseSize {
    /// The reported quota, or else etcd's default. Zero if there is no limit, or if an unreported quota must be larger
    /// than the default.
    pub(crate) fn quota(&self) -> i64 {
        let assumed = (self.size < QUOTA_DEFAULT + QUOTA_DEFAULT / 20).then_some(QUOTA_DEFAULT);
        self.quota.or(assumed).unwrap_or(0).max(0)
    }

    fn percent(&self) -> i64 {
        self.size
            .saturating_mul(100)
            .checked_div(self.quota())
            .unwrap_or(0)
    }

    pub(crate) fn warning(&self) -> Option<String> {
        let quota = match self.quota {
            Some(_) => "its quota",
            None => "the default quota (it doesn't tell its own)",
        };
        (self.percent() >= WARN_PERCENT).then(|| {
            format!(
                "etcd has used over {WARN_PERCENT}% of {quota}, and new holders can't begin once it is full; compact and \
                 defragment it, and shorten --auto-compaction-retention or raise --quota-backend-bytes"
            )
        })
    }
}

/// The latest size of each member, by its index among the endpoints.
#[derive(Default)]
pub(super) struct DatabaseSizes(Mutex<HashMap<usize, Option<DatabaseSize>>>);

impl DatabaseSizes {
    pub(super) fn fullest(&self) -> Option<DatabaseSize> {
        let all = self.0.lock();
        all.values()
            .flatten()
            .copied()
            .max_by_key(|space| (space.percent(), space.size))
    }

    /// Polls one member, and logs a warning while it is nearly full. Never returns.
    pub(super) async fn run(self: Arc<Self>, cluster: Arc<EtcdCluster>, at: usize) {
        let endpoint = &cluster.settings.endpoints[at];
        let mut scraped = ScrapedSize::default();
        let mut warned_at = None::<Instant>;
        loop {
            let space = Box::pin(measure(&cluster, at, &mut scraped)).await;
            self.0.lock().insert(at, space);
            match space.map(|space| (space.warning(), space.size, space.quota())) {
                Some((Some(warning), size, quota))
                    if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) =>
                {
                    tracing::warn!(endpoint, size, quota, "{warning}");
                    warned_at = Some(Instant::now());
                }
                Some((None, size, quota)) if warned_at.take().is_some() => {
                    tracing::info!(endpoint, size, quota, "etcd has enough room again");
                }
                Some(_) | None => {}
            }
            sleep(PAUSE).await;
        }
    }
}

async fn measure(cluster: &EtcdCluster, at: usize, scraped: &mut ScrapedSize) -> Option<DatabaseSize> {
    match cluster
        .request_unchecked(at, DEADLINE, async |mut client| client.status().await)
        .await
    {
        Ok(status) => Some(DatabaseSize {
            size: status.db_size(),
            quota: match status.db_size_quota() {
                0 => scraped
                    .get(&cluster.settings, at)
                    .await
                    .and_then(|space| space.quota),
                reported => Some(reported),
            },
        }),
        Err(EtcdError::Denied(_)) => scraped.get(&cluster.settings, at).await,
        Err(_) => {
            // The member may come back with another quota.
            scraped.at = None;
            None
        }
    }
}

/// The latest result from a member's `/metrics`. That page is large, so it is seldom read.
#[derive(Default)]
struct ScrapedSize {
    space: Option<DatabaseSize>,
    at: Option<Instant>,
    has_warned: bool,
}

impl ScrapedSize {
    async fn get(&mut self, settings: &EtcdLedgerSettings, member: usize) -> Option<DatabaseSize> {
        let endpoint = &settings.endpoints[member];
        if self.at.is_none_or(|at| at.elapsed() >= SCRAPE_PAUSE) {
            self.at = Some(Instant::now());
            match timeout(PAUSE, scrape(settings, endpoint))
                .await
                .unwrap_or_else(|late| Err(late.into()))
            {
                Ok(space) => self.space = Some(space),
                Err(error) if self.space.is_none() && !std::mem::replace(&mut self.has_warned, true) => {
                    tracing::warn!(
                        endpoint,
                        %error,
                        "etcd's quota can't be read from its /metrics, so no warning may come before it is full; monitor its size yourself"
                    )
                }
                Err(_) => {}
            }
        }
        self.space
    }
}

async fn scrape(
    settings: &EtcdLedgerSettings,
    endpoint: &str,
) -> Result<DatabaseSize, Box<dyn std::error::Error>> {
    let uri = endpoint.parse::<Uri>()?;
    let tls = settings.tls_of(endpoint, "http/1.1")?;
    let authority = uri.authority().ok_or("the endpoint has no host")?;
    let host = authority.host().trim_matches(['[', ']']);
    let port = uri.port_u16().unwrap_or(if tls.is_some() { 443 } else { 80 });
    let socket = dial((host.to_owned(), port)).await?;
    let stream = match tls {
        Some(tls) => tls.load()?.for_host(host).connect(socket).await?,
        None => NetStream::tcp(socket),
    };
    let request = Request::get("/metrics").header(header::HOST, authority.as_str());
    let response = send_request(stream, request.body(Full::default())?, METRICS_BYTES_MAX).await?;
    let text = String::from_utf8_lossy(response.body());
    let gauge = |name: &str| {
        let mut values = text
            .lines()
            .filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let value = values.find_map(|value| value.parse::<f64>().ok());
        let value = value.map(|value| value as i64).filter(|value| *value != 0);
        value.ok_or_else(|| format!("the answer ({}) has no {name}", response.status()))
    };
    Ok(DatabaseSize {
        quota: Some(gauge("etcd_server_quota_backend_bytes")?),
        size: gauge("etcd_mvcc_db_total_size_in_bytes")?,
    })
}

const WARN_PERCENT: i64 = 80;
/// etcd's default quota. It is assumed if a member doesn't report its own.
const QUOTA_DEFAULT: i64 = 2 << 30;
const PAUSE: Duration = Duration::from_secs(5);
const SCRAPE_PAUSE: Duration = Duration::from_secs(30);
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
const METRICS_BYTES_MAX: usize = 8 << 20;
