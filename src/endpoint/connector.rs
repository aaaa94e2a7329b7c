//! Does the TLS handshake with the host of a URL. The server's certificate is checked, unless the URL turns that off.

use std::io;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

use super::UrlError;
use super::tls_options::UrlTlsOptions;
use crate::net::as_libpq::{self, VerifyLevel};
use crate::net::{ClientTls, ClientTlsFiles, NetStream, TlsSession, WatchedFiles};

pub(super) enum EndpointConnector {
    Checking(ClientTls),
    /// Accepts any certificate. While the TLS files can't be loaded, the configuration from the first load is used.
    Trusting(ClientTlsFiles, Arc<ClientConfig>, ServerName<'static>),
}

impl EndpointConnector {
    pub(super) fn load(
        options: &UrlTlsOptions,
        alpn: &'static str,
        name: &str,
    ) -> Result<EndpointConnector, UrlError> {
        let usual = || std::env::var_os("SSL_CERT_FILE").map(Into::into);
        let files = ClientTlsFiles {
            ca: options.ca.clone().or_else(usual),
            pair: options.pair.clone(),
            alpn: Some(alpn),
        };
        if !options.checks_certificate {
            let config = as_libpq::config(&files, VerifyLevel::Nothing)?;
            let name = ServerName::try_from(name.to_owned()).map_err(|_| UrlError::ServerName)?;
            return Ok(EndpointConnector::Trusting(files, config, name));
        }
        let tls = match options.waives_name {
            true => ClientTls::load_for_any_name(files, name),
            false => ClientTls::load(files, name),
        };
        Ok(EndpointConnector::Checking(tls.map_err(UrlError::TlsFile)?))
    }

    /// Does the handshake. It reads the files again, because the process can run for longer than a certificate is valid.
    pub(super) async fn upgrade(&self, stream: NetStream) -> io::Result<NetStream> {
        match self {
            EndpointConnector::Checking(tls) => {
                tls.refresh();
                tls.upgrade(stream).await
            }
            EndpointConnector::Trusting(files, first, name) => {
                let config =
                    as_libpq::config(files, VerifyLevel::Nothing).unwrap_or_else(|_| Arc::clone(first));
                let socket = stream.into_tcp().ok_or(io::ErrorKind::Unsupported)?;
                let tls = ClientConnection::new(config, name.clone()).map_err(io::Error::other)?;
                Ok(NetStream::tls(TlsSession::open(socket, tls.into()).await?))
            }
        }
    }
}
