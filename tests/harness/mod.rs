//! Shared code of the test programs: it starts the gate as a child process, stores and lock services on
//! loopback, and clients. Each test program compiles this folder for itself.

#![allow(dead_code, unused_imports, reason = "no test program uses all of it")]

pub mod admin;
pub mod backends;
pub mod etcd;
pub mod gate;
pub mod locks;
pub mod pages;
pub mod processes;
pub mod redis;
pub mod relay;
pub mod secrets;
