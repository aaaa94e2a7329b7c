//! TLS as libpq does it. Its modes check less than other clients do, and it takes certificates that are signed
//! by themselves or have their name only in the subject.

use std::path::PathBuf;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature_with_raw_key};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{ClientFiles, Contents, PROVIDER};

/// What the client checks of the server's certificate. Each level includes the one before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Checked {
    /// The connection is safe only from those who just listen.
    Nothing,
    Origin,
    OriginAndName,
}

/// Reads the files.
pub(crate) fn config(files: &ClientFiles, checked: Checked) -> Result<Arc<ClientConfig>, String> {
    let builder = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_safe_default_protocol_versions()
        .expect("the provider knows the versions that it comes with")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Check::new(files, checked)?));
    let mut config = match files.pair.as_ref().map(own).transpose()? {
        Some((chain, key)) => builder
            .with_client_auth_cert(chain, key)
            .map_err(|error| format!("sslcert: {error}"))?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = files.alpn.into_iter().map(Into::into).collect();
    Ok(Arc::new(config))
}

/// The client's certificate with its chain, and its key.
pub(crate) fn own(
    (certificate, key): &(PathBuf, PathBuf),
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), String> {
    let files = Contents::read(&[("cert_file", certificate.clone()), ("key_file", key.clone())]);
    let pair = files.pair(&PROVIDER).map(|(chain, key, _expiry)| (chain, key));
    pair.map_err(|unfit| unfit.what.replace("cert_file", "sslcert"))
}

pub(super) fn no_check() -> Arc<dyn ServerCertVerifier> {
    Arc::new(Check::new(&ClientFiles::default(), Checked::Nothing).expect("this reads no file"))
}

#[derive(Debug)]
struct Check {
    checked: Checked,
    roots: RootCertStore,
    /// The certificates in `sslrootcert`. A server may show one of them as its own.
    named: Vec<CertificateDer<'static>>,
}

impl Check {
    fn new(files: &ClientFiles, checked: Checked) -> Result<Check, String> {
        let (mut roots, mut named) = (RootCertStore::empty(), Vec::new());
        if checked >= Checked::Origin {
            let (found, source) = match &files.ca {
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
            checked,
            roots,
            named,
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
        let algorithms = PROVIDER.signature_verification_algorithms.all;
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
        if self.checked >= Checked::Origin {
            self.origin(own, chain, now)?;
        }
        if self.checked == Checked::OriginAndName {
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
            &PROVIDER.signature_verification_algorithms,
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
            &PROVIDER.signature_verification_algorithms,
        );
        verify_tls13_signature_with_raw_key(message, &key.into(), signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}

fn parsed(certificate: &[u8]) -> Result<X509Certificate<'_>, Error> {
    let parsed = X509Certificate::from_der(certificate).map(|(_, parsed)| parsed);
    parsed.map_err(|_| CertificateError::BadEncoding.into())
}
