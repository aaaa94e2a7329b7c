//! Explains why a TLS connection to a server has failed, with a hint on how to fix it. The callers add the names
//! of their own options.

use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use rustls::{AlertDescription as Alert, CertificateError, Error};

/// The cause in an [`io::Error`] of a connection to a server.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) struct TlsFailure(pub(crate) Error);

/// Keeps the cause of a late TLS failure. With TLS 1.3, a server refuses our certificate only after the handshake. By
/// then a library has the connection, and it may only report that the connection has closed.
pub(crate) type FailureSlot = Arc<OnceLock<TlsFailure>>;

/// The cause and a hint for a certificate that one of our own checks has refused.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct CertificateRefusal(pub(super) String);

impl TlsFailure {
    /// Whether one side has refused the other's certificate, or has got none.
    pub(crate) fn is_about_certificate(error: &io::Error) -> bool {
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(TlsFailure(Error::InvalidCertificate(_) | Error::NoCertificatesPresented)) => true,
            Some(TlsFailure(Error::AlertReceived(alert))) => hint_for_client_certificate(*alert).is_some(),
            _ => false,
        }
    }

    /// Whether the server has refused this client, as a gate does with a host outside `allow`.
    pub(crate) fn is_denial(error: &io::Error) -> bool {
        let failure = error.get_ref().and_then(|cause| cause.downcast_ref());
        matches!(
            failure,
            Some(TlsFailure(Error::AlertReceived(Alert::AccessDenied)))
        )
    }
}

impl fmt::Display for TlsFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let error = &self.0;
        let hint = match error {
            Error::InvalidCertificate(CertificateError::Other(cause))
                if cause.0.is::<CertificateRefusal>() =>
            {
                return write!(f, "invalid peer certificate: {}", cause.0);
            }
            Error::InvalidCertificate(cause) => Some(hint_for_server_certificate(cause)),
            Error::AlertReceived(Alert::HandshakeFailure | Alert::InsufficientSecurity) => {
                return write!(
                    f,
                    "{error}; the server needs a client certificate, or has no supported key or cipher: use \
                     {USABLE_KEYS}, and ECDHE with AES-GCM"
                );
            }
            Error::AlertReceived(Alert::ProtocolVersion) | Error::PeerIncompatible(_) => {
                Some("the server must offer TLS 1.2 or 1.3")
            }
            Error::AlertReceived(Alert::DecryptError) => Some(
                "the server finds a wrong signature; check that its authority has issued the client certificate",
            ),
            Error::AlertReceived(Alert::AccessDenied) => Some(
                "a gate sends this if its listener's allow does not include this host, and logs the address to add there",
            ),
            Error::AlertReceived(alert) => hint_for_client_certificate(*alert),
            Error::InvalidMessage(_) => Some("check that the server speaks TLS at this port"),
            _ => None,
        };
        write!(f, "{error}")?;
        hint.map_or(Ok(()), |hint| write!(f, "; {hint}"))
    }
}

fn hint_for_server_certificate(cause: &CertificateError) -> &'static str {
    match cause {
        CertificateError::UnknownIssuer => {
            "no trusted authority has issued it: name its authority's file, and let the server send its whole chain"
        }
        CertificateError::BadSignature => {
            "another key has signed it: if its authority was made anew, name the new file"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "connect by a name that it has, or add the name to its subjectAltName"
        }
        _ => "issue the server a certificate without this fault",
    }
}

fn hint_for_client_certificate(alert: Alert) -> Option<&'static str> {
    Some(match alert {
        Alert::CertificateRequired | Alert::NoCertificate => {
            "the server needs a client certificate: name one, and its key"
        }
        Alert::CertificateExpired => "the client certificate has expired: renew it",
        Alert::UnknownCA => {
            "the server doesn't trust the client certificate: use one of an authority that it trusts"
        }
        Alert::BadCertificate
        | Alert::UnsupportedCertificate
        | Alert::CertificateRevoked
        | Alert::CertificateUnknown
        | Alert::CertificateUnobtainable
        | Alert::BadCertificateStatusResponse
        | Alert::BadCertificateHashValue => {
            "the server needs a client certificate that is valid now, allows clientAuth, and is of an authority that it trusts"
        }
        _ => return None,
    })
}

pub(super) const USABLE_KEYS: &str = "RSA of 2048 to 4096 bits, P-256, P-384, P-521 or Ed25519";
