//! The channel of gRPC to one member. It uses our own TLS, because tonic's refuses certificates that etcdctl takes.

use std::io;
use std::sync::Arc;

use etcd_client::{BalancedChannelBuilder, Channel, Client, ConnectOptions, Error};
use http::Uri;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::mpsc::{self, Sender};
use tonic::Status;
use tonic::transport::Endpoint;
use tonic::transport::channel::Change;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceExt, service_fn};

use super::Login;
use crate::base::Buf;
use crate::net::{ClientTls, Duplex, FailureSlot, dial};

/// The client connects with its first request. A member without a leader refuses at once. An `https` endpoint needs
/// `tls`. Requests carry the token of `login`, and `tune` sets the time limits.
pub(crate) async fn client(
    endpoint: &str,
    tls: Option<&ClientTls>,
    login: &Login,
    tune: fn(Endpoint) -> Endpoint,
) -> Result<Client, Error> {
    let uri: Uri = endpoint.parse()?;
    // For `https`, tonic would add its own TLS.
    let plain = endpoint.replacen("https://", "http://", 1);
    let channel = match tls {
        Some(tls) => secure(&tune(plain.parse::<Uri>()?.into()).origin(uri), tls),
        None => Channel::Tonic(tune(uri.into()).connect_lazy()),
    };
    let channel = login.around(channel);
    // The library announces the endpoint to the channel, and fails if nobody listens.
    let (announcements, _unread) = mpsc::channel(1);
    let options = ConnectOptions::new().with_require_leader(true);
    Client::connect_with_balanced_channel([plain], Some(options), Ready(channel, announcements)).await
}

fn secure(endpoint: &Endpoint, tls: &ClientTls) -> Channel {
    let host = endpoint.uri().host().unwrap_or_default().trim_matches(['[', ']']);
    let member = Arc::new(Member {
        address: (host.to_owned(), endpoint.uri().port_u16().unwrap_or(443)),
        tls: tls.for_host(host),
        failure: Mutex::default(),
    });
    let dialled = Arc::clone(&member);
    let channel =
        endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| Arc::clone(&dialled).connect()));
    let explained = move |error: tonic::transport::Error| -> BoxError {
        match member.failure.lock().get() {
            Some(failure) => Box::new(Status::unavailable(failure.to_string())),
            None => Box::new(error),
        }
    };
    Channel::Custom(BoxCloneSyncService::new(channel.map_err(explained)))
}

struct Member {
    address: (String, u16),
    tls: ClientTls,
    /// That of the newest connection.
    failure: Mutex<FailureSlot>,
}

impl Member {
    async fn connect(self: Arc<Self>) -> io::Result<TokioIo<Duplex>> {
        *self.failure.lock() = FailureSlot::default();
        let socket = dial(self.address.clone()).await?;
        socket.set_nodelay(true)?;
        let mut stream = self.tls.connect(socket).await?;
        *self.failure.lock() = stream.failure_slot();
        Ok(TokioIo::new(Duplex::new(stream, Buf::default())))
    }
}

/// Hands the library a channel that exists already.
struct Ready(Channel, Sender<Change<Uri, Endpoint>>);

impl BalancedChannelBuilder for Ready {
    type Error = Error;

    fn balanced_channel(self, _: usize) -> Result<(Channel, Sender<Change<Uri, Endpoint>>), Error> {
        Ok((self.0, self.1))
    }
}
