//! TLS to a gate: with a check of its certificate, or without one if the URL says so.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme};

use crate::hold::tls_options::TlsOptions;
use crate::net::{ClientFiles, ClientTls, Session, Stream};

pub(super) enum Connector {
    Checking(ClientTls),
    Trusting(Arc<ClientConfig>, ServerName<'static>),
}

/// Takes every certificate. The connection is then safe only from those who just listen.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl Connector {
    pub(super) fn load(options: &TlsOptions, alpn: &'static str, name: &str) -> Result<Connector, String> {
        if !options.checks_certificate {
            let mut config = trusting(options.pair.as_ref())
                .map_err(|error| format!("the client certificate or its key can't be used: {error}"))?;
            config.alpn_protocols = vec![alpn.into()];
            let name = ServerName::try_from(name.to_owned()).map_err(|error| error.to_string())?;
            return Ok(Connector::Trusting(Arc::new(config), name));
        }
        let usual = || std::env::var_os("SSL_CERT_FILE").map(Into::into);
        let files = ClientFiles {
            ca: options.ca.clone().or_else(usual),
            pair: options.pair.clone(),
            alpn: Some(alpn),
        };
        let tls = ClientTls::load(files, name).map_err(|error| error.to_string())?;
        Ok(Connector::Checking(tls))
    }

    pub(super) async fn upgrade(&self, stream: Stream) -> io::Result<Stream> {
        match self {
            Connector::Checking(tls) => tls.upgrade(stream).await,
            Connector::Trusting(config, name) => {
                let socket = stream.into_tcp().ok_or(io::ErrorKind::Unsupported)?;
                let tls =
                    ClientConnection::new(Arc::clone(config), name.clone()).map_err(io::Error::other)?;
                Ok(Stream::tls(Session::open(socket, tls.into()).await?))
            }
        }
    }
}

fn trusting(pair: Option<&(PathBuf, PathBuf)>) -> Result<ClientConfig, Box<dyn std::error::Error>> {
    let provider = ring::default_provider();
    let verifier = AnyCertificate(provider.signature_verification_algorithms);
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let Some((cert, key)) = pair else {
        return Ok(builder.with_no_client_auth());
    };
    let chain = CertificateDer::pem_file_iter(cert)?.collect::<Result<_, _>>()?;
    Ok(builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(key)?)?)
}

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
