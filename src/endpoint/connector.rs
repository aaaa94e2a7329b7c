//! TLS to a gate: with a check of its certificate, or without one if the URL says so.

use std::io;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

use super::UrlError;
use super::tls_options::TlsOptions;
use crate::net::as_libpq::{self, Checked};
use crate::net::{ClientFiles, ClientTls, Session, Stream, Watched};

pub(super) enum Connector {
    Checking(ClientTls),
    /// The configuration is that of the start, for a time when the files can't be used.
    Trusting(ClientFiles, Arc<ClientConfig>, ServerName<'static>),
}

impl Connector {
    pub(super) fn load(options: &TlsOptions, alpn: &'static str, name: &str) -> Result<Connector, UrlError> {
        let usual = || std::env::var_os("SSL_CERT_FILE").map(Into::into);
        let files = ClientFiles {
            ca: options.ca.clone().or_else(usual),
            pair: options.pair.clone(),
            alpn: Some(alpn),
        };
        if !options.checks_certificate {
            let config = as_libpq::config(&files, Checked::Nothing)?;
            let name = ServerName::try_from(name.to_owned()).map_err(|_| UrlError::ServerName)?;
            return Ok(Connector::Trusting(files, config, name));
        }
        let tls = match options.waives_name {
            true => ClientTls::load_for_any_name(files, name),
            false => ClientTls::load(files, name),
        };
        Ok(Connector::Checking(tls.map_err(UrlError::TlsFile)?))
    }

    /// Reads the files again, because a job can outlast its certificate.
    pub(super) async fn upgrade(&self, stream: Stream) -> io::Result<Stream> {
        match self {
            Connector::Checking(tls) => {
                tls.refresh();
                tls.upgrade(stream).await
            }
            Connector::Trusting(files, first, name) => {
                let config = as_libpq::config(files, Checked::Nothing).unwrap_or_else(|_| Arc::clone(first));
                let socket = stream.into_tcp().ok_or(io::ErrorKind::Unsupported)?;
                let tls = ClientConnection::new(config, name.clone()).map_err(io::Error::other)?;
                Ok(Stream::tls(Session::open(socket, tls.into()).await?))
            }
        }
    }
}
