//! A flight, as the pure state machine of a Redis session sees it. A flight is a command's permit to reach the server, and a
//! new lock holder waits until it is settled.
//!
//! The machine only carries flights. The shell, which does the I/O, creates them and lets them commit. This trait lets the
//! simulation in `session/tests/` use its own flights.

use crate::marks::keeper::FlightCut;

/// The methods of a [`crate::marks::keeper::Flight`] that the machine may call.
pub(crate) trait MachineFlight: Sized {
    fn unfenced() -> Self;
    fn twin(&self) -> Self;
    fn is_fenced_write(&self) -> bool;
    fn is_committed(&self) -> bool;
    fn is_current(&self) -> bool;
    fn cut(&self) -> FlightCut;
    /// Tells a shutdown that this write waits for other clients.
    fn count_as_idle(&mut self);
    /// Settles the flight, because its reply has come. A committed flight that is dropped without this is in doubt.
    fn settle(&mut self);
}
