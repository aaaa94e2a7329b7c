//! What an operator sees of a raise that is saved while the fences are read.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Duration;

use fencegate::internals::base::{Token, TokenFormat};
use fencegate::internals::marks::keeper::{FenceView, Keeper, LoadedMarks};
use fencegate::internals::marks::ledger::{
    AuditEntry, CommitCallback, Ledger, LedgerError, Mark, MarkChange,
};
use fencegate::internals::observe::Metrics;

#[test]
fn raise_that_is_saved_between_the_reads_of_the_ledger_and_the_table_is_shown() {
    let keeper = Keeper::new(
        LoadedMarks::default(),
        Arc::new(Late::default()),
        Arc::new(Metrics::new()),
        Duration::ZERO,
    );
    let list = || keeper.list("", None, 10).unwrap().fences.pop();
    let show = || keeper.show("orders").unwrap();
    let search = || keeper.search("ord", None, 10).unwrap().fences.pop();
    let reads: [&dyn Fn() -> Option<FenceView>; 4] = [&list, &list, &show, &search];
    let shown = (1..).zip(reads).map(|(token, read)| {
        let mut raise = pin!(keeper.raise("orders", Token(token), TokenFormat::Integer));
        assert!(
            raise
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        read().and_then(|view| view.mark.zip(view.highest))
    });
    assert_eq!(
        shown.collect::<Vec<_>>(),
        [1, 2, 3, 4].map(|token| Some((Token(token), Token(token))))
    );
}

/// A ledger of one resource. It saves a raise just after the next read.
#[derive(Default)]
struct Late {
    saved: Mutex<Option<(String, Mark)>>,
    submitted: Mutex<Option<(MarkChange, CommitCallback)>>,
}

impl Ledger for Late {
    fn submit(&self, change: MarkChange, done: CommitCallback) {
        *self.submitted.lock().unwrap() = Some((change, done));
    }

    fn scan(&self, _: &str, after: Option<&str>, _: usize) -> Result<Vec<(String, Mark)>, LedgerError> {
        let read = self.saved.lock().unwrap().clone().filter(|_| after.is_none());
        let submitted = self.submitted.lock().unwrap().take();
        if let Some((MarkChange::Raise { name, mark }, done)) = submitted {
            *self.saved.lock().unwrap() = Some((name.to_string(), mark));
            done(Ok(()));
        }
        Ok(read.into_iter().collect())
    }

    fn audit_trail(&self, _: usize) -> Result<Vec<AuditEntry>, LedgerError> {
        Ok(Vec::new())
    }

    fn note_settle_after(&self, _: Duration) -> Result<(), LedgerError> {
        Ok(())
    }

    fn close(&self, _: bool) -> Result<(), LedgerError> {
        Ok(())
    }
}
