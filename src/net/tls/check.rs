//! The verifier for a server's certificate, when fencegate is the TLS client.
//!
//! It follows the rules of the service's own client, such as curl, psql or kubectl. The rules of rustls are made
//! for the public web, and refuse many certificates of private networks.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, PeerMisbehaved, RootCertStore, SignatureScheme};
use x509_parser::prelude::{GeneralName, X509Certificate};

use super::certificate::{check_key, check_signature, has_name_constraints, parsed, refused};
use super::files::{FileContents, system_authorities};
use super::{CertRules, PROVIDER, TlsFileError, chain};

/// How much the client verifies of the server's certificate. Each level includes the one before.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum VerifyLevel {
    /// The connection is protected only against passive eavesdropping.
    Nothing,
    /// The certificate must come from a trusted authority.
    Origin,
    /// The certificate must also be valid for the server's name.
    OriginAndName,
}

#[derive(Clone, Debug)]
pub(crate) struct CertVerifier {
    rules: CertRules,
    level: VerifyLevel,
    /// The trusted certificates. A server may also show one of these as its own.
    trusted: Arc<[CertificateDer<'static>]>,
    /// Whether the user has named the trusted certificates. Otherwise they are those of the machine.
    has_ca_file: bool,
    /// Whether the public authorities that are built into the program are trusted too.
    trusts_built_in: bool,
}

impl CertVerifier {
    /// Trusts the `ca_file` of the contents, or else the machine's authorities.
    pub(crate) fn new(
        contents: &FileContents,
        rules: CertRules,
        level: VerifyLevel,
    ) -> Result<CertVerifier, TlsFileError> {
        let has_ca_file = contents.get("ca_file").is_some();
        let trusted = match level {
            VerifyLevel::Nothing => Vec::new(),
            _ if has_ca_file => contents.trusted(rules)?,
            _ => system_authorities()?,
        };
        Ok(CertVerifier {
            rules,
            level,
            trusted: trusted.into(),
            has_ca_file,
            trusts_built_in: false,
        })
    }

    /// Also trusts the public authorities that are built into the program, so the machine needs none.
    pub(crate) fn with_built_in(
        contents: &FileContents,
        rules: CertRules,
        level: VerifyLevel,
    ) -> Result<CertVerifier, TlsFileError> {
        let check = match CertVerifier::new(contents, rules, level) {
            Err(_) if contents.get("ca_file").is_none() => {
                CertVerifier::new(contents, rules, VerifyLevel::Nothing)?
            }
            check => check?,
        };
        Ok(CertVerifier {
            level,
            trusts_built_in: true,
            ..check
        })
    }

    /// Checks that the server's certificate is valid for `name`. `path` begins with that certificate.
    fn name(&self, path: &[X509Certificate<'_>], name: &ServerName<'_>) -> Result<(), Error> {
        let own = &path[0];
        let listed = own
            .subject_alternative_name()
            .map_err(|_| rustls::CertificateError::BadEncoding)?;
        // For a host name, libpq and MySQL still check the subject if the alternative names are only IP addresses.
        let ignores_addresses = self.rules == CertRules::Database && matches!(name, ServerName::DnsName(_));
        let replaces_subject = |listed: &GeneralName<'_>| match listed {
            GeneralName::DNSName(_) | GeneralName::Invalid(..) => true,
            GeneralName::IPAddress(_) => !ignores_addresses,
            _ => false,
        };
        if listed.is_some_and(|listed| listed.value.general_names.iter().any(replaces_subject)) {
            return verify_server_name(
                &ParsedCertificate::try_from(&CertificateDer::from(own.as_raw()))?,
                name,
            );
        }
        // Under name constraints the subject doesn't count, because the constraints were never checked against it.
        let subject_counts =
            self.rules != CertRules::Go && self.has_ca_file && !path.iter().any(has_name_constraints);
        // Of several common names, libpq reads the first and curl the last.
        let mut common = own.subject().iter_common_name();
        let common = if self.rules == CertRules::Curl {
            common.last()
        } else {
            common.next()
        };
        if subject_counts
            && common.is_some_and(|common| common.as_str().is_ok_and(|common| covers(common, name)))
        {
            return Ok(());
        }
        let name = name.to_str();
        Err(refused(
            own,
            &format!("is not valid for name {name:?}; issue one with this name in its subjectAltName"),
        ))
    }
}

impl ServerCertVerifier for CertVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        check_key(&parsed(own)?)?;
        if self.level >= VerifyLevel::Origin {
            match chain::find(own, sent, &self.trusted, self.rules, now) {
                Ok(path) if self.level == VerifyLevel::OriginAndName => self.name(&path, name)?,
                Ok(_) => {}
                Err(_) if self.trusts_built_in && is_issued_by_built_in_ca(own, sent, now) => {
                    verify_server_name(&own.try_into()?, name)?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // The function of rustls for this can't read a certificate of X.509 version 1.
        let mut schemes = PROVIDER.signature_verification_algorithms.mapping.iter();
        let (_, algorithms) = schemes
            .find(|(scheme, _)| *scheme == signed.scheme)
            .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
        check_signature(
            algorithms.iter().copied(),
            &parsed(own)?,
            message,
            signed.signature(),
        )
        .ok_or(rustls::CertificateError::BadSignature)??;
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let own = parsed(own)?;
        let algorithms = &PROVIDER.signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &own.public_key().raw.into(), signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}

/// Whether a common name matches `name`. A `*` stands for the first label of a host name, if at least two more
/// follow.
fn covers(common_name: &str, name: &ServerName<'_>) -> bool {
    let text = name.to_str();
    match (common_name.strip_prefix("*."), name, text.split_once('.')) {
        (Some(domain), ServerName::DnsName(_), Some((_, rest))) => {
            domain.contains('.') && domain.eq_ignore_ascii_case(rest)
        }
        _ => common_name.eq_ignore_ascii_case(&text),
    }
}

/// Whether one of the built-in public authorities has issued the certificate.
fn is_issued_by_built_in_ca(own: &CertificateDer<'_>, sent: &[CertificateDer<'_>], now: UnixTime) -> bool {
    let roots: RootCertStore = webpki_roots::TLS_SERVER_ROOTS.iter().cloned().collect();
    let algorithms = PROVIDER.signature_verification_algorithms.all;
    ParsedCertificate::try_from(own)
        .and_then(|own| verify_server_cert_signed_by_trust_anchor(&own, &roots, sent, now, algorithms))
        .is_ok()
}
