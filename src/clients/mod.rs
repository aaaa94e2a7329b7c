//! The clients for requests that fencegate sends on its own behalf, and not for a proxied client. There is one for each
//! outside service: HTTP and S3, Redis, etcd, PostgreSQL and MySQL. The gates, the locks and the commands share them.

pub(crate) mod aws;
mod connection_end;
mod error;
pub(crate) mod etcd;
pub(crate) mod http;
pub(crate) mod mysql;
pub(crate) mod postgres;
pub(crate) mod redis;
pub(crate) mod tls;
pub(crate) mod versions;
pub(crate) mod warnings;
mod xml;

pub(crate) use self::connection_end::ConnectionEnd;
pub(crate) use self::error::{ClientError, StoreErrorKind, with_step_timeout, within};
use crate::endpoint::Endpoint;
pub(crate) use crate::endpoint::variable;
use crate::net::NetStream;

/// Connects to the URL's first host. A connection to a database begins without TLS.
pub(crate) async fn connect(url: &Endpoint) -> Result<NetStream, ClientError> {
    url.hosts[0].connect().await.map_err(ClientError::at_connect)
}
