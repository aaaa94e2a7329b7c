//! The error for a URL from which no lock client can be created. It wraps the URL errors of all lock services.

use super::SERVICES;
use super::consul::ConsulUrlError;
use super::etcd::EtcdUrlError;
use super::exec::NoCommandError;
use super::kubernetes::KubernetesUrlError;
use super::mysql::MysqlUrlError;
use super::postgres::PostgresUrlError;
use super::redis::RedisUrlError;
use super::zookeeper::ZookeeperUrlError;
use crate::endpoint::lock_url::LockUrlError;

/// Why a lock's URL is invalid. Each message also says how to correct the URL.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenLockError {
    /// The message doesn't repeat the URL, which may contain a password.
    #[error(
        "this is not the URL of a lock service that is known here; there are {} and exec:COMMAND",
        SERVICES.map(|service| service.example).join(", ")
    )]
    UnknownService,
    #[error("a barrier needs a URL of etcd or ZooKeeper, as etcd://10.0.0.1:2379/nightly")]
    NoBarrier,
    #[error(
        "--follow needs the URL of an election, as kubernetes://NAMESPACE/NAME, zookeeper://HOST:PORT/PATH or \
         etcd://HOST:PORT/NAME"
    )]
    NoElection,
    #[error(transparent)]
    Url(#[from] LockUrlError),
    #[error(transparent)]
    Exec(#[from] NoCommandError),
    #[error(transparent)]
    Etcd(#[from] EtcdUrlError),
    #[error(transparent)]
    Zookeeper(#[from] ZookeeperUrlError),
    #[error(transparent)]
    Consul(#[from] ConsulUrlError),
    #[error(transparent)]
    Kubernetes(#[from] KubernetesUrlError),
    #[error(transparent)]
    Redis(#[from] RedisUrlError),
    #[error(transparent)]
    Postgres(#[from] PostgresUrlError),
    #[error(transparent)]
    Mysql(#[from] MysqlUrlError),
}
