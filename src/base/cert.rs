//! The names in a client's TLS certificate. The listener has verified the certificate before they are read.

/// The names in a verified certificate.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClientCert {
    /// The subject's common name; `None` where there is none, or more than one.
    pub(crate) common_name: Option<String>,
    /// The subject's alternative names that are DNS names.
    pub(crate) dns_names: Vec<String>,
    /// The subject's alternative names that are URIs, such as a SPIFFE ID.
    pub(crate) uris: Vec<String>,
}
