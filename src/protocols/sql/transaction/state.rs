//! The state of the current database transaction under `scope: transaction`, where each transaction presents its own token.
//!
//! It tracks which token and resource the transaction has set, and whether it has taken a snapshot or done any work. From that
//! it decides what happens to the next message: it passes as harmless, passes under the fences, or gets an error.

use std::sync::Arc;

use crate::base::Reason;
use crate::decide::rules::database::{DatabaseLogin, LoginLabel};
use crate::gate::admission::Refusal;
use crate::protocols::sql::connections::SqlSessionEnd;
use crate::protocols::sql::holder::SqlHolder;
use crate::protocols::sql::names::{SessionNames, is_guard_switch, shown, unread_name_refusal};
use crate::protocols::sql::transaction::TransactionDialect;
use crate::wire::sql::ReservedNames;
use crate::wire::steps::{HarmlessStatements, MessageSteps, SetOperation, SqlStep};

/// The present transaction of a session. Outside a transaction, it is the next one.
#[derive(Debug)]
pub(crate) struct SqlTransaction {
    names: SessionNames,
    phase: TransactionPhase,
    /// The client has begun the transaction, although the server may not have got the `BEGIN` yet.
    pub(super) is_open: bool,
    /// The gate's names (such as `fencegate.token`) that the transaction has set, with their values.
    presented: Vec<(Vec<u8>, Vec<u8>)>,
    /// The login's original settings, saved while the transaction's values are mixed into them.
    settings: Option<Vec<(Vec<u8>, Vec<u8>)>>,
    /// What the server may have done before the token.
    sent: TransactionHistory,
    /// Like `sent`, but including the messages that the server has not got yet.
    queued: TransactionHistory,
    /// The last statement ends the transaction if it succeeds, even if the server then reports an open transaction.
    is_replaced: bool,
}

#[derive(Debug)]
enum TransactionPhase {
    /// It has done no work, so it needs no fence.
    Empty,
    /// Its fences are fixed, and bind all of its messages.
    Bound { has_worked: bool },
    /// The gate has rolled it back. The server has an empty transaction in its place.
    Refused(TransactionRefusal),
    /// There is no transaction, and the client's next message gets this error.
    ErrorPending(TransactionRefusal),
}

/// A refusal that a client gets as an ordinary error.
#[derive(Clone, Debug)]
pub(crate) struct TransactionRefusal {
    pub(crate) reason: Reason,
    pub(crate) text: Arc<str>,
    /// The client has got an error in this transaction.
    pub(crate) is_reported: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct TransactionHistory {
    has_snapshot: bool,
    restart_loss: RestartLoss,
}

/// What would be lost if a transaction began again. Each kind may include those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum RestartLoss {
    #[default]
    None,
    /// Values of the gate's names.
    Presented,
    /// Other settings.
    Settings,
    /// The client has read something.
    Read,
}

/// Names with their values.
type PresentedValues = [(Vec<u8>, Vec<u8>)];

/// What happens to a message.
#[derive(Debug)]
pub(crate) enum MessageHandling {
    /// It changes no data, and goes to the server as it is.
    Harmless,
    /// It goes to the server under the transaction's fences. `works`: it runs a statement that may change data.
    Fenced { works: bool },
    /// It gets this error. With `ends`, the transaction is over after that.
    Fails { failure: TransactionRefusal, ends: bool },
    /// It sets a token or a resource, and no transaction is open.
    Outside(Refusal),
    /// It has the token, but the server may have taken a snapshot without waiting for older writes.
    Late,
}

impl SqlTransaction {
    pub(super) fn new<D: TransactionDialect>(holder: &SqlHolder<'_, D>) -> SqlTransaction {
        SqlTransaction {
            names: SessionNames::new(holder, D::TOKEN),
            phase: TransactionPhase::Empty,
            is_open: false,
            presented: Vec::new(),
            settings: None,
            sent: TransactionHistory::default(),
            queued: TransactionHistory::default(),
            is_replaced: false,
        }
    }

    /// The gate's names, and the rule's own harmless statements.
    pub(crate) fn known<D: TransactionDialect>(
        &mut self,
        holder: &SqlHolder<'_, D>,
    ) -> (&ReservedNames, &HarmlessStatements) {
        self.names.with_harmless(holder)
    }

    /// Notes that the gate begins the transaction for the client, with the message that presents its first value.
    pub(crate) fn begin(&mut self) {
        self.is_open = true;
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(crate) fn is_bound(&self) -> bool {
        matches!(self.phase, TransactionPhase::Bound { .. })
    }

    /// The error for the client's next message, whatever that is.
    pub(crate) fn pending_error(&self) -> Option<&TransactionRefusal> {
        match &self.phase {
            TransactionPhase::ErrorPending(failure) => Some(failure),
            _ => None,
        }
    }

    /// Decides about a message. Unless it then goes to the server, this may be asked again.
    ///
    /// # Errors
    /// The message is refused.
    pub(crate) fn decide<D: TransactionDialect>(
        &mut self,
        holder: &mut SqlHolder<'_, D>,
        message: &MessageSteps,
    ) -> Result<MessageHandling, SqlSessionEnd> {
        if let Some(handling) = self.after_refusal(message) {
            return Ok(handling);
        }
        let mut past = self.queued;
        let mut works = false;
        let steps = match message {
            MessageSteps::Runs(steps) => &steps[..],
            MessageSteps::SetsUnreadably(name) => {
                holder
                    .refuse_if_enforced(Refusal::new(Reason::NotAllowed, unreadable_value_text::<D>(name)))?;
                &[SqlStep::Work]
            }
            MessageSteps::Detaches => {
                holder.refuse_if_enforced(Refusal::new(Reason::NotAllowed, TWO_PHASES))?;
                &[SqlStep::Work]
            }
            MessageSteps::Prepares(steps) => {
                let reads =
                    |step: &SqlStep| matches!(step, SqlStep::Read | SqlStep::Listed(_) | SqlStep::Work);
                past.has_snapshot |= D::PREPARE_TAKES_SNAPSHOT && steps.iter().any(reads);
                &[]
            }
            MessageSteps::Nothing => &[],
        };
        for step in steps {
            match step {
                SqlStep::Begin => self.is_open = true,
                SqlStep::Commit | SqlStep::Rollback => self.is_open = false,
                SqlStep::ImplicitCommit => {}
                SqlStep::Setting => past.restart_loss = past.restart_loss.max(RestartLoss::Settings),
                SqlStep::Listed(entry) if !self.known(holder).1.covers(entry) => works = true,
                SqlStep::Read | SqlStep::Listed(_) => {
                    (past.has_snapshot, past.restart_loss) = (true, RestartLoss::Read)
                }
                SqlStep::Sets(set) => {
                    match self.present(holder, set) {
                        Err(refusal) if !self.is_open => {
                            return Ok(MessageHandling::Outside(refusal));
                        }
                        Err(refusal) => holder.refuse_if_enforced(refusal)?,
                        Ok(()) => {}
                    }
                    past.restart_loss = past.restart_loss.max(self.restart_loss_of(set));
                }
                SqlStep::Work => works = true,
            }
        }
        self.is_replaced = D::MAY_CHAIN_IMPLICITLY
            && match steps {
                [SqlStep::Commit | SqlStep::Rollback] => true,
                [SqlStep::ImplicitCommit, SqlStep::Begin] => {
                    matches!(self.phase, TransactionPhase::Bound { has_worked: true })
                }
                _ => false,
            };
        if self.is_bound() {
            return Ok(MessageHandling::Fenced { works });
        }
        let has_all = || {
            holder
                .rule()
                .is_some_and(|rule| rule.has_all_fence_values(holder.login()))
        };
        if !works && (self.presented.is_empty() || !has_all()) {
            self.queued = past;
            return Ok(MessageHandling::Harmless);
        }
        Ok(
            match self.sent.has_snapshot && holder.has_token() && holder.is_enforced() {
                true => MessageHandling::Late,
                false => MessageHandling::Fenced { works },
            },
        )
    }

    /// Only a rollback leads out of a refused transaction without an error.
    fn after_refusal(&mut self, message: &MessageSteps) -> Option<MessageHandling> {
        let (TransactionPhase::Refused(failure) | TransactionPhase::ErrorPending(failure)) = &self.phase
        else {
            return None;
        };
        let (failure, ends) = match message {
            MessageSteps::Nothing => return Some(MessageHandling::Harmless),
            _ if self.pending_error().is_some() => (failure, false),
            MessageSteps::Prepares(steps)
                if matches!(steps[..], [SqlStep::Commit | SqlStep::Rollback, ..]) =>
            {
                return Some(MessageHandling::Harmless);
            }
            MessageSteps::Runs(steps) => match steps[..] {
                [SqlStep::ImplicitCommit, ..] if !failure.is_reported => (failure, false),
                [SqlStep::Rollback | SqlStep::ImplicitCommit, ..] => {
                    self.phase = TransactionPhase::Empty;
                    return None;
                }
                [SqlStep::Commit, SqlStep::Begin, ..] => (failure, false),
                [SqlStep::Commit, ..] => (failure, true),
                _ => (failure, false),
            },
            MessageSteps::Prepares(_) | MessageSteps::SetsUnreadably(_) | MessageSteps::Detaches => {
                (failure, false)
            }
        };
        let failure = failure.clone();
        Some(MessageHandling::Fails { failure, ends })
    }

    /// Takes the value of one of the gate's names. Other names pass.
    fn present<D: TransactionDialect>(
        &mut self,
        holder: &mut SqlHolder<'_, D>,
        set: &SetOperation,
    ) -> Result<(), Refusal> {
        let Some(name) = set.name.text().filter(|name| self.names.of(holder).has(name)) else {
            return Ok(());
        };
        let refuse = |reason, why: &str| Err(Refusal::new(reason, format!("{} {why}", shown(name))));
        let is_same = |other: &[u8]| other.eq_ignore_ascii_case(name);
        let rule = holder.rule();
        let is_read = LoginLabel::named(name).is_some()
            || is_guard_switch(name)
            || rule.is_some_and(|rule| rule.is_fence_list(name))
            || rule.is_some_and(|rule| rule.settings().any(|(read, _)| is_same(read.as_bytes())));
        if !is_read && !is_same(D::TOKEN.as_bytes()) {
            return Err(unread_name_refusal(rule, name));
        }
        if !set.is_local.is_true() {
            return refuse(
                Reason::NotAllowed,
                &format!("belongs to one transaction; {}", D::HINT),
            );
        }
        // A migration may turn the guard (the check inside the database) on again. Flyway does that by itself, with a null.
        if is_guard_switch(name) {
            self.presented.retain(|(other, _)| !is_same(other));
            if set.value.text().is_none() {
                return Ok(());
            }
        }
        if !self.is_open {
            return refuse(Reason::NotAllowed, OUTSIDE);
        }
        let Some(value) = set.value.text().filter(|value| str::from_utf8(value).is_ok()) else {
            return refuse(
                Reason::MalformedToken,
                "must be a short string in UTF-8 or a whole number, and not null",
            );
        };
        match self.presented.iter().find(|(other, _)| is_same(other)) {
            Some((_, before)) if before == value => return Ok(()),
            Some(_) => return refuse(Reason::NotAllowed, CHANGED),
            None => {}
        }
        // `D::TOKEN` sets the token of the rule's first fence, even if the rule reads that token under another name.
        let edit = |login: &mut DatabaseLogin| match is_read {
            true => {
                login.settings.retain(|(other, _)| !is_same(other));
                login.settings.push((name.to_vec(), value.to_vec()));
            }
            false => login.renewed = Some(value.to_vec()),
        };
        if self.is_bound() {
            let mut login = holder.login().clone();
            edit(&mut login);
            if holder.would_change(&login) {
                return refuse(Reason::NotAllowed, TOO_LATE);
            }
        } else {
            self.settings
                .get_or_insert_with(|| holder.login().settings.clone());
            holder.edit_login(edit);
        }
        self.presented.push((name.to_vec(), value.to_vec()));
        Ok(())
    }

    fn restart_loss_of(&self, set: &SetOperation) -> RestartLoss {
        let is_same = |(name, value): &(Vec<u8>, Vec<u8>)| {
            set.name.text() == Some(name) && set.value.text() == Some(value)
        };
        match set.is_local.is_true() && self.presented.iter().any(is_same) {
            true => RestartLoss::Presented,
            false => RestartLoss::Settings,
        }
    }

    /// What the server has done for the transaction, and the values that the transaction has presented.
    pub(crate) fn restart_loss(&self) -> (RestartLoss, &PresentedValues) {
        (self.sent.restart_loss, &self.presented)
    }

    /// The values that the transaction has presented.
    pub(crate) fn presented(&self) -> &PresentedValues {
        &self.presented
    }

    /// A message goes to the server under the transaction's fences.
    pub(super) fn bind(&mut self, works: bool) {
        let has_worked = works || matches!(self.phase, TransactionPhase::Bound { has_worked: true });
        self.phase = TransactionPhase::Bound { has_worked };
    }

    /// The server may have got all messages so far.
    pub(super) fn record_written(&mut self) {
        self.sent = self.queued;
    }

    /// Whether the transaction could begin again, and its client would notice nothing.
    pub(crate) fn can_begin_again(&self) -> bool {
        self.sent.restart_loss == RestartLoss::None
    }

    /// The next statement will see all that is committed by then.
    pub(crate) fn record_no_snapshot(&mut self) {
        self.sent.has_snapshot = false;
        self.queued.has_snapshot = false;
    }

    /// The client has got the error of [`MessageHandling::Fails`].
    pub(crate) fn record_reported(&mut self) {
        match &mut self.phase {
            TransactionPhase::Refused(failure) => failure.is_reported = true,
            TransactionPhase::ErrorPending(_) => self.phase = TransactionPhase::Empty,
            TransactionPhase::Empty | TransactionPhase::Bound { .. } => {}
        }
    }

    /// The server has answered everything. `is_open` is its status, or `None` if the last response had none.
    pub(super) fn record_rest<D: TransactionDialect>(
        &mut self,
        holder: &mut SqlHolder<'_, D>,
        is_open: Option<bool>,
    ) {
        let is_replaced = std::mem::take(&mut self.is_replaced);
        let Some(is_open) = is_open else { return };
        if (!is_open || is_replaced) && self.pending_error().is_none() {
            self.end(holder);
        }
        self.is_open = is_open;
    }

    /// Notes that the gate has ended the transaction. `lasts` says that the client still believes it to be open.
    pub(super) fn refuse<D: TransactionDialect>(
        &mut self,
        holder: &mut SqlHolder<'_, D>,
        failure: Option<TransactionRefusal>,
        lasts: bool,
    ) {
        self.end(holder);
        self.is_open = lasts;
        self.phase = failure.map_or(
            TransactionPhase::Empty,
            if lasts {
                TransactionPhase::Refused
            } else {
                TransactionPhase::ErrorPending
            },
        );
    }

    /// Nothing of the transaction counts any more.
    pub(super) fn end<D: TransactionDialect>(&mut self, holder: &mut SqlHolder<'_, D>) {
        if let Some(settings) = self.settings.take() {
            holder.edit_login(|login| (login.settings, login.renewed) = (settings, None));
        }
        holder.stop_watching();
        // An idle connection keeps no memory for them.
        self.presented = Vec::new();
        self.phase = TransactionPhase::Empty;
        self.sent = TransactionHistory::default();
        self.queued = TransactionHistory::default();
        self.is_replaced = false;
    }
}

fn unreadable_value_text<D: TransactionDialect>(name: &[u8]) -> String {
    format!(
        "fencegate can't read the value that this statement gives {}; {}",
        shown(name),
        D::HINT
    )
}

const TWO_PHASES: &str = "a prepared transaction would outlive its token, and no newer holder could roll it back; commit in \
    one phase, or use a rule with scope: session";
const OUTSIDE: &str =
    "is set outside a transaction, so no statement would carry it; send BEGIN first, or turn autocommit off";
const CHANGED: &str =
    "has another value in this transaction already; end the transaction first, without AND CHAIN";
const TOO_LATE: &str = "comes after the transaction's token or its first statement; set it right after the transaction has begun";
