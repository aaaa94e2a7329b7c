//! The checks of a single X.509 certificate in a server's chain: its dates, its allowed uses, its key and its
//! signature. `chain.rs` applies them along the chain, because rustls alone refuses many certificates of private
//! networks.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, OtherError};
use x509_parser::asn1_rs::Any;
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate, X509Error, X509Version};
use x509_parser::public_key::PublicKey;

use super::{CertRules, PROVIDER};
use crate::net::tls_failure::{CertificateRefusal, USABLE_KEYS};

pub(super) fn parsed(certificate: &[u8]) -> Result<X509Certificate<'_>, Error> {
    match X509Certificate::from_der(certificate) {
        Ok(([], parsed)) => Ok(parsed),
        _ => Err(CertificateError::BadEncoding.into()),
    }
}

/// Checks that `own`, the leaf certificate, may be used by a server.
pub(super) fn check_server(own: &X509Certificate<'_>, rules: CertRules, now: UnixTime) -> Result<(), Error> {
    check_extensions(own)?;
    check_dates_and_purpose(own, now)?;
    if rules == CertRules::Go {
        return Ok(());
    }
    let usage = own.key_usage().map_err(malformed)?.map(|usage| usage.value);
    let is_for_tls =
        usage.is_none_or(|it| it.digital_signature() || it.key_encipherment() || it.key_agreement());
    let is_of_other_type = own.iter_extensions().any(
        |extension| matches!(extension.parsed_extension(), ParsedExtension::NSCertType(kind) if !kind.ssl_server()),
    );
    let cause =
        "is not meant for a server; issue one with the keyUsage digitalSignature, and without nsCertType";
    ensure(is_for_tls && !is_of_other_type, own, cause)
}

/// Checks that the issuer may issue certificates. That normally needs `CA:TRUE`, which old root certificates lack.
pub(super) fn check_authority(
    issuer: &X509Certificate<'_>,
    authorities_below: usize,
    may_lack_ca_flag: bool,
    now: UnixTime,
) -> Result<(), Error> {
    check_dates_and_purpose(issuer, now)?;
    let constraints = issuer
        .basic_constraints()
        .map_err(malformed)?
        .map(|constraints| constraints.value);
    let usage = issuer.key_usage().map_err(malformed)?;
    let may_sign = constraints.map_or(may_lack_ca_flag, |constraints| constraints.ca)
        && usage.is_none_or(|usage| usage.value.key_cert_sign());
    ensure(
        may_sign,
        issuer,
        "may not issue certificates; use an authority with CA:TRUE and the keyUsage keyCertSign",
    )?;
    let below_max = constraints.and_then(|constraints| constraints.path_len_constraint);
    let cause = "has more authorities below it than its pathlen allows; use a shorter chain";
    ensure(
        below_max.is_none_or(|max| authorities_below <= max as usize),
        issuer,
        cause,
    )
}

/// Refuses critical extensions that are unknown.
pub(super) fn check_extensions(certificate: &X509Certificate<'_>) -> Result<(), Error> {
    if is_version_1(certificate) {
        return Ok(());
    }
    ParsedCertificate::try_from(&CertificateDer::from(certificate.as_raw())).map(drop)
}

fn check_dates_and_purpose(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let from = certificate.validity().not_before;
    let until = certificate.validity().not_after;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now > until.timestamp() {
        return Err(refused(certificate, &format!("expired on {until}; renew it")));
    }
    if now < from.timestamp() {
        return Err(refused(
            certificate,
            &format!("is not valid before {from}; check this machine's clock"),
        ));
    }
    let purposes = certificate.extended_key_usage().map_err(malformed)?;
    let is_for_servers =
        purposes.is_none_or(|it| it.value.server_auth || (it.value.any && certificate.is_ca()));
    ensure(
        is_for_servers,
        certificate,
        "is not meant for a server; issue one with the extendedKeyUsage serverAuth",
    )
}

/// Refuses an unsupported key. This only improves the error: with such a key, every signature would count as wrong.
pub(super) fn check_key(certificate: &X509Certificate<'_>) -> Result<(), Error> {
    let mut algorithms = PROVIDER.signature_verification_algorithms.all.iter();
    let cause = match certificate.public_key().parsed() {
        Ok(PublicKey::RSA(key)) if key.key_size() < 2040 => {
            format!("an RSA key of only {} bits", key.key_size())
        }
        _ if algorithms.any(|algorithm| fits_public_key(*algorithm, certificate)) => return Ok(()),
        _ => "a kind of key that is not supported".to_owned(),
    };
    Err(refused(certificate, &format!("has {cause}; use {USABLE_KEYS}")))
}

/// Verifies that the key of `issuer` has signed the certificate `own`.
pub(super) fn check_issued_by(own: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> Result<(), Error> {
    check_key(issuer)?;
    let message = own.tbs_certificate.as_ref();
    let named = der_content(own.as_raw()).and_then(|parts| der_content(parts.get(message.len()..)?));
    if own.signature_algorithm != own.tbs_certificate.signature {
        return Err(CertificateError::BadEncoding.into());
    }
    let algorithms = PROVIDER.signature_verification_algorithms.all.iter().copied();
    let algorithms = algorithms.filter(|algorithm| Some(algorithm.signature_alg_id().as_ref()) == named);
    let unknown = "has a kind of signature that is not supported; sign it with SHA-256 or SHA-384";
    check_signature(algorithms, issuer, message, &own.signature_value.data)
        .ok_or_else(|| refused(own, unknown))?
}

/// Verifies a signature. `None` if none of the algorithms fits the signer's key.
pub(super) fn check_signature(
    mut algorithms: impl Iterator<Item = &'static dyn SignatureVerificationAlgorithm>,
    signer: &X509Certificate<'_>,
    message: &[u8],
    signature: &[u8],
) -> Option<Result<(), Error>> {
    let algorithm = algorithms.find(|algorithm| fits_public_key(*algorithm, signer))?;
    let checked =
        algorithm.verify_signature(&signer.public_key().subject_public_key.data, message, signature);
    Some(checked.map_err(|_| CertificateError::BadSignature.into()))
}

fn fits_public_key(
    algorithm: &dyn SignatureVerificationAlgorithm,
    certificate: &X509Certificate<'_>,
) -> bool {
    der_content(certificate.public_key().raw).and_then(der_content)
        == Some(algorithm.public_key_alg_id().as_ref())
}

/// The first value in these bytes of DER, without its tag and length.
fn der_content(bytes: &[u8]) -> Option<&[u8]> {
    Any::from_der(bytes).ok().map(|(_, value)| value.data)
}

pub(super) fn is_version_1(certificate: &X509Certificate<'_>) -> bool {
    certificate.version() == X509Version::V1 && certificate.extensions().is_empty()
}

pub(super) fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}

pub(super) fn has_name_constraints(certificate: &X509Certificate<'_>) -> bool {
    !matches!(certificate.name_constraints(), Ok(None))
}

/// The error for a refused certificate. `cause` continues a sentence that begins with the certificate's subject.
pub(super) fn refused(certificate: &X509Certificate<'_>, cause: &str) -> Error {
    let subject: String = certificate
        .subject()
        .to_string()
        .chars()
        .take(SUBJECT_CHARS_MAX)
        .collect();
    CertificateError::Other(OtherError(Arc::new(CertificateRefusal(format!(
        "{subject:?} {cause}"
    )))))
    .into()
}

fn ensure(holds: bool, certificate: &X509Certificate<'_>, cause: &str) -> Result<(), Error> {
    if holds {
        Ok(())
    } else {
        Err(refused(certificate, cause))
    }
}

fn malformed(_: X509Error) -> Error {
    CertificateError::BadEncoding.into()
}

const SUBJECT_CHARS_MAX: usize = 80;
