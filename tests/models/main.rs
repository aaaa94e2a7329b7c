//! Model checks: every state of small worlds is explored. The models call the gate's real functions for
//! fences and for ownership.

mod fence;
mod forgetting;
mod ownership;
