//! A flight, as the pure state machine of a Redis session sees it. A flight is a command's permit to reach the server, and a
//! new lock holder waits until it is settled.
//!
//! The machine only carries flights. The shell, which does the I/O, creates them. It also *commits* them: it compares the
//! token one last time before the command's last byte is sent. This trait lets the simulation in `session/tests/` use its
//! own flights.

use crate::marks::keeper::FlightCut;

/// The methods of a [`crate::marks::keeper::Flight`] that the machine may call.
pub(crate) trait MachineFlight: Sized {
    /// The flight of a command that needs no token check.
    fn unfenced() -> Self;
    /// A flight for another command with the same resources and tokens. The new flight has to be committed separately.
    fn twin(&self) -> Self;
    fn is_fenced_write(&self) -> bool;
    fn is_committed(&self) -> bool;
    /// Whether the flight could commit at this moment.
    fn is_current(&self) -> bool;
    /// Why the flight may not commit.
    fn cut(&self) -> FlightCut;
    /// Tells a shutdown that this write waits for other clients.
    fn count_as_idle(&mut self);
    /// Settles the flight, because its reply has come. A committed flight that is dropped without this is in doubt.
    fn settle(&mut self);
}
