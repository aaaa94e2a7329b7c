//! The tests from outside the crate, a module for each subject. They are one program, so that the harness is
//! compiled once, and a test that waits doesn't hold up another subject.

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
mod stores;
mod tcp;
