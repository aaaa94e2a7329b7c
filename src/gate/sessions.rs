//! The open sessions of one gate, as a reload sees them. A long session can stay under its old gate after a reload.
//! It must not be able to bypass stricter new rules in that way.
//!
//! Such a session is *outdated* if it could write something that the new rules would stop. The reload flags these
//! sessions here, and each of them then ends in the way of its protocol.
//!
//! A session is *loose* while the store runs commands for it whose tokens were not checked. If the rules get stricter,
//! the session ends or fences those commands, and the reload waits for that.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use crate::base::per_thread::PerThread;
use crate::decide::rules::ClientAllowlist;

/// The open sessions of a gate whose settings have the type `S`.
pub(crate) struct OpenSessions<S> {
    list: Mutex<SessionList<S>>,
    /// Counts the writes of protocols without sessions: see [`OpenWrite`].
    writes: PerThread<AtomicUsize>,
    /// Whether `list` has any changes. It can be read without the mutex.
    has_changes: AtomicBool,
    /// The latest rules are stricter than this gate's, whether or not its sessions move to them.
    has_stricter_successor: AtomicBool,
}

/// A part of the latest configuration that could stop a write which this gate lets through.
pub(super) enum StricterSetting<S> {
    /// The settings with stricter rules.
    Rules(Arc<S>),
    /// The hosts that may connect.
    Hosts(ClientAllowlist),
    /// A change that no session can comply with, such as rules of another protocol.
    Other,
}

/// A write without a session. It counts in [`OpenSessions::has_overruled_work`] until this is dropped.
pub(crate) struct OpenWrite<'a>(&'a AtomicUsize);

/// One session's entry in [`OpenSessions`]. Dropping it removes the entry.
pub(crate) struct OpenSession<S> {
    all: Arc<OpenSessions<S>>,
    number: u64,
    flags: Arc<SessionFlags>,
}

/// Decides whether a session may go on after a change.
type ObeysCheck<S> = Box<dyn Fn(&StricterSetting<S>) -> bool + Send>;

struct SessionList<S> {
    open: HashMap<u64, (Arc<SessionFlags>, ObeysCheck<S>)>,
    next: u64,
    /// The changes are kept for sessions that open after the reload, because a client may have connected just before it.
    changes: Vec<StricterSetting<S>>,
}

#[derive(Default)]
struct SessionFlags {
    is_outdated: AtomicBool,
    /// The session has stored its waker in `task`.
    is_watched: AtomicBool,
    is_loose: AtomicBool,
    /// See [`OpenSession::set_current`].
    is_current: AtomicBool,
    /// The session's waker. A session stores it before it reads `is_outdated`, and a reload takes it after setting that
    /// flag. The mutex orders the two, so no wake-up is lost.
    task: Mutex<Option<Waker>>,
}

impl<S> OpenSessions<S> {
    /// Adds a session that can still change what it writes, or with which token. Any stricter rules end it.
    pub(crate) fn open(self: &Arc<Self>, ip: IpAddr) -> OpenSession<S> {
        self.open_unless(ip, |_| false)
    }

    /// Adds a session. Stricter rules end it, unless `obeys` says that it complies with them already.
    pub(crate) fn open_unless(
        self: &Arc<Self>,
        ip: IpAddr,
        obeys: impl Fn(&S) -> bool + Send + 'static,
    ) -> OpenSession<S> {
        let flags = Arc::<SessionFlags>::default();
        let obeys: ObeysCheck<S> = Box::new(move |change| change.allows_session(ip, &obeys));
        let mut list = self.list.lock();
        if !list.changes.iter().all(&obeys) {
            flags.mark_outdated();
        }
        let number = list.next;
        list.next += 1;
        list.open.insert(number, (Arc::clone(&flags), obeys));
        OpenSession {
            all: Arc::clone(self),
            number,
            flags,
        }
    }

    /// Counts a write of a protocol without sessions.
    #[inline]
    pub(crate) fn open_write(&self) -> OpenWrite<'_> {
        let count = self.writes.local();
        count.fetch_add(1, Ordering::Relaxed);
        OpenWrite(count)
    }

    /// Whether a request of this client could bypass the latest settings if it began under this gate.
    #[inline]
    pub(crate) fn is_outdated_for(&self, ip: IpAddr) -> bool {
        self.has_changes.load(Ordering::Relaxed)
            && !self
                .list
                .lock()
                .changes
                .iter()
                .all(|change| change.allows_session(ip, |_| false))
    }

    /// Whether the latest rules are stricter than this gate's.
    pub(crate) fn has_stricter_successor(&self) -> bool {
        self.has_stricter_successor.load(Ordering::Relaxed)
    }

    /// Whether a write may be under way that began under this gate's rules, although the latest rules are stricter.
    pub(super) fn has_overruled_work(&self) -> bool {
        let works = |(flags, _): &(Arc<SessionFlags>, ObeysCheck<S>)| {
            flags.is_outdated.load(Ordering::Relaxed) || !flags.is_current.load(Ordering::Acquire)
        };
        self.has_stricter_successor.load(Ordering::Relaxed)
            && (self.writes.iter().any(|count| count.load(Ordering::Acquire) > 0)
                || self.list.lock().open.values().any(works))
    }

    /// How many loose sessions could bypass the latest rules.
    pub(super) fn loose_session_count(&self) -> usize {
        if !self.has_stricter_successor.load(Ordering::Relaxed) {
            return 0;
        }
        let list = self.list.lock();
        let is_loose =
            |(flags, _): &&(Arc<SessionFlags>, ObeysCheck<S>)| flags.is_loose.load(Ordering::Relaxed);
        list.open.values().filter(is_loose).count()
    }

    /// Flags the sessions that could bypass these changes as outdated, and returns their number. With `follow`, the
    /// sessions move to the new gate by themselves, so none is flagged.
    pub(super) fn end_outdated(&self, changes: Vec<StricterSetting<S>>, follow: bool) -> usize {
        let has_stricter_successor = changes
            .iter()
            .any(|change| !matches!(change, StricterSetting::Hosts(_)));
        self.has_stricter_successor
            .store(has_stricter_successor, Ordering::Relaxed);
        let changes = if follow { Vec::new() } else { changes };
        let mut list = self.list.lock();
        self.has_changes.store(!changes.is_empty(), Ordering::Relaxed);
        list.changes = changes;
        let outdated = list
            .open
            .values()
            .filter(|(_, obeys)| !list.changes.iter().all(obeys));
        outdated
            .map(|(flags, _)| usize::from(flags.mark_outdated()))
            .sum()
    }
}

impl<S> OpenSession<S> {
    /// Whether the session has to end.
    #[inline]
    pub(crate) fn is_outdated(&self) -> bool {
        self.flags.is_outdated.load(Ordering::Relaxed)
    }

    /// Whether the store runs commands for the session whose tokens were not checked.
    pub(crate) fn is_loose(&self) -> bool {
        self.flags.is_loose.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn set_loose(&self, is_loose: bool) {
        self.flags.is_loose.store(is_loose, Ordering::Relaxed);
    }

    /// Sets whether all writes of the session are under the fences of the latest rules. The flag is ignored once the
    /// session is outdated.
    #[inline]
    pub(crate) fn set_current(&self, is_current: bool) {
        self.flags.is_current.store(is_current, Ordering::Release);
    }

    pub(crate) fn is_current(&self) -> bool {
        self.flags.is_current.load(Ordering::Relaxed)
    }

    /// Ready when the session has to end. Only the session's own task may poll this.
    #[inline]
    pub(crate) fn poll_outdated(&self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.flags.is_watched.load(Ordering::Relaxed) {
            self.flags.is_watched.store(true, Ordering::Relaxed);
            *self.flags.task.lock() = Some(cx.waker().clone());
        }
        if self.is_outdated() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}

impl SessionFlags {
    /// Flags the session as outdated and wakes it. Returns false if it was flagged already.
    fn mark_outdated(&self) -> bool {
        let was_outdated = self.is_outdated.swap(true, Ordering::Relaxed);
        if let Some(task) = self.task.lock().take() {
            task.wake();
        }
        !was_outdated
    }
}

impl<S> StricterSetting<S> {
    fn allows_session(&self, ip: IpAddr, obeys: impl Fn(&S) -> bool) -> bool {
        match self {
            StricterSetting::Rules(settings) => obeys(settings),
            StricterSetting::Hosts(hosts) => hosts.fits_address(ip),
            StricterSetting::Other => false,
        }
    }
}

impl Drop for OpenWrite<'_> {
    #[inline]
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Release);
    }
}

impl<S> Drop for OpenSession<S> {
    fn drop(&mut self) {
        self.all.list.lock().open.remove(&self.number);
    }
}

impl<S> Default for OpenSessions<S> {
    fn default() -> Self {
        let list = SessionList {
            open: HashMap::new(),
            next: 0,
            changes: Vec::new(),
        };
        OpenSessions {
            list: Mutex::new(list),
            writes: PerThread::default(),
            has_changes: AtomicBool::new(false),
            has_stricter_successor: AtomicBool::new(false),
        }
    }
}

impl<S> fmt::Debug for OpenSessions<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenSessions")
            .field("has_changes", &self.has_changes)
            .finish_non_exhaustive()
    }
}

impl<S> fmt::Debug for OpenSession<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenSession")
            .field("is_outdated", &self.is_outdated())
            .finish_non_exhaustive()
    }
}

/// Why an outdated session ends, for its client and for the log.
pub(crate) const OUTDATED_SESSION_MESSAGE: &str =
    "a reload has brought stricter rules or settings, which this connection could write past; connect again";
