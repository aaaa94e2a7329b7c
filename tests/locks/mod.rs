//! `fencegate hold` with real lock services.

mod at_least;
mod busy;
mod catch;
mod certificates;
mod clusters;
mod consul;
mod databases;
mod documentation;
mod elections;
mod etcd;
mod follow;
mod hold;
mod kubernetes;
mod names;
mod no_files;
mod random_leases;
mod redis;
mod services;
mod several;
mod signals;
mod sql;
mod urls;
mod via;
mod watch_and_confirm;
mod went_back;
mod zookeeper;
