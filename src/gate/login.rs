//! Decides who gets in, by a listener's `allow` and `clients`. This comes before the admission, so a stranger's token
//! does nothing. A protocol only extracts the login, and writes the refusal in its own form.

use std::net::IpAddr;
use std::sync::Arc;

use super::{Gate, Protocol};
use crate::base::clock::wall_ms;
use crate::config::{Client, Comparison};
use crate::observe::paced;
use crate::report::LoginKind;
use crate::wire::login::{Flaw, Login};

/// Why a client doesn't get in.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LoginFailure<'g> {
    /// Its address is not in `allow`.
    Host,
    Flawed(Flaw),
    /// No client has this user, access key or token.
    Unknown,
    /// The user or the access key is that of this client.
    WrongSecret(&'g Client),
}

impl<P: Protocol> Gate<P> {
    /// The first entry of `clients` that has this login.
    #[inline]
    pub(crate) fn client_with(&self, login: &Login<'_>) -> Result<&Arc<Client>, LoginFailure<'_>> {
        let now = || (wall_ms() / 1000).cast_signed();
        match login {
            Login::Signature(signature) if signature.is_for_s3() => signature.check_time(now())?,
            Login::Signature(_) => {
                return Err(Flaw::Malformed("the signature is for another service than s3").into());
            }
            Login::UrlOfVersion2(url) => url.check_time(now())?,
            Login::Password { .. } | Login::Basic(_) | Login::Bearer(_) => {}
        }
        let mut failure = LoginFailure::Unknown;
        for client in &self.listener.access.clients {
            match client.compare(login) {
                Comparison::Same => return Ok(client),
                Comparison::WrongSecret => failure = LoginFailure::WrongSecret(client),
                Comparison::Other => {}
            }
        }
        Err(failure)
    }

    pub(crate) fn login_kinds(&self) -> Vec<LoginKind> {
        let mut kinds = vec![LoginKind::S3, LoginKind::Password, LoginKind::Bearer];
        kinds.retain(|kind| {
            self.listener
                .access
                .clients
                .iter()
                .any(|client| client.kind == *kind)
        });
        kinds
    }

    pub(crate) fn takes_host(&self, ip: IpAddr) -> bool {
        let hosts = self.listener.access.hosts.as_ref();
        hosts.is_none_or(|hosts| hosts.fits_address(ip))
    }

    /// Counts and logs a failure. The log has no text of the client, because even a user's name may be a password.
    #[cold]
    pub(crate) fn note_failed_login(&self, failure: LoginFailure<'_>, client: IpAddr) {
        let listener = &*self.listener.name;
        let reason = failure.word();
        let detail = failure.detail();
        self.metrics.count_failed_login(listener, reason);
        // Each line has a pace of its own. Many clients first try without a login, and must not hide the others.
        match failure {
            LoginFailure::Host => paced!(warn, listener, %client, reason, detail, "{FAILED}"),
            LoginFailure::Flawed(Flaw::Missing) => paced!(info, listener, %client, reason, "{FAILED}"),
            LoginFailure::WrongSecret(Client { name, .. }) => {
                paced!(warn, listener, %client, reason, client_login = &**name, "{FAILED}");
            }
            LoginFailure::Flawed(_) | LoginFailure::Unknown => {
                paced!(warn, listener, %client, reason, detail, "{FAILED}");
            }
        }
    }
}

impl LoginFailure<'_> {
    /// For the metric, the log and `Fencegate-Login`.
    pub(crate) fn word(self) -> &'static str {
        match self {
            LoginFailure::Host => "host",
            LoginFailure::Unknown | LoginFailure::WrongSecret(_) => "wrong",
            LoginFailure::Flawed(Flaw::Missing) => crate::wire::report::NO_LOGIN,
            LoginFailure::Flawed(Flaw::Malformed(_)) => "malformed",
            LoginFailure::Flawed(Flaw::Unsigned) => "unsigned",
            LoginFailure::Flawed(Flaw::Skewed | Flaw::Expired) => "time",
        }
    }

    pub(crate) fn detail(self) -> &'static str {
        match self {
            LoginFailure::Host => "the listener's allow does not include this address",
            LoginFailure::Unknown | LoginFailure::WrongSecret(_) => {
                "none of the listener's clients has this login"
            }
            LoginFailure::Flawed(Flaw::Missing) => "this listener needs a login",
            LoginFailure::Flawed(Flaw::Malformed(cure)) => cure,
            LoginFailure::Flawed(Flaw::Unsigned) => {
                "the signature must cover Host and all x-amz- fields, and Connection must name no signed field"
            }
            LoginFailure::Flawed(Flaw::Skewed) => {
                "the signature's time is more than 15 minutes from the gate's; correct the clocks"
            }
            LoginFailure::Flawed(Flaw::Expired) => "the presigned URL has expired",
        }
    }
}

impl From<Flaw> for LoginFailure<'_> {
    fn from(flaw: Flaw) -> Self {
        LoginFailure::Flawed(flaw)
    }
}

/// Why a reader's request is refused.
pub(crate) const ONLY_READS: &str = "this login may only read";
const FAILED: &str = "a login has failed";
