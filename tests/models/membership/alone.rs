//! The ledger of a single gate that writes usage records, as the file does. Only here a raise can overtake a join.
//!
//! The model has no restart. It checks what a restart relies on: each write that can still land has a recorded use.

use super::mutants::Mutant;
use super::world::{Command, Part, State, Transaction, World};
use crate::decide::membership::{PlannedOp, RequestedChange};
use crate::decide::resource::LedgerResponse;

impl World {
    /// How many commands, from the first one on, can be the next. Threads give joins and changes to the ledger after they
    /// have unlocked the fence, so these overtake each other. Nothing overtakes a leave.
    pub fn commands_in_reach(&self, state: &State) -> usize {
        let commands = &state.gates[0].commands;
        let first_leave = commands
            .iter()
            .position(|(_, command)| matches!(command, Command::Leave));
        match first_leave {
            Some(at) if !self.breaks(Mutant::JoinOvertakesALeave) => at + 1,
            _ => commands.len(),
        }
    }

    /// The ledger carries out a command, and answers it.
    pub fn store_command(&self, state: &mut State, at: usize) {
        let (resource, command) = state.gates[0].commands.remove(at);
        let (acts, audit) = match command {
            Command::Join(_) => (vec![PlannedOp::PutUsage], None),
            Command::Leave => (vec![PlannedOp::DeleteUsage], None),
            Command::Conclude(Some(RequestedChange::Raise(level)), _) => {
                (vec![PlannedOp::Mark(level), PlannedOp::PutUsage], None)
            }
            Command::Conclude(Some(RequestedChange::Reset { to: level, .. }), audit) => (
                vec![PlannedOp::Mark(level), PlannedOp::Audit, PlannedOp::PutUsage],
                audit,
            ),
            Command::Conclude(None, _) | Command::Announce(_) => panic!("there is no other gate"),
        };
        let transaction = Transaction {
            parts: vec![Part {
                resource,
                acts,
                audit,
            }],
            lost: 0,
            known: 0,
            floor: state.store.floor,
        };
        self.execute(state, 0, &transaction);
        match command {
            Command::Join(request) => self.joined(state, 0, resource, request, LedgerResponse::Done),
            Command::Conclude(..) => self.durable(state, 0, resource, LedgerResponse::Done),
            Command::Leave | Command::Announce(_) => {}
        }
    }

    /// The ledger fails to carry out a join or a change.
    pub fn fail_command(&self, state: &mut State, at: usize) {
        match state.gates[0].commands.remove(at) {
            (resource, Command::Join(request)) => {
                self.joined(state, 0, resource, request, LedgerResponse::Failed)
            }
            (resource, _) => self.durable(state, 0, resource, LedgerResponse::Failed),
        }
    }
}
