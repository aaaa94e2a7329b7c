//! The TLS certificate for the listeners that `init` writes. The jobs (the gate's clients) must reach the gate by an
//! address or a name that this certificate has, so this file finds out which one they can use.

use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;

use rustls::client::verify_server_name;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::server::ParsedCertificate;

use super::{Yaml, absolute_path, yaml};

pub(crate) struct GateTls {
    /// The value of a listener's key `tls`.
    pub(super) keys: Yaml,
    /// The host name that the jobs must use. `None` if the certificate has the gate's IP address.
    pub(super) name: Option<String>,
}

impl GateTls {
    /// Reads the certificate of a gate that the jobs reach at `ip`.
    pub(crate) fn read(cert: &Path, key: &Path, ip: IpAddr) -> io::Result<GateTls> {
        let keys = yaml! { cert_file: absolute_path(cert)?, key_file: absolute_path(key)? };
        let certificate = CertificateDer::from_pem_file(cert).map_err(io::Error::other)?;
        let parsed = ParsedCertificate::try_from(&certificate).map_err(io::Error::other)?;
        if verify_server_name(&parsed, &ip.into()).is_ok() {
            return Ok(GateTls { keys, name: None });
        }
        // A host often resolves its own name only to a loopback address.
        let leads_here = |name: &String| {
            let mut addresses = (&**name, 0).to_socket_addrs().into_iter().flatten();
            addresses.any(|address| address.ip() == ip || address.ip().is_loopback() && name != "localhost")
        };
        match crate::net::names(&certificate)
            .dns_names
            .into_iter()
            .find(leads_here)
        {
            None => Err(io::Error::other(format!(
                "the certificate needs the address {ip}, or a name that leads there"
            ))),
            name => Ok(GateTls { keys, name }),
        }
    }
}
