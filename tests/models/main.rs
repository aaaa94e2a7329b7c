//! Model checks: every state of small worlds is explored. The models call the gate's real functions for
//! fences, for ownership and for several active gates.

mod crew;
mod fence;
mod forgetting;
mod ownership;
mod paused;
/// The source itself, because the model needs what is not public.
#[path = "../../src/decide/crew/mod.rs"]
#[allow(
    dead_code,
    unused_imports,
    unreachable_pub,
    reason = "the gate's shell uses more of it"
)]
mod protocol;
mod sightings;

// For the paths in `protocol`.
use fencegate::{base, decide};
