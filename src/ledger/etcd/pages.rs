//! Reads of many keys, one page at a time: all marks for a new owner, some of them for an operator, and the
//! audit trail.
//!
//! A new owner reads at one fixed revision, which is no older than the transaction that made it the owner. So
//! a member that lags behind can't answer with fewer marks.

use std::time::Duration;

use etcd_client::{GetOptions, KeyValue, SortOrder, SortTarget};

use super::OpenError;
use super::cluster::{Answer, Cluster};
use super::failure::Failure;
use super::pause::Pause;
use super::values::{self, Keys, after_all_that_start_with};
use crate::ledger::{AuditEntry, Mark, NamedMarks};

/// The keys from `start` to `end`, in pages.
struct Pages<'c> {
    cluster: &'c Cluster,
    start: Vec<u8>,
    end: Vec<u8>,
    /// Zero means the latest revision, which may be another one for each page.
    revision: i64,
    page_max: i64,
    ended: bool,
}

impl Pages<'_> {
    /// The next page; `None` after the last one. If the names are so long that the answer would be too large,
    /// the page is smaller.
    async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, Failure> {
        if self.ended {
            return Ok(None);
        }
        let mut page = loop {
            let options = GetOptions::new()
                .with_range(self.end.clone())
                .with_limit(self.page_max)
                .with_revision(self.revision);
            match self.cluster.get(self.start.clone(), Some(options)).await {
                Err(Failure::AnswerTooLarge) if self.page_max > 1 => {
                    self.page_max = (self.page_max / 4).max(1);
                }
                page => break page?,
            }
        };
        let kvs = page.take_kvs();
        self.ended = !page.more() || kvs.is_empty();
        if let Some(last) = kvs.last() {
            self.start = after(last.key());
        }
        Ok(Some(kvs))
    }
}

/// The first key after this one.
fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// A mark as it stands in etcd.
pub(super) struct Stored {
    pub(super) name: String,
    pub(super) mark: Mark,
    pub(super) revision: i64,
}

/// Why marks can't be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unread {
    #[error(transparent)]
    Failure(#[from] Failure),
    #[error(transparent)]
    Fatal(#[from] OpenError),
}

fn stored(keys: &Keys, kv: &KeyValue) -> Result<Stored, OpenError> {
    let unreadable = |what: &str| OpenError::Unreadable {
        key: String::from_utf8_lossy(kv.key()).into_owned(),
        what: what.to_owned(),
    };
    let name = keys
        .name(kv.key())
        .ok_or_else(|| unreadable("it is not the key of a mark"))?;
    let name = std::str::from_utf8(name).map_err(|_| unreadable("the resource's name is not UTF-8"))?;
    Ok(Stored {
        name: name.to_owned(),
        mark: values::read_key(kv, values::read_mark)?,
        revision: kv.mod_revision(),
    })
}

/// Reads all marks at the revision `at_least` or later. Tries again until this succeeds.
///
/// If etcd compacts that revision away meanwhile, the rest is read at a later one. That is safe, because only
/// the owner writes marks, so they are the same at both revisions.
pub(super) async fn all_marks(cluster: &Cluster, at_least: i64) -> Result<Vec<Stored>, OpenError> {
    let start = cluster.keys.mark("").into_bytes();
    let mut pages = Pages {
        cluster,
        end: after_all_that_start_with(&start),
        start,
        revision: at_least,
        page_max: PAGE_MAX,
        ended: false,
    };
    let mut pause = Pause::new(PAUSE_MIN, PAUSE_MAX);
    let mut marks = Vec::new();
    loop {
        match pages.next().await {
            Ok(Some(page)) => {
                for kv in &page {
                    marks.push(stored(&cluster.keys, kv)?);
                }
                pause.reset();
                // With many pages in a row, the other tasks of this thread need a chance to run.
                tokio::task::yield_now().await;
                continue;
            }
            Ok(None) => return Ok(marks),
            Err(Failure::Compacted) => match latest(cluster).await {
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

async fn latest(cluster: &Cluster) -> Result<i64, Failure> {
    Ok(cluster.get(cluster.keys.marker(), None).await?.origin()?.revision)
}

/// Up to `limit` marks whose names start with `prefix` and come after `after_name`.
pub(super) async fn scan(
    cluster: &Cluster,
    (prefix, after_name): (&str, Option<&str>),
    limit: usize,
    revision: i64,
) -> Result<NamedMarks, Unread> {
    let start = cluster.keys.mark(prefix).into_bytes();
    let end = after_all_that_start_with(&start);
    let start = match after_name {
        Some(name) if name >= prefix => after(cluster.keys.mark(name).as_bytes()),
        Some(_) | None => start,
    };
    let mut found = Vec::new();
    if limit == 0 || start >= end {
        return Ok(found);
    }
    let mut pages = Pages {
        cluster,
        start,
        end,
        revision,
        page_max: i64::try_from(limit).unwrap_or(i64::MAX).min(PAGE_MAX),
        ended: false,
    };
    while found.len() < limit
        && let Some(page) = pages.next().await?
    {
        for kv in page.iter().take(limit - found.len()) {
            let stored = stored(&cluster.keys, kv)?;
            found.push((stored.name, stored.mark));
        }
    }
    Ok(found)
}

/// The latest `limit` resets, the newest first.
pub(super) async fn audit_trail(
    cluster: &Cluster,
    limit: usize,
    revision: i64,
) -> Result<Vec<AuditEntry>, Unread> {
    let (start, mut end) = cluster.keys.audits();
    let mut found = Vec::new();
    while found.len() < limit {
        let options = latest_first(end, AUDIT_PAGE_MAX).with_revision(revision);
        let page = cluster.get(start.clone(), Some(options)).await?;
        for kv in page.kvs() {
            let sequence = cluster.keys.sequence(kv.key()).unwrap_or_default();
            found.extend(values::read_key(kv, |value| values::read_audit(sequence, value))?);
        }
        match page.kvs().last() {
            Some(last) if page.more() => end = last.key().to_vec(),
            Some(_) | None => break,
        }
    }
    found.truncate(limit);
    Ok(found)
}

/// The number that the next entry of the audit trail gets.
pub(super) async fn next_audit(cluster: &Cluster) -> Result<u64, Failure> {
    let (start, end) = cluster.keys.audits();
    let options = latest_first(end, 1).with_keys_only();
    let page = cluster.get(start, Some(options)).await?;
    let last = page.kvs().first().and_then(|kv| cluster.keys.sequence(kv.key()));
    Ok(last.map_or(0, |last| last + 1))
}

fn latest_first(end: Vec<u8>, limit: i64) -> GetOptions {
    GetOptions::new()
        .with_range(end)
        .with_sort(SortTarget::Key, SortOrder::Descend)
        .with_limit(limit)
}

/// A mark with a usual name has about 150 bytes, so that a page stays far below the 4 MiB that an answer may
/// have.
const PAGE_MAX: i64 = 2000;
const AUDIT_PAGE_MAX: i64 = 200;
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
