//! The tests from outside the crate, a module for each subject. They are one program, so that the harness is
//! compiled once, and a test that waits doesn't hold up another subject.

// Its `#[test]` takes the place of the usual one in all modules.
#[macro_use]
extern crate skippable;

mod architecture;
mod clients;
mod command_line;
mod databases;
mod fuzz;
mod harness;
mod http;
mod locks;
mod protection;
mod redis;
mod skips;
mod stores;
mod tcp;
mod traffic;
mod versions;
