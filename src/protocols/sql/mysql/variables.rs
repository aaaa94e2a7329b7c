//! Tracks the values that the gate's user variables, such as `@fencing_token`, may still have at the MySQL server.
//!
//! With `scope: transaction`, each transaction sets them. But a user variable outlasts its transaction, and the guard (the
//! check inside the database) would take a leftover value for a fence. So the gate clears leftovers before the next work.
//! Usually the next transaction has overwritten them by then, and no extra statement is needed.

use smallvec::SmallVec;

use crate::wire::sql::ReservedNames;
use crate::wire::steps::{MessageSteps, SqlStep};

/// The gate's variables that may have a value in one session.
#[derive(Debug, Default)]
pub(super) struct ServerVariables(Vec<UserVariable>);

/// The usual names, tokens and resources are short, and need no allocation.
type InlineBytes = SmallVec<u8, 16>;

#[derive(Debug)]
struct UserVariable {
    name: InlineBytes,
    /// The server has this value or null. `None` if it may have any.
    value: Option<InlineBytes>,
    /// The last command changes the value. If that command fails, the value is unknown.
    is_changing: bool,
}

impl ServerVariables {
    /// Notes that this command goes to the server.
    pub(crate) fn record_sent(&mut self, command: &MessageSteps, names: &ReservedNames) {
        for variable in &mut self.0 {
            variable.is_changing = false;
        }
        match command {
            MessageSteps::Runs(steps) => {
                for step in steps {
                    if let SqlStep::Sets(set) = step
                        && let Some(name) = set.name.text().filter(|name| names.has(name))
                    {
                        self.set(name, set.value.text());
                    }
                }
            }
            // A statement that sets the variable in a way the gate can't read passes only under a rule that observes.
            MessageSteps::SetsUnreadably(name) => self.set(name, None),
            MessageSteps::Nothing | MessageSteps::Prepares(_) | MessageSteps::Detaches => {}
        }
    }

    /// Notes that the last command may not have run.
    pub(crate) fn record_failed(&mut self) {
        for variable in self.0.iter_mut().filter(|variable| variable.is_changing) {
            variable.value = None;
        }
    }

    /// Whether the work of this command could see a value that the present transaction has not presented.
    pub(crate) fn has_leftovers(&self, presented: &[(Vec<u8>, Vec<u8>)], command: &MessageSteps) -> bool {
        let is_left = |variable: &UserVariable| {
            !variable.has_value_among(presented) && !variable.is_replaced_by(command)
        };
        self.0.iter().any(is_left)
    }

    /// Forgets the values that the present transaction has not presented, and returns the statement that clears them.
    pub(crate) fn clear_leftovers(&mut self, presented: &[(Vec<u8>, Vec<u8>)]) -> String {
        let leftovers = self
            .0
            .extract_if(.., |variable| !variable.has_value_among(presented));
        let assignments: Vec<String> = leftovers
            .map(|variable| String::from_utf8_lossy(&variable.name).replace('`', "``"))
            .map(|name| format!("@`{name}` = NULL"))
            .collect();
        format!("SET {}", assignments.join(", "))
    }

    fn set(&mut self, name: &[u8], value: Option<&[u8]>) {
        let value = value.map(InlineBytes::from);
        match self
            .0
            .iter_mut()
            .find(|known| known.name.eq_ignore_ascii_case(name))
        {
            Some(known) => {
                known.is_changing |= known.value != value;
                known.value = value;
            }
            None => {
                // Reserve exactly: a session has only one or two variables, and keeps them while it is idle.
                self.0.reserve_exact(1);
                self.0.push(UserVariable {
                    name: InlineBytes::from(name),
                    value,
                    is_changing: false,
                });
            }
        }
    }
}

impl UserVariable {
    /// Whether the command sets this variable before any other work. If the `SET` fails, the server skips that work.
    fn is_replaced_by(&self, command: &MessageSteps) -> bool {
        let MessageSteps::Runs(steps) = command else {
            return false;
        };
        let is_own = |name: &[u8]| self.name.eq_ignore_ascii_case(name);
        let is_opening =
            |step: &&SqlStep| matches!(step, SqlStep::ImplicitCommit | SqlStep::Begin | SqlStep::Sets(_));
        let mut opening = steps.iter().take_while(is_opening);
        opening.any(|step| matches!(step, SqlStep::Sets(set) if set.name.text().is_some_and(is_own)))
    }

    fn has_value_among(&self, presented: &[(Vec<u8>, Vec<u8>)]) -> bool {
        let mut all = presented.iter();
        all.any(|(name, value)| self.name.eq_ignore_ascii_case(name) && self.value.as_deref() == Some(value))
    }
}
