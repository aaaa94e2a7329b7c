//! Builds the gRPC channel to one etcd member. It uses our own TLS, because that of tonic refuses certificates that
//! etcdctl accepts. A failed connection gets an error that names the likely cause, such as a wrong scheme.

use std::io;
use std::sync::Arc;

use etcd_client::{BalancedChannelBuilder, Channel, Client, ConnectOptions, Error};
use http::Uri;
use http::uri::Scheme;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::mpsc::{self, Sender};
use tonic::Status;
use tonic::transport::Endpoint;
use tonic::transport::channel::Change;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceExt, service_fn};

use super::{EtcdLogin, error_chain};
use crate::base::ByteBuf;
use crate::base::context::ContextError;
use crate::clients::tls::ServiceTls;
use crate::net::{AsyncIoAdapter, FailureSlot, NetStream, dial};

/// Creates a client that connects at its first request. A member without a leader refuses requests at once. An `https`
/// endpoint needs `tls`. Requests carry the auth token of `login`, and `tune` sets the timeouts.
pub(crate) async fn client(
    endpoint: &str,
    tls: Option<&ServiceTls>,
    login: &EtcdLogin,
    tune: fn(Endpoint) -> Endpoint,
) -> Result<Client, Error> {
    let uri: Uri = endpoint.parse()?;
    if uri.scheme() == Some(&Scheme::HTTPS) && tls.is_none() {
        return Err(Error::InvalidArgs(format!("{endpoint} needs TLS")));
    }
    // With `https` in the URL, the libraries would add their own TLS.
    let plain = endpoint.replacen("https://", "http://", 1);
    let tuned = tune(plain.parse::<Uri>()?.into()).origin(uri);
    let channel = login.wrap_channel(lazy_channel(&tuned, tls));
    // The library announces the endpoint on this channel, and fails if there is no receiver.
    let (announcements, _unread) = mpsc::channel(1);
    let options = ConnectOptions::new().with_require_leader(true);
    Client::connect_with_balanced_channel([plain], Some(options), PrebuiltChannel(channel, announcements))
        .await
}

fn lazy_channel(endpoint: &Endpoint, tls: Option<&ServiceTls>) -> Channel {
    let host = endpoint.uri().host().unwrap_or_default().trim_matches(['[', ']']);
    let usual_port = if tls.is_some() { 443 } else { 80 };
    let member = Arc::new(MemberDialer {
        address: (host.to_owned(), endpoint.uri().port_u16().unwrap_or(usual_port)),
        tls: tls.cloned(),
        failure: Mutex::default(),
        stage: Mutex::new(ConnectionStage::None),
    });
    let dialled = Arc::clone(&member);
    let channel =
        endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| Arc::clone(&dialled).connect()));
    let explained = channel.map_result(move |response| match response {
        Ok(response) => {
            *member.stage.lock() = ConnectionStage::Answered;
            Ok(response)
        }
        Err(error) => Err(member.explain(error)),
    });
    Channel::Custom(BoxCloneSyncService::new(explained))
}

struct MemberDialer {
    address: (String, u16),
    tls: Option<ServiceTls>,
    /// The TLS failure of the newest connection, if it has one.
    failure: Mutex<FailureSlot>,
    stage: Mutex<ConnectionStage>,
}

/// How far the newest connection has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectionStage {
    None,
    Connected,
    Answered,
}

impl MemberDialer {
    async fn connect(self: Arc<Self>) -> io::Result<TokioIo<AsyncIoAdapter>> {
        *self.failure.lock() = FailureSlot::default();
        *self.stage.lock() = ConnectionStage::None;
        let socket = dial(self.address.clone()).await?;
        *self.stage.lock() = ConnectionStage::Connected;
        socket.set_nodelay(true)?;
        let stream = match &self.tls {
            Some(tls) => {
                let tls = tls.load().map_err(io::Error::other)?.for_host(&self.address.0);
                let mut stream = tls.connect(socket).await.map_err(with_handshake_hint)?;
                *self.failure.lock() = stream.failure_slot();
                stream
            }
            None => NetStream::tcp(socket),
        };
        Ok(TokioIo::new(AsyncIoAdapter::new(stream, ByteBuf::default())))
    }

    fn explain(&self, error: tonic::transport::Error) -> BoxError {
        if let Some(failure) = self.failure.lock().get() {
            return Box::new(Status::unavailable(failure.to_string()));
        }
        if self.tls.is_none() && *self.stage.lock() == ConnectionStage::Connected {
            let hint = "if this member has TLS, write etcds:// for a lock, and https:// for the marks";
            return Box::new(Status::unavailable(format!("{}; {hint}", error_chain(&error))));
        }
        Box::new(error)
    }
}

/// Adds a hint to a failed handshake. A member without TLS closes the connection without a response.
fn with_handshake_hint(error: io::Error) -> io::Error {
    let hint = "if this member has no TLS, write etcd:// for a lock, and http:// for the marks";
    match error.kind() {
        kind @ (io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => {
            io::Error::new(kind, ContextError::hint_only(error, format!(" ({hint})")))
        }
        _ => error,
    }
}

/// Hands the library a channel that exists already.
struct PrebuiltChannel(Channel, Sender<Change<Uri, Endpoint>>);

impl BalancedChannelBuilder for PrebuiltChannel {
    type Error = Error;

    fn balanced_channel(self, _: usize) -> Result<(Channel, Sender<Change<Uri, Endpoint>>), Error> {
        Ok((self.0, self.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_https_endpoint_is_never_used_without_tls() {
        let made = client("https://127.0.0.1:1", None, &EtcdLogin::new(None), |usual| usual).await;
        assert!(matches!(made, Err(Error::InvalidArgs(_))));
    }
}
