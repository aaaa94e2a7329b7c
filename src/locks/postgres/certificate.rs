//! TLS as libpq does it. Its modes check less than other clients do, and it takes certificates that are signed
//! by themselves or have their name only in the subject.

use std::path::PathBuf;
use std::sync::Arc;

use ring::digest;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature_with_raw_key};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::locks::sql::tls::{Mode, Tls};
use crate::net::Contents;

/// Reads the files. A login does that each time, so that it gets renewed certificates.
pub(super) fn config(tls: &Tls) -> Result<Arc<ClientConfig>, String> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider knows the versions that it comes with")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Check::new(tls)?));
    let mut config = match tls.pair.as_ref().map(own).transpose()? {
        Some((chain, key)) => builder
            .with_client_auth_cert(chain, key)
            .map_err(|error| format!("sslcert: {error}"))?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"postgresql".into()];
    Ok(Arc::new(config))
}

/// The client's certificate with its chain, and its key.
pub(super) fn own(
    (certificate, key): &(PathBuf, PathBuf),
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), String> {
    let files = Contents::read(&[("cert_file", certificate.clone()), ("key_file", key.clone())]);
    let pair = files.pair(&provider()).map(|(chain, key, _expiry)| (chain, key));
    pair.map_err(|unfit| unfit.what.replace("cert_file", "sslcert"))
}

/// What binds a SCRAM login to this certificate (RFC 5929). `None` if its signature has no single hash.
pub(super) fn end_point(certificate: &[u8]) -> Option<Vec<u8>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let hash = match &*parsed.signature_algorithm.algorithm.to_id_string() {
        // RSA with MD5, SHA-1 or SHA-256, and ECDSA with SHA-1 or SHA-256.
        "1.2.840.113549.1.1.4" | "1.2.840.113549.1.1.5" | "1.2.840.113549.1.1.11" => &digest::SHA256,
        "1.2.840.10045.4.1" | "1.2.840.10045.4.3.2" => &digest::SHA256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => &digest::SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(hash, certificate).as_ref().to_vec())
}

#[derive(Debug)]
struct Check {
    mode: Mode,
    roots: RootCertStore,
    /// The certificates in `sslrootcert`. A server may show one of them as its own.
    named: Vec<CertificateDer<'static>>,
    provider: Arc<CryptoProvider>,
}

impl Check {
    fn new(tls: &Tls) -> Result<Check, String> {
        let (mut roots, mut named) = (RootCertStore::empty(), Vec::new());
        if tls.mode >= Mode::VerifyCa {
            let (found, source) = match &tls.authorities {
                Some(path) => {
                    let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
                    named = read.map_err(|error| format!("sslrootcert: {}: {error}", path.display()))?;
                    (named.clone(), path.display().to_string())
                }
                None => (
                    rustls_native_certs::load_native_certs().certs,
                    "this machine".into(),
                ),
            };
            if roots.add_parsable_certificates(found).0 == 0 {
                return Err(format!(
                    "{source} has no certificate of an authority; name a file in PEM with sslrootcert=FILE"
                ));
            }
        }
        Ok(Check {
            mode: tls.mode,
            roots,
            named,
            provider: provider(),
        })
    }

    fn origin(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.named.contains(own) {
            let is_valid = parsed(own)?.validity().is_valid();
            return is_valid.then_some(()).ok_or(CertificateError::Expired.into());
        }
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&own.try_into()?, &self.roots, chain, now, algorithms)
    }

    fn name(&self, own: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
        let certificate = parsed(own)?;
        let subject = certificate.subject().iter_common_name().next();
        let subject = subject.and_then(|subject| subject.as_str().ok());
        let has_only_subject = matches!(certificate.subject_alternative_name(), Ok(None));
        if has_only_subject
            && !self.named.is_empty()
            && subject.is_some_and(|it| it.eq_ignore_ascii_case(&name.to_str()))
        {
            return Ok(());
        }
        verify_server_name(&ParsedCertificate::try_from(own)?, name)
    }
}

impl ServerCertVerifier for Check {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.mode >= Mode::VerifyCa {
            self.origin(own, chain, now)?;
        }
        if self.mode == Mode::VerifyFull {
            self.name(own, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(
            message,
            own,
            signature,
            &self.provider.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // rustls can't read certificates of version 1, which `openssl x509 -req` makes.
        let certificate = parsed(own)?;
        let (key, algorithms) = (
            certificate.public_key().raw,
            &self.provider.signature_verification_algorithms,
        );
        verify_tls13_signature_with_raw_key(message, &key.into(), signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}

fn parsed(certificate: &[u8]) -> Result<X509Certificate<'_>, Error> {
    let parsed = X509Certificate::from_der(certificate).map(|(_, parsed)| parsed);
    parsed.map_err(|_| CertificateError::BadEncoding.into())
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
