//! Builds and validates the certification path from a server's certificate to a trusted one.
//!
//! rustls can't do that for a server certificate of X.509 version 1 or with `CA:TRUE`. It also never checks the
//! dates and the allowed uses of the trusted certificate. For all other server certificates, rustls must accept
//! the path too.

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error, RootCertStore};
use x509_parser::prelude::X509Certificate;

use super::certificate::{
    check_authority, check_extensions, check_issued_by, check_server, has_name_constraints, is_self_issued,
    is_version_1, parsed, refused,
};
use super::{CertRules, PROVIDER};

/// Finds a valid path from the server's certificate `own` to one of the `trusted` certificates. `sent` are the further
/// certificates that the server has sent.
pub(super) fn find<'a>(
    own: &'a CertificateDer<'a>,
    sent: &'a [CertificateDer<'a>],
    trusted: &'a [CertificateDer<'a>],
    rules: CertRules,
    now: UnixTime,
) -> Result<Vec<X509Certificate<'a>>, Error> {
    let path = vec![parsed(own)?];
    check_server(&path[0], rules, now)?;
    let mut search = PathSearch {
        sent,
        trusted,
        rules,
        now,
        path,
        steps: 0,
    };
    if !trusted.contains(own) {
        search.extend()?;
    }
    Ok(search.path)
}

struct PathSearch<'a> {
    sent: &'a [CertificateDer<'a>],
    trusted: &'a [CertificateDer<'a>],
    rules: CertRules,
    now: UnixTime,
    path: Vec<X509Certificate<'a>>,
    steps: usize,
}

impl<'a> PathSearch<'a> {
    /// Tries each issuer of the path's last certificate. After an error, the path is as before.
    fn extend(&mut self) -> Result<(), Error> {
        let unknown = Error::from(CertificateError::UnknownIssuer);
        let mut cause = unknown.clone();
        for (certificates, is_trusted) in [(self.trusted, true), (self.sent, false)] {
            for issuer in self.issuers_in(certificates) {
                // A server may also send its root certificate of version 1. That copy is skipped.
                if !is_trusted && is_version_1(&issuer) && is_self_issued(&issuer) {
                    continue;
                }
                self.steps += 1;
                if self.steps > STEPS_MAX || self.path.len() == PATH_MAX {
                    return Err(cause);
                }
                self.path.push(issuer);
                match self.check_and_extend(is_trusted) {
                    Ok(()) => return Ok(()),
                    Err(error) if cause == unknown => cause = error,
                    Err(_) => {}
                }
                self.path.pop();
            }
        }
        Err(cause)
    }

    fn issuers_in(&self, certificates: &'a [CertificateDer<'a>]) -> Vec<X509Certificate<'a>> {
        let name = self.path[self.path.len() - 1].issuer().as_raw();
        // A machine has more than a hundred authorities, and a search for bytes costs less than parsing them.
        let finder = memchr::memmem::Finder::new(name);
        certificates
            .iter()
            .filter(|bytes| finder.find(bytes).is_some())
            .filter_map(|bytes| parsed(bytes).ok())
            .filter(|issuer| issuer.subject().as_raw() == name)
            .filter(|issuer| self.path.iter().all(|used| used.as_raw() != issuer.as_raw()))
            .collect()
    }

    /// Checks the issuer that was just added, and completes the path.
    fn check_and_extend(&mut self, is_trusted: bool) -> Result<(), Error> {
        let authorities_below = self.path.len() - 2;
        let issued = &self.path[authorities_below];
        let issuer = &self.path[authorities_below + 1];
        check_issued_by(issued, issuer)?;
        let may_lack_ca_flag = is_trusted
            && match self.rules {
                CertRules::Go => is_version_1(issuer),
                _ if is_version_1(issuer) => is_self_issued(issuer),
                CertRules::Curl | CertRules::Database => matches!(issuer.key_usage(), Ok(Some(_))),
            };
        check_authority(issuer, authorities_below, may_lack_ca_flag, self.now)?;
        if is_trusted {
            return self.confirm();
        }
        check_extensions(issuer)?;
        self.extend()
    }

    /// Lets rustls check the finished path too. Only rustls implements name constraints, so a path that rustls can't
    /// check must have none.
    fn confirm(&self) -> Result<(), Error> {
        let own = &self.path[0];
        if is_version_1(own) || own.is_ca() {
            let cause = "is of version 1 or has CA:TRUE, and its authority has name constraints; issue one of \
                version 3 with CA:FALSE";
            return if self.path[1..].iter().any(has_name_constraints) {
                Err(refused(own, cause))
            } else {
                Ok(())
            };
        }
        let mut path: Vec<CertificateDer<'_>> = self.path.iter().map(|one| one.as_raw().into()).collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(path.pop());
        let algorithms = PROVIDER.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &(&path[0]).try_into()?,
            &roots,
            &path[1..],
            self.now,
            algorithms,
        )
    }
}

/// The most issuers that one search tries. rustls has the same bounds. Beyond them, the certificate is refused.
const STEPS_MAX: usize = 100;
/// The most certificates in a path.
const PATH_MAX: usize = 8;
