//! Tests of the TCP gate, which fences whole connections, and of a protocol that is added outside of the
//! crate.

mod destinations;
mod lock_names;
mod own_protocol;
mod patient_stop;
mod paused_store;
mod preface;
mod random_sessions;
pub mod real_programs;
mod sessions;
mod silent_address;
mod slow_peers;
mod standby;
mod store_closes;
