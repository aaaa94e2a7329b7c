//! Exchanges what a search knows about primaries with the memo, and so with other gates and later runs.
//!
//! A search waits only for the first reading. After that it follows a failover also while the memo can't be saved.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::known::{Entry, Known, Subject};
use crate::marks::ledger::{Memo, MemoError, Memos};

/// One listener's copy of the memo.
#[derive(Debug)]
pub(super) struct Shared {
    memos: Arc<Memos>,
    subject: Subject,
    state: Mutex<State>,
    has_news: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// What the memo says, and since when this gate knows that.
    stored: Option<(Known, Instant)>,
    /// What the search has made of it, if that is more. It is dropped if another gate changes the memo first.
    unsaved: Option<Known>,
    trouble: Option<String>,
}

impl Shared {
    pub(super) fn new(memos: Arc<Memos>, subject: Subject) -> Arc<Shared> {
        let shared = Shared {
            memos,
            subject,
            state: Mutex::default(),
            has_news: Notify::new(),
        };
        shared.take_latest();
        Arc::new(shared)
    }

    /// Lets `think` use and change what is known. It also gets the moment since which the memo has not changed.
    /// `None` before the first reading.
    pub(super) fn with<T>(&self, think: impl FnOnce(&mut Known, Instant) -> T) -> Option<T> {
        let state = &mut *self.state.lock();
        let (stored, since) = state.stored.as_ref()?;
        let before = state.unsaved.as_ref().unwrap_or(stored);
        let mut known = before.clone();
        let thought = think(&mut known, *since);
        if known != *before {
            state.unsaved = Some(known);
            self.has_news.notify_one();
        }
        Some(thought)
    }

    /// Why the memo has not been read yet, or lacks what this gate knows.
    pub(super) fn trouble(&self) -> Option<String> {
        self.state.lock().trouble.clone()
    }

    /// Drops what is known, for all gates. It blocks the thread.
    pub(super) fn overrule(&self) -> Result<(), MemoError> {
        self.memos
            .change(Memo::Primaries, |entries| self.subject.overrule(entries))?;
        self.take_latest();
        Ok(())
    }

    /// Saves this gate's news at once, and reads those of the others, for ever.
    pub(super) async fn keep_exchanging(self: Arc<Self>) {
        loop {
            let shared = Arc::clone(&self);
            let _ends_with_the_process = tokio::task::spawn_blocking(move || shared.exchange()).await;
            let _no_news = tokio::time::timeout(PERIOD, self.has_news.notified()).await;
        }
    }

    fn exchange(&self) {
        let outcome = self.memos.change(Memo::Primaries, |entries| {
            let state = self.state.lock();
            if let Some(((stored, _), unsaved)) = state.stored.as_ref().zip(state.unsaved.as_ref())
                && self.subject.known(entries) == *stored
            {
                self.subject.record(entries, unsaved.clone());
            }
        });
        self.take_latest();
        let mut state = self.state.lock();
        state.trouble = match outcome {
            Err(error) if state.stored.is_none() => Some(format!(
                "the gate can't read which primary is the newest, so it uses none: {error}"
            )),
            Err(error) if state.unsaved.is_some() => Some(format!(
                "the newest primary is not saved yet, so a gate that starts now could use an older one: {error}"
            )),
            Ok(_) | Err(_) => None,
        };
    }

    fn take_latest(&self) {
        let mut state = self.state.lock();
        let Some(entries) = self.memos.latest::<Entry>(Memo::Primaries) else {
            return;
        };
        let known = self.subject.known(&entries);
        state.unsaved.take_if(|unsaved| *unsaved == known);
        if state.stored.as_ref().is_none_or(|(stored, _)| *stored != known) {
            (state.stored, state.unsaved) = (Some((known, Instant::now())), None);
        }
    }
}

const PERIOD: Duration = Duration::from_millis(500);
