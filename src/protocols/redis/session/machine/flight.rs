//! The machine carries each command's flight, but only the shell makes one, and lets it commit.

use crate::marks::keeper::FlightCut;

/// The methods of a [`crate::marks::keeper::Flight`] that the machine may call.
pub(crate) trait MachineFlight: Sized {
    fn unfenced() -> Self;
    fn twin(&self) -> Self;
    fn is_fenced_write(&self) -> bool;
    fn is_committed(&self) -> bool;
    fn is_current(&self) -> bool;
    fn cut(&self) -> FlightCut;
    /// Tells a stop that this write waits for other clients.
    fn count_as_idle(&mut self);
    /// The reply has come. A flight that is dropped without this leaves a doubt.
    fn settle(&mut self);
}
