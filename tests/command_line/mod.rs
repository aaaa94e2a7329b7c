//! Tests of what an operator uses: the configuration, the admin address, the demo and the documentation.

mod admin;
mod admin_events;
mod admin_page;
mod admin_tls;
mod compose;
mod config;
mod config_limits;
mod config_tcp;
mod config_urls;
mod demo;
mod documents;
pub mod embed;
mod examples;
mod history;
mod install;
mod kubernetes;
mod listing;
mod one_harness;
mod patterns;
mod released;
mod running_gate;
mod schema;
mod scripts;
mod service;
mod spellings;
mod stale_holder;
mod statements;
