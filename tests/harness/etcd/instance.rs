//! The etcd ledger of one gate instance, without the gate, and the events that it reports.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use fencegate::internals::base::{Token, TokenFormat};
use fencegate::internals::marks::ledger::etcd::{EtcdAgent, EtcdLedger, EtcdLedgerSettings, OwnershipEvent};
use fencegate::internals::marks::ledger::{
    Ledger, LedgerError, Mark, MarkChange, ResetAudit, RunMarker, SettleAfter,
};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::mpsc::error::TryRecvError;

use super::{TIMEOUT, wait_for};
use crate::harness::poll::retry;

pub const PREFIX: &str = "/fencegate/test/";
pub const SETTLE: Duration = Duration::from_secs(7);

/// Settings with a lease that is longer than any test: the instance never loses it by mistake.
pub fn settings(endpoints: Vec<String>) -> EtcdLedgerSettings {
    EtcdLedgerSettings {
        active: fencegate::internals::config::ActiveMode::One,
        marks_id: None,
        endpoints,
        prefix: PREFIX.to_owned(),
        owner_ttl: Duration::from_secs(30),
        login: None,
        tls: None,
        settle_after: SettleAfter::new(SETTLE),
        instance: "a gate".to_owned(),
    }
}

/// Settings with a short lease, for tests in which it must run out.
pub fn brief(endpoints: Vec<String>) -> EtcdLedgerSettings {
    EtcdLedgerSettings {
        owner_ttl: Duration::from_secs(6),
        ..settings(endpoints)
    }
}

pub struct Instance {
    pub agent: EtcdAgent,
    events: UnboundedReceiver<OwnershipEvent>,
    pub commits: Arc<AtomicUsize>,
}

/// What an instance got when it became the owner of the prefix.
pub struct Owner {
    pub ledger: Arc<EtcdLedger>,
    pub marks: BTreeMap<String, u128>,
    pub found: RunMarker,
}

impl Instance {
    pub fn start(settings: EtcdLedgerSettings) -> Instance {
        if std::env::var_os("SHOW_LOG").is_some() {
            let _set_already = tracing_subscriber::fmt()
                .with_max_level(tracing::Level::DEBUG)
                .try_init();
        }
        let (sender, events) = tokio::sync::mpsc::unbounded_channel();
        let commits = Arc::new(AtomicUsize::new(0));
        let count = commits.clone();
        let on_commit = Arc::new(move |_| {
            count.fetch_add(1, Ordering::SeqCst);
        });
        Instance {
            agent: EtcdAgent::start(settings, on_commit, sender).unwrap(),
            events,
            commits,
        }
    }

    /// Starts an instance and waits until it owns the prefix.
    #[track_caller]
    pub fn owning(settings: EtcdLedgerSettings) -> (Instance, Owner) {
        let mut instance = Instance::start(settings);
        let owner = instance.elected();
        (instance, owner)
    }

    /// Waits for the next event. `None`: the agent has ended, no event can follow.
    #[track_caller]
    pub fn next(&mut self) -> Option<OwnershipEvent> {
        wait_for("an event", || match self.events.try_recv() {
            Ok(event) => Some(Some(event)),
            Err(TryRecvError::Disconnected) => Some(None),
            Err(TryRecvError::Empty) => None,
        })
    }

    /// The next event, if there is one already.
    pub fn now(&mut self) -> Option<OwnershipEvent> {
        self.events.try_recv().ok()
    }

    /// Whether no event is waiting.
    pub fn is_quiet(&mut self) -> bool {
        self.events.is_empty()
    }

    #[track_caller]
    pub fn elected(&mut self) -> Owner {
        match self.next() {
            Some(OwnershipEvent::Elected {
                ledger, marks, found, ..
            }) => Owner {
                ledger,
                marks: marks
                    .into_iter()
                    .map(|(name, mark)| (name, mark.token.0))
                    .collect(),
                found,
            },
            other => panic!("{} instead of `Elected`", shown(other.as_ref())),
        }
    }

    /// Waits until the instance has lost the ownership, and returns the reason. The lease may expire first.
    #[track_caller]
    pub fn ended(&mut self) -> String {
        loop {
            match self.next() {
                Some(OwnershipEvent::Ended(reason)) => return reason,
                Some(OwnershipEvent::Lapsed | OwnershipEvent::Regained) => {}
                other => panic!("{} instead of `Ended`", shown(other.as_ref())),
            }
        }
    }

    #[track_caller]
    pub fn assert_ended_or_expired(&mut self) {
        match self.next() {
            Some(OwnershipEvent::Ended(_) | OwnershipEvent::Lapsed) => {}
            other => panic!("{} instead of `Ended` or `Lapsed`", shown(other.as_ref())),
        }
    }

    #[track_caller]
    pub fn fatal(&mut self) -> String {
        match self.next() {
            Some(OwnershipEvent::Fatal(error)) => error.to_string(),
            other => panic!("{} instead of `Fatal`", shown(other.as_ref())),
        }
    }
}

pub fn shown(event: Option<&OwnershipEvent>) -> String {
    match event {
        Some(OwnershipEvent::Elected { .. }) => "elected".to_owned(),
        Some(OwnershipEvent::Lapsed) => "lapsed".to_owned(),
        Some(OwnershipEvent::Regained) => "regained".to_owned(),
        Some(OwnershipEvent::Ended(reason)) => format!("ended ({reason})"),
        Some(OwnershipEvent::Fatal(error)) => format!("fatal ({error})"),
        None => "the agent's end".to_owned(),
    }
}

impl Owner {
    pub fn submit(&self, change: MarkChange) -> Receiver<Result<(), LedgerError>> {
        let (sender, received) = channel();
        self.ledger
            .submit(change, Box::new(move |result| drop(sender.send(result))));
        received
    }

    #[track_caller]
    pub fn make(&self, change: MarkChange) -> Result<(), LedgerError> {
        self.submit(change).recv_timeout(TIMEOUT).unwrap()
    }

    /// Submits all changes at once, and submits the failed ones again until all have been stored.
    #[track_caller]
    pub fn insist_on_all(&self, changes: impl Iterator<Item = MarkChange>) {
        let mut left: Vec<MarkChange> = changes.collect();
        while !left.is_empty() {
            let responses: Vec<_> = left
                .into_iter()
                .map(|change| (self.submit(change.clone()), change))
                .collect();
            let failed = responses
                .into_iter()
                .filter(|(response, _)| response.recv_timeout(TIMEOUT).unwrap().is_err());
            left = failed.map(|(_, change)| change).collect();
        }
    }

    /// Submits the change until it has been stored, as the keeper does.
    #[track_caller]
    pub fn insist(&self, change: &MarkChange) {
        if let Err(error) = retry(TIMEOUT, Duration::from_millis(20), || self.make(change.clone())) {
            panic!("{change:?} was never stored: {error}");
        }
    }
}

/// The value of a mark in etcd.
pub const STORED_MARK: &str = r#"{"format":1,"token":"5","token_format":"integer","raised_at_ms":0}"#;

pub fn mark(token: u128) -> Mark {
    Mark {
        token: Token(token),
        format: TokenFormat::Integer,
        raised_at_ms: 1_700_000_000_000,
    }
}

pub fn raise(name: &str, token: u128) -> MarkChange {
    MarkChange::Raise {
        name: name.into(),
        mark: mark(token),
    }
}

pub fn reset(name: &str, token: u128, reason: &str) -> MarkChange {
    MarkChange::Reset {
        name: name.into(),
        mark: mark(token),
        audit: ResetAudit {
            from: "99".into(),
            reason: reason.into(),
            by: "127.0.0.1".into(),
        },
    }
}
