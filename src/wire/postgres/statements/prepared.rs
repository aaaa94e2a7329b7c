//! Tracks the prepared statements of a PostgreSQL session that set a *reserved name*: a setting from which the gate
//! reads tokens or resources, such as `fencegate.token`. A later Bind or `EXECUTE` names only the statement, so the
//! gate has to remember what the statement assigns.
//!
//! A message that creates or removes a statement can fail. So the gate keeps both outcomes until the server has
//! answered.

use std::collections::BTreeMap;

use crate::wire::MalformedError;
use crate::wire::conversation::{ServerActivity, SqlConversation};
use crate::wire::postgres::PostgresConversation;
use crate::wire::postgres::scanner::{AssignmentKind, SettingAssignment};

/// The prepared statements of one session that set reserved names, by the statements' names.
#[derive(Clone, Debug, Default)]
pub(super) struct PreparedStatements {
    prepared: BTreeMap<Vec<u8>, PreparedAssignments>,
    /// The statements whose Parse may still fail: the name, and the session's counts of errors and of successful Parse
    /// messages before that Parse.
    unconfirmed: Vec<(Vec<u8>, u64, u64)>,
    /// The statements that a Parse or a Close has removed, while that message may still fail or be skipped.
    removed: BTreeMap<Vec<u8>, RemovedStatement>,
}

/// A prepared statement that sets a reserved name, or may do so.
#[derive(Clone, Debug, Default)]
pub(super) struct PreparedAssignments {
    pub(super) assignments: Vec<SettingAssignment>,
    /// A bit for each parameter that can be the name of a setting. Bit 0 stands for `$1`.
    pub(super) parameters: u64,
    /// The statement only assigns reserved names, and the server certainly has no other statement under this name.
    pub(super) only_assigns: bool,
    /// A `DEALLOCATE` or `DISCARD` was sent for the statement. That can fail, so the entry stays until its space or its
    /// name is needed.
    is_released: bool,
}

/// A statement that the server keeps if the message which removes it fails.
#[derive(Clone, Debug)]
struct RemovedStatement {
    prepared: PreparedAssignments,
    /// How many errors the server had sent before the removing message.
    errors: u64,
    /// A Sync has followed the removing message. If that message has failed, the server skips each Bind until the Sync.
    is_synced: bool,
}

impl PreparedAssignments {
    /// Records that the server may have `other` under this name instead. No assignment is then certain to take effect.
    fn add_alternative(&mut self, other: &PreparedAssignments) {
        self.assignments.extend(other.assignments.iter().cloned());
        self.assignments
            .iter_mut()
            .for_each(SettingAssignment::make_later);
        self.assignments.truncate(ASSIGNMENTS_MAX);
        self.parameters |= other.parameters;
        self.only_assigns = false;
    }
}

impl PreparedStatements {
    pub(super) fn is_empty(&self) -> bool {
        self.prepared.is_empty() && self.removed.is_empty()
    }

    /// What a Bind of this name may run.
    pub(super) fn assignments_of_bind(&self, name: &[u8]) -> Option<PreparedAssignments> {
        let mut prepared = self.prepared.get(name).cloned();
        if let Some(removed) = self.removed.get(name).filter(|removed| removed.is_synced) {
            prepared
                .get_or_insert_default()
                .add_alternative(&removed.prepared);
        }
        prepared
    }

    /// Records the start of a Parse. `only_assigns` says that its statement does nothing but assign. Returns false
    /// if the statement is remembered as one that may do more.
    pub(super) fn record_parse(
        &mut self,
        name: &[u8],
        only_assigns: bool,
        conversation: &PostgresConversation,
    ) -> bool {
        let Some(prepared) = self.prepared.get_mut(name) else {
            return true;
        };
        prepared.only_assigns = only_assigns && self.unconfirmed.len() < PREPARED_MAX;
        if prepared.only_assigns {
            self.unconfirmed.push((
                name.to_vec(),
                conversation.errors(),
                conversation.parse_complete_count(),
            ));
        }
        prepared.only_assigns
    }

    pub(super) fn record_sync(&mut self) {
        self.removed
            .values_mut()
            .for_each(|removed| removed.is_synced = true);
    }

    /// `DEALLOCATE` of one statement, or of all.
    pub(super) fn release(&mut self, name: Option<&[u8]>) {
        let all = self.prepared.iter_mut();
        let named = all.filter(|(other, _)| name.is_none_or(|name| truncate_name(name) == *other));
        named.for_each(|(_, prepared)| prepared.is_released = true);
    }

    /// What the statement `EXECUTE name` assigns.
    pub(super) fn assignments_of_execute(
        &self,
        name: &[u8],
        mention: Option<Vec<u8>>,
    ) -> Vec<SettingAssignment> {
        let Some(prepared) = self.prepared.get(truncate_name(name)) else {
            return Vec::new();
        };
        let by_parameter = mention.filter(|_| prepared.parameters != 0);
        let mut all = prepared.assignments.clone();
        all.iter_mut().for_each(SettingAssignment::make_later);
        all.extend(by_parameter.map(|name| SettingAssignment::by_function(&name)));
        all
    }

    /// Records the statement `PREPARE`. The server keeps an older statement with this name, if it still has one.
    pub(super) fn prepare(&mut self, name: &[u8], parameters: u64) -> Result<(), MalformedError> {
        if self.prepared.get(name).is_some_and(|older| older.is_released) {
            self.prepared.remove(name);
        }
        if parameters != 0 || self.prepared.contains_key(name) {
            let prepared = self.remember(name)?;
            prepared.parameters |= parameters;
            prepared.only_assigns = false;
        }
        Ok(())
    }

    pub(super) fn remember(&mut self, name: &[u8]) -> Result<&mut PreparedAssignments, MalformedError> {
        if self.prepared.len() >= PREPARED_MAX {
            self.prepared.retain(|_, prepared| !prepared.is_released);
        }
        if self.prepared.len() >= PREPARED_MAX && !self.prepared.contains_key(name) {
            return Err(TOO_MANY_PREPARED);
        }
        Ok(self.prepared.entry(name.to_vec()).or_default())
    }

    /// Records that a Parse or a Close removes the statement with this name, unless that message fails.
    pub(super) fn remove(
        &mut self,
        name: &[u8],
        conversation: &PostgresConversation,
    ) -> Result<(), MalformedError> {
        let prepared = self
            .prepared
            .remove(name)
            .filter(|prepared| !prepared.is_released);
        let is_full = self.removed.len() >= PREPARED_MAX;
        match (self.removed.get_mut(name), prepared) {
            (Some(removed), prepared) => {
                prepared
                    .iter()
                    .for_each(|prepared| removed.prepared.add_alternative(prepared));
                removed.is_synced = false;
            }
            (None, Some(_)) if is_full => return Err(TOO_MANY_PREPARED),
            (None, Some(prepared)) => {
                let errors = conversation.errors();
                let is_synced = false;
                self.removed.insert(
                    name.to_vec(),
                    RemovedStatement {
                        prepared,
                        errors,
                        is_synced,
                    },
                );
            }
            (None, None) => {}
        }
        Ok(())
    }

    /// Applies the server's responses so far. If a Parse or a Close has failed, the server may still have the older
    /// statement with that name.
    pub(super) fn confirm(&mut self, conversation: &PostgresConversation) {
        if self.unconfirmed.is_empty() && self.removed.is_empty() {
            return;
        }
        let is_idle = conversation.activity() == ServerActivity::Idle;
        for (name, errors, parsed) in &self.unconfirmed {
            if let Some(prepared) = self.prepared.get_mut(name) {
                prepared.only_assigns &= *errors == conversation.errors();
                // The server has answered everything and no Parse has succeeded since, so this Parse has failed.
                if is_idle && *parsed == conversation.parse_complete_count() {
                    prepared.assignments.clear();
                }
            }
        }
        if is_idle {
            self.unconfirmed.clear();
            for (name, removed) in std::mem::take(&mut self.removed) {
                if removed.errors != conversation.errors() {
                    self.prepared
                        .entry(name)
                        .or_default()
                        .add_alternative(&removed.prepared);
                }
            }
        }
    }
}

impl SettingAssignment {
    pub(super) fn make_later(&mut self) {
        if self.kind == AssignmentKind::Leading {
            self.kind = AssignmentKind::Later;
        }
    }
}

/// The part of a name by which the server finds a statement or a portal.
pub(super) fn truncate_name(name: &[u8]) -> &[u8] {
    &name[..name.len().min(63)]
}

/// The assignments that are kept of one statement: two for each way in which the server could read it.
pub(super) const ASSIGNMENTS_MAX: usize = 12;
pub(super) const PREPARED_MAX: usize = 1000;
const TOO_MANY_PREPARED: MalformedError = MalformedError(
    "the session has more than 1000 prepared statements that set settings; send them without preparing",
);
