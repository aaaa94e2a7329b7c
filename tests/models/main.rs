//! Model checks: every state of small worlds is explored. The models call the gate's real functions for
//! fences, for ownership and for several active gates.

mod crew;
mod fence;
mod forgetting;
mod ownership;
