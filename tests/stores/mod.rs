//! Tests of the stores for marks (a file or etcd), of the keeper that uses them, and of `fencegate store`.

mod chaos;
mod command;
mod command_etcd;
mod configured_store;
mod etcd;
mod etcd_away;
mod etcd_chaos;
mod etcd_leases;
mod etcd_pages;
mod etcd_sessions;
mod etcd_stale_reads;
mod etcd_trouble;
mod export_spellings;
mod file;
mod file_damaged;
mod file_disk_fails;
mod file_displaced;
mod file_killed;
mod forgetting;
mod home_folder;
mod in_use;
mod keeper;
mod ledger;
mod listing;
mod released;
mod token_formats;
