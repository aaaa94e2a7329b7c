//! The etcd ledger of one gate instance, without the gate, and the events that it reports.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use fencegate::base::{Token, TokenFormat};
use fencegate::marks::ledger::etcd::{Agent, EtcdLedger, Event, Settings};
use fencegate::marks::ledger::{Audit, Change, Found, Ledger, Mark, SettleAfter, StoreError};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::mpsc::error::TryRecvError;

use super::{PATIENCE, wait_for};
use crate::harness::poll::retry;

pub const PREFIX: &str = "/fencegate/test/";
pub const SETTLE: Duration = Duration::from_secs(7);

/// Settings with a lease that is longer than any test: the instance never loses it by mistake.
pub fn settings(endpoints: Vec<String>) -> Settings {
    Settings {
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
pub fn brief(endpoints: Vec<String>) -> Settings {
    Settings {
        owner_ttl: Duration::from_secs(6),
        ..settings(endpoints)
    }
}

pub struct Instance {
    pub agent: Agent,
    events: UnboundedReceiver<Event>,
    pub commits: Arc<AtomicUsize>,
}

/// What an instance got when it became the owner of the prefix.
pub struct Owner {
    pub ledger: Arc<EtcdLedger>,
    pub marks: BTreeMap<String, u128>,
    pub found: Found,
}

impl Instance {
    pub fn start(settings: Settings) -> Instance {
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
            agent: Agent::start(settings, on_commit, sender).unwrap(),
            events,
            commits,
        }
    }

    /// Starts an instance and waits until it owns the prefix.
    #[track_caller]
    pub fn owning(settings: Settings) -> (Instance, Owner) {
        let mut instance = Instance::start(settings);
        let owner = instance.elected();
        (instance, owner)
    }

    /// Waits for the next event. `None`: the agent has ended, no event can follow.
    #[track_caller]
    pub fn next(&mut self) -> Option<Event> {
        wait_for("an event", || match self.events.try_recv() {
            Ok(event) => Some(Some(event)),
            Err(TryRecvError::Disconnected) => Some(None),
            Err(TryRecvError::Empty) => None,
        })
    }

    /// The next event, if there is one already.
    pub fn now(&mut self) -> Option<Event> {
        self.events.try_recv().ok()
    }

    /// Whether no event is waiting.
    pub fn is_quiet(&mut self) -> bool {
        self.events.is_empty()
    }

    #[track_caller]
    pub fn elected(&mut self) -> Owner {
        match self.next() {
            Some(Event::Elected {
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

    /// Waits until the instance has lost the ownership, and returns the reason. The lease may lapse before.
    #[track_caller]
    pub fn ended(&mut self) -> String {
        loop {
            match self.next() {
                Some(Event::Ended(reason)) => return reason,
                Some(Event::Lapsed | Event::Regained) => {}
                other => panic!("{} instead of `Ended`", shown(other.as_ref())),
            }
        }
    }

    #[track_caller]
    pub fn ended_or_lapsed(&mut self) {
        match self.next() {
            Some(Event::Ended(_) | Event::Lapsed) => {}
            other => panic!("{} instead of `Ended` or `Lapsed`", shown(other.as_ref())),
        }
    }

    #[track_caller]
    pub fn fatal(&mut self) -> String {
        match self.next() {
            Some(Event::Fatal(error)) => error.to_string(),
            other => panic!("{} instead of `Fatal`", shown(other.as_ref())),
        }
    }
}

pub fn shown(event: Option<&Event>) -> String {
    match event {
        Some(Event::Elected { .. }) => "elected".to_owned(),
        Some(Event::Lapsed) => "lapsed".to_owned(),
        Some(Event::Regained) => "regained".to_owned(),
        Some(Event::Ended(reason)) => format!("ended ({reason})"),
        Some(Event::Fatal(error)) => format!("fatal ({error})"),
        None => "the agent's end".to_owned(),
    }
}

impl Owner {
    pub fn submit(&self, change: Change) -> Receiver<Result<(), StoreError>> {
        let (sender, received) = channel();
        self.ledger
            .submit(change, Box::new(move |result| drop(sender.send(result))));
        received
    }

    #[track_caller]
    pub fn make(&self, change: Change) -> Result<(), StoreError> {
        self.submit(change).recv_timeout(PATIENCE).unwrap()
    }

    /// Submits all changes at once, and submits the failed ones again until all have been stored.
    #[track_caller]
    pub fn insist_on_all(&self, changes: impl Iterator<Item = Change>) {
        let mut left: Vec<Change> = changes.collect();
        while !left.is_empty() {
            let answers: Vec<_> = left
                .into_iter()
                .map(|change| (self.submit(change.clone()), change))
                .collect();
            let failed = answers
                .into_iter()
                .filter(|(answer, _)| answer.recv_timeout(PATIENCE).unwrap().is_err());
            left = failed.map(|(_, change)| change).collect();
        }
    }

    /// Submits the change until it has been stored, as the keeper does.
    #[track_caller]
    pub fn insist(&self, change: &Change) {
        if let Err(error) = retry(PATIENCE, Duration::from_millis(20), || self.make(change.clone())) {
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

pub fn raise(name: &str, token: u128) -> Change {
    Change::Raise {
        name: name.into(),
        mark: mark(token),
    }
}

pub fn reset(name: &str, token: u128, reason: &str) -> Change {
    Change::Reset {
        name: name.into(),
        mark: mark(token),
        audit: Audit {
            from: "99".into(),
            reason: reason.into(),
            by: "127.0.0.1".into(),
        },
    }
}
