//! The channel of gRPC to one member. It uses our own TLS, because tonic's refuses certificates that etcdctl takes.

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

use super::{Login, chain};
use crate::base::Buf;
use crate::clients::tls::ServiceTls;
use crate::net::{Duplex, FailureSlot, Stream, dial};

/// The client connects with its first request. A member without a leader refuses at once. An `https` endpoint needs
/// `tls`. Requests carry the token of `login`, and `tune` sets the time limits.
pub(crate) async fn client(
    endpoint: &str,
    tls: Option<&ServiceTls>,
    login: &Login,
    tune: fn(Endpoint) -> Endpoint,
) -> Result<Client, Error> {
    let uri: Uri = endpoint.parse()?;
    if uri.scheme() == Some(&Scheme::HTTPS) && tls.is_none() {
        return Err(Error::InvalidArgs(format!("{endpoint} needs TLS")));
    }
    // For `https`, the libraries would want TLS of their own.
    let plain = endpoint.replacen("https://", "http://", 1);
    let tuned = tune(plain.parse::<Uri>()?.into()).origin(uri);
    let channel = login.around(lazy_channel(&tuned, tls));
    // The library announces the endpoint to the channel, and fails if nobody listens.
    let (announcements, _unread) = mpsc::channel(1);
    let options = ConnectOptions::new().with_require_leader(true);
    Client::connect_with_balanced_channel([plain], Some(options), Ready(channel, announcements)).await
}

fn lazy_channel(endpoint: &Endpoint, tls: Option<&ServiceTls>) -> Channel {
    let host = endpoint.uri().host().unwrap_or_default().trim_matches(['[', ']']);
    let usual_port = if tls.is_some() { 443 } else { 80 };
    let member = Arc::new(Member {
        address: (host.to_owned(), endpoint.uri().port_u16().unwrap_or(usual_port)),
        tls: tls.cloned(),
        failure: Mutex::default(),
        contact: Mutex::new(Contact::None),
    });
    let dialled = Arc::clone(&member);
    let channel =
        endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| Arc::clone(&dialled).connect()));
    let explained = channel.map_result(move |answer| match answer {
        Ok(answer) => {
            *member.contact.lock() = Contact::Answered;
            Ok(answer)
        }
        Err(error) => Err(member.explain(error)),
    });
    Channel::Custom(BoxCloneSyncService::new(explained))
}

struct Member {
    address: (String, u16),
    tls: Option<ServiceTls>,
    /// That of the newest connection.
    failure: Mutex<FailureSlot>,
    contact: Mutex<Contact>,
}

/// How far the newest connection has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contact {
    None,
    Connected,
    Answered,
}

impl Member {
    async fn connect(self: Arc<Self>) -> io::Result<TokioIo<Duplex>> {
        *self.failure.lock() = FailureSlot::default();
        *self.contact.lock() = Contact::None;
        let socket = dial(self.address.clone()).await?;
        *self.contact.lock() = Contact::Connected;
        socket.set_nodelay(true)?;
        let stream = match &self.tls {
            Some(tls) => {
                let tls = tls.load().map_err(io::Error::other)?.for_host(&self.address.0);
                let mut stream = tls.connect(socket).await.map_err(of_handshake)?;
                *self.failure.lock() = stream.failure_slot();
                stream
            }
            None => Stream::tcp(socket),
        };
        Ok(TokioIo::new(Duplex::new(stream, Buf::default())))
    }

    fn explain(&self, error: tonic::transport::Error) -> BoxError {
        if let Some(failure) = self.failure.lock().get() {
            return Box::new(Status::unavailable(failure.to_string()));
        }
        if self.tls.is_none() && *self.contact.lock() == Contact::Connected {
            let cure = "if this member has TLS, write etcds:// for a lock, and https:// for the marks";
            return Box::new(Status::unavailable(format!("{}; {cure}", chain(&error))));
        }
        Box::new(error)
    }
}

/// A member without TLS closes the connection without an answer.
fn of_handshake(error: io::Error) -> io::Error {
    let cure = "if this member has no TLS, write etcd:// for a lock, and http:// for the marks";
    match error.kind() {
        kind @ (io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) => {
            io::Error::new(kind, format!("{error} ({cure})"))
        }
        _ => error,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_https_endpoint_is_never_used_without_tls() {
        let made = client("https://127.0.0.1:1", None, &Login::new(None), |usual| usual).await;
        assert!(matches!(made, Err(Error::InvalidArgs(_))));
    }
}
