//! The invariants of the seeded simulation of Redis sessions. The checker sees only what the clients send and read, and
//! what the server runs. It knows nothing of the gate's internal state.

use std::collections::BTreeSet;

use super::fences::{Marks, RESOURCES};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rule {
    /// Each command gets one reply, in order. Only a fault may end a connection without them.
    OneReplyInOrder,
    /// No write is sent with a stale token, and none runs after a newer holder was let in.
    NothingStale,
    RefusedHasNotRun,
    RunsOnce,
    /// A write with the highest token is not called stale.
    RefusalIsTrue,
    /// No client holds up a raise for ever.
    RaisesEnd,
}

/// A rare event that the simulation has to reach. Otherwise its runs would show nothing about that event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum RareEvent {
    CutBeforeSending,
    CutInTheMiddle,
    CutInTlsRecord,
    AdmittedAgain,
    LargeCommand,
    LongPipeline,
    RaisedAhead,
    TransactionRuns,
    MultiIsRefused,
    PopIsUnblocked,
    PopRunsAfterUnblock,
    PopIsRetried,
    NewRules,
    WriteRunsAfterItsConnection,
    SlowReaderIsDropped,
}

impl RareEvent {
    pub(crate) const ALL: [RareEvent; 15] = [
        RareEvent::CutBeforeSending,
        RareEvent::CutInTheMiddle,
        RareEvent::CutInTlsRecord,
        RareEvent::AdmittedAgain,
        RareEvent::LargeCommand,
        RareEvent::LongPipeline,
        RareEvent::RaisedAhead,
        RareEvent::TransactionRuns,
        RareEvent::MultiIsRefused,
        RareEvent::PopIsUnblocked,
        RareEvent::PopRunsAfterUnblock,
        RareEvent::PopIsRetried,
        RareEvent::NewRules,
        RareEvent::WriteRunsAfterItsConnection,
        RareEvent::SlowReaderIsDropped,
    ];
}

/// A command that touches data. Its index is its id, which stands at the end of its keys.
struct Operation {
    /// Indexes into [`RESOURCES`]. A read has none.
    writes: Vec<usize>,
    token: Option<u64>,
    in_transaction: bool,
    /// The rule for `new:` has to count for it.
    obeys_new_rules: bool,
    has_run: bool,
    is_refused: bool,
}

#[derive(Default)]
pub(crate) struct Checker {
    operations: Vec<Operation>,
    has_new_rules: bool,
    /// Those at the beginning of the present step.
    pub(crate) marks: Marks,
    /// The first one.
    pub(crate) violation: Option<(Rule, String)>,
    pub(crate) scenes: BTreeSet<RareEvent>,
    pub(crate) history: Vec<String>,
}

impl Checker {
    pub(crate) fn require(&mut self, holds: bool, rule: Rule, what: impl FnOnce() -> String) {
        if !holds && self.violation.is_none() {
            self.violation = Some((rule, what()));
        }
    }

    pub(crate) fn record(&mut self, event: RareEvent) {
        self.scenes.insert(event);
    }

    /// A client makes a command. Returns its id.
    pub(crate) fn begin(&mut self, writes: &[usize], token: Option<u64>, in_transaction: bool) -> usize {
        self.operations.push(Operation {
            writes: writes.to_vec(),
            token,
            in_transaction,
            obeys_new_rules: self.has_new_rules,
            has_run: false,
            is_refused: false,
        });
        self.operations.len() - 1
    }

    /// Later commands must obey the new rules.
    pub(crate) fn reload_begins(&mut self) {
        self.has_new_rules = true;
    }

    /// Now the earlier ones too.
    pub(crate) fn reload_ends(&mut self) {
        for operation in &mut self.operations {
            operation.obeys_new_rules = self.has_new_rules;
        }
    }

    /// The server runs a command. `sent` are the marks when the gate could last have stopped it.
    pub(crate) fn runs(&mut self, id: usize, sent: &Marks, now: &Marks) {
        let operation = &mut self.operations[id];
        let has_run = std::mem::replace(&mut operation.has_run, true);
        let is_stale = |&resource: &usize| {
            let is_fenced = !RESOURCES[resource].starts_with("new") || operation.obeys_new_rules;
            let is_overtaken = match operation.token {
                Some(token) => token != sent[resource].highest,
                None => !RESOURCES[resource].starts_with("free"),
            };
            is_fenced && (is_overtaken || sent[resource].raises != now[resource].raises)
        };
        let stale = operation.writes.iter().copied().find(is_stale);
        let token = operation.token;
        let is_refused = operation.is_refused;
        self.require(!is_refused, Rule::RefusedHasNotRun, || {
            format!("{id} runs after its refusal")
        });
        self.require(!has_run, Rule::RunsOnce, || format!("{id} runs again"));
        self.require(stale.is_none(), Rule::NothingStale, || {
            format!("{id} with {token:?} writes {stale:?}; sent at {sent:?}, runs at {now:?}")
        });
    }

    /// The client has learned that the command has no effect.
    pub(crate) fn refused(&mut self, id: usize) {
        self.operations[id].is_refused = true;
        self.require(!self.has_run(id), Rule::RefusedHasNotRun, || {
            format!("{id} is refused after it ran")
        });
    }

    /// The commands of a transaction share the refusal of one of them.
    pub(crate) fn called_stale(&mut self, id: usize) {
        let Operation {
            writes,
            token,
            in_transaction,
            ..
        } = &self.operations[id];
        let is_stale = |resource: &usize| token.is_some_and(|token| token < self.marks[*resource].highest);
        let may_be_true = *in_transaction || writes.is_empty() || writes.iter().any(is_stale);
        self.require(may_be_true, Rule::RefusalIsTrue, || format!("{id} is not stale"));
    }

    pub(crate) fn has_run(&self, id: usize) -> bool {
        self.operations[id].has_run
    }
}
