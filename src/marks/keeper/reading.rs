//! A mark that one of several active gates has read without joining the resource, because it refuses the request.
//! For a moment it refuses further requests too, so that a stale holder's attempts don't each cost a transaction.

use std::time::{Duration, Instant};

use super::{Ask, Refused};
use crate::base::{Token, TokenFormat};

#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// The mark, or the floor of a resource without one.
    highest: Token,
    /// The format of the request that it was read for.
    format: TokenFormat,
    asked_at: Instant,
}

impl Reading {
    /// Only a reset can make a refusal wrong. So the operator gets the answer to a reset only after this time.
    pub(super) const LIFE: Duration = Duration::from_millis(250);

    pub(super) fn new(highest: Token, format: TokenFormat, asked_at: Instant) -> Reading {
        Reading {
            highest,
            format,
            asked_at,
        }
    }

    /// Why it refuses ask number `index` of a request that has come at this moment.
    pub(super) fn refusal(&self, ask: &Ask<'_>, index: usize, came_at: Instant) -> Option<Refused> {
        let refused = ask.refusal(index, self.highest)?;
        let life = match refused {
            // Any raise at another gate can bring the token within reach.
            Refused::StepTooLarge { .. } => Duration::ZERO,
            _ => Reading::LIFE,
        };
        (self.format.same_kind(ask.format) && came_at <= self.asked_at + life).then_some(refused)
    }
}
