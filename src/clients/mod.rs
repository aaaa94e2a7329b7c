//! The one client of each outside service, for our own requests. The gates, the locks and the commands share them.

pub(crate) mod aws;
pub(crate) mod etcd;
pub(crate) mod http;
pub(crate) mod mysql;
pub(crate) mod postgres;
pub(crate) mod redis;

pub(crate) use crate::endpoint::variable;
