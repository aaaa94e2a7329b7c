//! Reads many keys from etcd, one page at a time: all marks (each resource's highest token) for a gate that has just
//! become their owner, some marks for an operator, and the audit trail.
//!
//! A new owner reads at one fixed revision, which is no older than the transaction that made it the owner. So a
//! member that lags behind can't answer with fewer marks.
//!
//! For each page, etcd visits all keys up to the end of the range, whatever the limit is. With pages of a fixed size,
//! its work would grow with the square of the number of keys. So [`KeyPages`] fixes the number of pages, and
//! [`SmallPages`] keeps the range of each page narrow.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use etcd_client::{Client, GetOptions, GetResponse, KeyValue, SortOrder, SortTarget};

use super::EtcdOpenError;
use super::cluster::{EtcdCluster, EtcdResponse};
use super::error::EtcdError;
use super::settings::DEADLINE;
use super::values::{self, PrefixKeys, prefix_range_end};
use crate::base::backoff::Backoff;
use crate::marks::ledger::{AuditEntry, Mark, NamedMarks};

/// Reads the keys from `start` to `end`, in pages.
struct KeyPages<'c> {
    cluster: &'c EtcdCluster,
    start: Vec<u8>,
    end: Vec<u8>,
    /// The revision to read at. Zero means the latest one, which may differ from page to page.
    revision: i64,
    /// How many keys the caller wants at most.
    wanted: i64,
    /// How many keys the next page has at most.
    page_max: i64,
    /// Whether the size of the pages is chosen. It is computed from the key count in the first response.
    is_sized: bool,
    ended: bool,
}

impl KeyPages<'_> {
    fn new(
        cluster: &EtcdCluster,
        (start, end): (Vec<u8>, Vec<u8>),
        wanted: usize,
        revision: i64,
    ) -> KeyPages<'_> {
        let wanted = i64::try_from(wanted).unwrap_or(i64::MAX);
        KeyPages {
            cluster,
            ended: wanted == 0 || start >= end,
            start,
            end,
            revision,
            wanted,
            page_max: wanted.min(PAGE_MIN),
            is_sized: false,
        }
    }

    /// The next page; `None` after the last one. If the names are so long that the response would be too large,
    /// the page is smaller.
    async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, EtcdError> {
        if self.ended {
            return Ok(None);
        }
        let mut page = loop {
            match self.request().await {
                Err(EtcdError::ResponseTooLarge) if self.page_max > 1 => {
                    self.page_max = (self.page_max / 4).max(1);
                }
                page => break page?,
            }
        };
        let kvs = page.take_kvs();
        self.ended = !page.more() || kvs.is_empty();
        if let Some(last) = kvs.last() {
            self.start = after(last.key());
            if !std::mem::replace(&mut self.is_sized, true) {
                let bytes: usize = kvs.iter().map(|kv| kv.key().len() + kv.value().len()).sum();
                self.page_max = page_max(page.count().min(self.wanted), bytes / kvs.len());
            }
        }
        Ok(Some(kvs))
    }

    async fn request(&self) -> Result<GetResponse, EtcdError> {
        let options = GetOptions::new()
            .with_range(self.end.clone())
            .with_limit(self.page_max)
            .with_revision(self.revision);
        // An operator who lists one page should get an error soon. Larger reads have to succeed, so they wait long.
        let deadline = if self.wanted > PAGE_MIN {
            LONG_DEADLINE
        } else {
            DEADLINE
        };
        let get = async |client: Client| {
            let mut client = client.kv_client().max_decoding_message_size(2 * PAGE_BYTES_MAX);
            client.get(self.start.clone(), Some(options.clone())).await
        };
        self.cluster.request_within(deadline, get).await
    }
}

/// Reads all keys that start with a prefix in small pages, for a reader with little memory. Each range covers only the
/// keys that begin like those of the last page. Otherwise etcd would visit all later keys for each page.
pub(super) struct SmallPages<'c> {
    pages: KeyPages<'c>,
    /// The common beginning of all keys in the current range.
    shared: Vec<u8>,
    prefix_len: usize,
}

impl<'c> SmallPages<'c> {
    pub(super) fn below(cluster: &'c EtcdCluster, prefix: String) -> SmallPages<'c> {
        let prefix = prefix.into_bytes();
        let range = (prefix.clone(), prefix_range_end(&prefix));
        SmallPages::of(KeyPages::new(cluster, range, usize::MAX, 0), prefix.len(), 0)
    }

    /// The first range has the keys that share `shared_len` bytes with the start key. That length affects only the
    /// speed, and not the result.
    fn of(pages: KeyPages<'c>, prefix_len: usize, shared_len: usize) -> SmallPages<'c> {
        let len = shared_len.clamp(prefix_len, pages.start.len());
        SmallPages {
            shared: pages.start[..len].to_vec(),
            pages: KeyPages {
                is_sized: true,
                ..pages
            },
            prefix_len,
        }
    }

    /// The next page, or `None` after the last one. Each page may be of another revision.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, EtcdError> {
        let mut steps = 0;
        loop {
            self.pages.end = prefix_range_end(&self.shared);
            let page = self.pages.next().await?.unwrap_or_default();
            if let Some((first, last)) = page.first().zip(page.last()) {
                if !self.pages.ended {
                    self.shared = first.key()[..shared_len(first.key(), last.key())].to_vec();
                }
                return Ok(Some(page));
            }
            if self.shared.len() <= self.prefix_len {
                return Ok(None);
            }
            // The range is exhausted, so widen it. A large step makes etcd visit all later keys, but small steps
            // cost one request each.
            let widening = 1 << (steps / WIDENINGS_PER_SIZE);
            self.shared
                .truncate(self.shared.len().saturating_sub(widening).max(self.prefix_len));
            self.pages.ended = false;
            steps += 1;
        }
    }
}

fn shared_len(one: &[u8], other: &[u8]) -> usize {
    one.iter()
        .zip(other)
        .take_while(|(one, other)| one == other)
        .count()
}

/// How many keys a page needs, so that `count` keys of about `bytes` each fit into [`PAGES`] pages.
fn page_max(count: i64, bytes: usize) -> i64 {
    let fit = i64::try_from(PAGE_BYTES_MAX / bytes.max(1)).unwrap_or(i64::MAX);
    (count / PAGES + 1).max(PAGE_MIN).min(fit).max(1)
}

/// The first key after this one.
fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// A mark that was read from etcd, with its resource and revision.
pub(super) struct LoadedMark {
    pub(super) name: String,
    pub(super) mark: Mark,
    pub(super) revision: i64,
}

/// Why marks can't be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum EtcdReadError {
    #[error(transparent)]
    Failure(#[from] EtcdError),
    #[error(transparent)]
    Fatal(#[from] EtcdOpenError),
}

fn decode_mark(keys: &PrefixKeys, kv: &KeyValue) -> Result<LoadedMark, EtcdOpenError> {
    let unreadable = |what: &str| EtcdOpenError::Unreadable {
        key: String::from_utf8_lossy(kv.key()).into_owned(),
        what: what.to_owned(),
    };
    let name = keys
        .name(kv.key())
        .ok_or_else(|| unreadable("it is not the key of a mark"))?;
    let name = std::str::from_utf8(name).map_err(|_| unreadable("the resource's name is not UTF-8"))?;
    Ok(LoadedMark {
        name: name.to_owned(),
        mark: values::read_key(kv, values::read_mark)?,
        revision: kv.mod_revision(),
    })
}

/// Reads all marks at the revision `at_least` or later, and retries until that succeeds. `on_mark` gets each raw key.
///
/// If etcd compacts that revision away meanwhile, the rest is read at a later one. That is safe, because only
/// the owner writes marks, so they are the same at both revisions.
pub(super) async fn all_marks(
    cluster: &EtcdCluster,
    at_least: i64,
    mut on_mark: impl FnMut(&KeyValue),
) -> Result<Vec<LoadedMark>, EtcdOpenError> {
    let start = cluster.keys.mark("").into_bytes();
    let end = prefix_range_end(&start);
    let mut pages = KeyPages::new(cluster, (start, end), usize::MAX, at_least);
    let mut pause = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    let mut marks = Vec::new();
    loop {
        match pages.next().await {
            Ok(Some(page)) => {
                for part in page.chunks(1000) {
                    for kv in part {
                        marks.push(decode_mark(&cluster.keys, kv)?);
                        on_mark(kv);
                    }
                    // Yield, because this thread also renews the lease.
                    tokio::task::yield_now().await;
                }
                pause.reset();
                continue;
            }
            Ok(None) => return Ok(marks),
            Err(EtcdError::Compacted) => match latest_revision(cluster).await {
                Ok(latest) => {
                    pages.revision = latest.max(at_least);
                    continue;
                }
                Err(failure) => tracing::debug!(%failure, "reading the latest revision failed; trying again"),
            },
            Err(failure) => tracing::debug!(%failure, "reading a page of marks failed; trying again"),
        }
        tokio::time::sleep(pause.next()).await;
    }
}

/// All keys that start with `prefix`. The pages may be of different revisions.
pub(super) async fn all_with_prefix(cluster: &EtcdCluster, prefix: &str) -> Result<Vec<KeyValue>, EtcdError> {
    let range = (prefix.into(), prefix_range_end(prefix.as_bytes()));
    let mut pages = KeyPages::new(cluster, range, usize::MAX, 0);
    let mut found = Vec::new();
    while let Some(page) = pages.next().await? {
        found.extend(page);
    }
    Ok(found)
}

pub(super) async fn latest_revision(cluster: &EtcdCluster) -> Result<i64, EtcdError> {
    Ok(cluster.get(cluster.keys.marker(), None).await?.origin()?.revision)
}

/// Up to `limit` marks whose names start with `prefix` and come after `after_name`.
pub(super) async fn scan(
    cluster: &EtcdCluster,
    (prefix, after_name): (&str, Option<&str>),
    limit: usize,
    revision: i64,
) -> Result<NamedMarks, EtcdReadError> {
    let start = cluster.keys.mark(prefix).into_bytes();
    let prefix_len = start.len();
    let end = prefix_range_end(&start);
    let start = match after_name {
        Some(name) if name >= prefix => after(cluster.keys.mark(name).as_bytes()),
        Some(_) | None => start,
    };
    let mut pages = KeyPages::new(cluster, (start, end), limit, revision);
    let mut found = Vec::new();
    if pages.wanted <= PAGE_MIN && !pages.ended {
        add_marks(&mut found, &small_page(pages, prefix_len).await?, &cluster.keys)?;
        return Ok(found);
    }
    while found.len() < limit
        && let Some(page) = pages.next().await?
    {
        let len = page.len().min(limit - found.len());
        add_marks(&mut found, &page[..len], &cluster.keys)?;
    }
    Ok(found)
}

fn add_marks(found: &mut NamedMarks, page: &[KeyValue], keys: &PrefixKeys) -> Result<(), EtcdOpenError> {
    for kv in page {
        let stored = decode_mark(keys, kv)?;
        found.push((stored.name, stored.mark));
    }
    Ok(())
}

/// Reads one small page in narrow ranges. Remembers their width, because a listing soon requests the next page.
async fn small_page(pages: KeyPages<'_>, prefix_len: usize) -> Result<Vec<KeyValue>, EtcdError> {
    let cluster = pages.cluster;
    let wanted = pages.wanted;
    let mut pages = SmallPages::of(pages, prefix_len, cluster.common_prefix_len.load(Relaxed));
    let mut found = Vec::new();
    let mut left = wanted;
    while left > 0
        && let Some(page) = pages.next().await?
    {
        left -= page.len() as i64;
        pages.pages.page_max = pages.pages.page_max.min(left);
        found.extend(page);
    }
    if let ([first, .., last], 0) = (&found[..], left) {
        cluster
            .common_prefix_len
            .store(shared_len(first.key(), last.key()), Relaxed);
    }
    Ok(found)
}

/// The latest `limit` resets (an operator has set a token by hand) in the audit trail, the newest first.
pub(super) async fn audit_trail(
    cluster: &EtcdCluster,
    limit: usize,
    revision: i64,
) -> Result<Vec<AuditEntry>, EtcdReadError> {
    // Read the whole trail from its beginning. Even for only the newest entries, etcd would read and sort all of them.
    let mut pages = KeyPages::new(cluster, cluster.keys.audit_range(), usize::MAX, revision);
    let mut found = Vec::new();
    while let Some(page) = pages.next().await? {
        for kv in &page {
            let sequence = cluster.keys.sequence(kv.key()).unwrap_or_default();
            found.extend(values::read_key(kv, |value| values::read_audit(sequence, value))?);
        }
    }
    found.reverse();
    found.truncate(limit);
    Ok(found)
}

/// The number that the next entry of the audit trail gets.
pub(super) async fn next_audit_number(cluster: &EtcdCluster) -> Result<u64, EtcdError> {
    let (start, end) = cluster.keys.audit_range();
    let options = GetOptions::new()
        .with_range(end)
        .with_sort(SortTarget::Key, SortOrder::Descend)
        .with_limit(1)
        .with_keys_only();
    let page = cluster.get(start, Some(options)).await?;
    let last = page.kvs().first().and_then(|kv| cluster.keys.sequence(kv.key()));
    Ok(last.map_or(0, |last| last + 1))
}

/// How many pages follow the first one. On average, etcd then visits each key about `PAGES / 2` times.
const PAGES: i64 = 8;
/// The size of the first page, and the least size of the others.
const PAGE_MIN: i64 = 2000;
/// The byte limit of a page. [`PAGES`] such pages hold etcd's default quota of 2 GiB.
const PAGE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// How long a member may work on one page. If a member hangs, the connection's pings detect that sooner.
const LONG_DEADLINE: Duration = Duration::from_secs(300);
/// A range is widened this many times by one byte of its keys, then as often by two bytes, then by four, and so on.
const WIDENINGS_PER_SIZE: usize = 16;
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);

#[cfg(test)]
mod tests {
    use super::page_max;

    #[test]
    fn pages_grow_with_the_number_of_keys_until_they_have_too_many_bytes() {
        assert_eq!(page_max(3_000, 100), 2_000);
        assert_eq!(page_max(10_000_000, 100), 1_250_001);
        assert_eq!(page_max(100_000, 128 * 1024), 2_048);
        assert_eq!(page_max(100_000, usize::MAX), 1);
    }
}
