//! The sessions that are open under one gate. A session is *outdated* if it stays under this gate after a
//! reload, and could write past the rules that enforce from then on. The reload finds such sessions here, and
//! each of them then ends in the way of its protocol.
//!
//! A session is *loose* while the store works for it on something that no fence binds. If the rules get stricter,
//! the session has that work ended or fenced, and the reload waits for it.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// The open sessions of a gate whose settings have the type `S`.
pub(crate) struct OpenSessions<S> {
    list: Mutex<List<S>>,
    has_stricter_rules: AtomicBool,
    /// The present rules are stricter than this gate's, whether its sessions follow them or not.
    is_overruled: AtomicBool,
}

/// Rules of the present configuration that could stop a write which this gate lets through.
pub(super) enum StricterRules<S> {
    /// The settings with these rules.
    SameProtocol(Arc<S>),
    /// Rules of another protocol, which can't be compared with this gate's.
    OtherProtocol,
}

/// One session's place in [`OpenSessions`]. It leaves the list when this is dropped.
pub(crate) struct OpenSession<S> {
    all: Arc<OpenSessions<S>>,
    number: u64,
    signal: Arc<Signal>,
}

/// Whether a session is fenced as tightly as the stricter rules of these settings would fence it.
type Obeys<S> = Box<dyn Fn(&S) -> bool + Send>;

struct List<S> {
    open: HashMap<u64, (Arc<Signal>, Obeys<S>)>,
    next: u64,
    /// They stay here for sessions that open after the reload: a client may have connected just before it.
    stricter: Vec<StricterRules<S>>,
}

#[derive(Default)]
struct Signal {
    is_outdated: AtomicBool,
    is_watched: AtomicBool,
    is_loose: AtomicBool,
    /// A session sets this before it looks at `is_outdated`, and a reload takes it after setting that. The
    /// lock orders both, so one of them sees the other.
    task: Mutex<Option<Waker>>,
}

impl<S> OpenSessions<S> {
    /// Adds a session that can still change what it writes, or with which token. All stricter rules end it.
    pub(crate) fn open(self: &Arc<Self>) -> OpenSession<S> {
        self.open_unless(|_| false)
    }

    /// Adds a session. Stricter rules end it, unless it `obeys` them already.
    pub(crate) fn open_unless(
        self: &Arc<Self>,
        obeys: impl Fn(&S) -> bool + Send + 'static,
    ) -> OpenSession<S> {
        let (signal, obeys): (Arc<Signal>, Obeys<S>) = (Arc::default(), Box::new(obeys));
        let mut list = self.list.lock();
        if is_outdated(&obeys, &list.stricter) {
            signal.raise();
        }
        let number = list.next;
        list.next += 1;
        list.open.insert(number, (Arc::clone(&signal), obeys));
        OpenSession {
            all: Arc::clone(self),
            number,
            signal,
        }
    }

    /// Whether a request that begins under this gate could write past the present rules.
    pub(crate) fn has_stricter_rules(&self) -> bool {
        self.has_stricter_rules.load(Ordering::Relaxed)
    }

    /// How many loose sessions could write past the present rules.
    pub(super) fn loose(&self) -> usize {
        if !self.is_overruled.load(Ordering::Relaxed) {
            return 0;
        }
        let list = self.list.lock();
        let is_loose = |(signal, _): &&(Arc<Signal>, Obeys<S>)| signal.is_loose.load(Ordering::Relaxed);
        list.open.values().filter(is_loose).count()
    }

    /// Tells the sessions to end that could write past these rules, unless they `follow` the reload. Returns their
    /// number.
    pub(super) fn end_outdated(&self, stricter: Vec<StricterRules<S>>, follow: bool) -> usize {
        self.is_overruled.store(!stricter.is_empty(), Ordering::Relaxed);
        let stricter = if follow { Vec::new() } else { stricter };
        let mut list = self.list.lock();
        self.has_stricter_rules
            .store(!stricter.is_empty(), Ordering::Relaxed);
        list.stricter = stricter;
        let outdated = list
            .open
            .values()
            .filter(|(_, obeys)| is_outdated(obeys, &list.stricter));
        outdated.map(|(signal, _)| usize::from(signal.raise())).sum()
    }
}

impl<S> OpenSession<S> {
    /// Whether the session has to end.
    #[inline]
    pub(crate) fn is_outdated(&self) -> bool {
        self.signal.is_outdated.load(Ordering::Relaxed)
    }

    /// Whether the store works for the session on something that no fence binds.
    pub(crate) fn is_loose(&self) -> bool {
        self.signal.is_loose.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn set_loose(&self, is_loose: bool) {
        self.signal.is_loose.store(is_loose, Ordering::Relaxed);
    }

    /// Ready when the session has to end. Only the session's own task may poll this.
    #[inline]
    pub(crate) fn poll_outdated(&self, cx: &mut Context<'_>) -> Poll<()> {
        if !self.signal.is_watched.load(Ordering::Relaxed) {
            self.signal.is_watched.store(true, Ordering::Relaxed);
            *self.signal.task.lock() = Some(cx.waker().clone());
        }
        if self.is_outdated() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}

impl Signal {
    /// False if the session was told before.
    fn raise(&self) -> bool {
        let was_told = self.is_outdated.swap(true, Ordering::Relaxed);
        if let Some(task) = self.task.lock().take() {
            task.wake();
        }
        !was_told
    }
}

fn is_outdated<S>(obeys: &Obeys<S>, stricter: &[StricterRules<S>]) -> bool {
    stricter.iter().any(|rules| match rules {
        StricterRules::SameProtocol(settings) => !obeys(settings),
        StricterRules::OtherProtocol => true,
    })
}

impl<S> Drop for OpenSession<S> {
    fn drop(&mut self) {
        self.all.list.lock().open.remove(&self.number);
    }
}

impl<S> Default for OpenSessions<S> {
    fn default() -> Self {
        let list = List {
            open: HashMap::new(),
            next: 0,
            stricter: Vec::new(),
        };
        OpenSessions {
            list: Mutex::new(list),
            has_stricter_rules: AtomicBool::new(false),
            is_overruled: AtomicBool::new(false),
        }
    }
}

impl<S> fmt::Debug for OpenSessions<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenSessions")
            .field("has_stricter_rules", &self.has_stricter_rules)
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
pub(crate) const OUTDATED: &str =
    "a reload has brought stricter rules, which this connection could write past; connect again";
