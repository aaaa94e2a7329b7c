//! The certificates of a login to PostgreSQL.

use std::sync::Arc;

use ring::digest;
use rustls::ClientConfig;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::clients::tls::{Mode, Tls};
use crate::net::ClientFiles;
use crate::net::as_libpq::{self, Checked};

/// Reads the files. A login does that each time, so that it gets renewed certificates.
pub(super) fn config(tls: &Tls) -> Result<Arc<ClientConfig>, String> {
    let checked = match tls.mode {
        Mode::VerifyFull => Checked::OriginAndName,
        Mode::VerifyCa => Checked::Origin,
        Mode::Disable | Mode::Allow | Mode::Prefer | Mode::Require => Checked::Nothing,
    };
    let files = ClientFiles {
        ca: tls.authorities.clone(),
        pair: tls.pair.clone(),
        alpn: Some("postgresql"),
    };
    as_libpq::config(&files, checked)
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
