//! Shared code of the tests: it starts the gate as a child process, stores and lock services on loopback, and
//! clients.

pub mod admin;
pub mod backends;
pub mod etcd;
pub mod failover;
pub mod gate;
pub mod locks;
pub mod pages;
pub mod poll;
pub mod ports;
pub mod postgres;
pub mod preload;
pub mod processes;
pub mod programs;
pub mod redis;
pub mod relay;
pub mod released;
pub mod round_trips;
pub mod secrets;
pub mod skips;

pub use self::skips::skip;
