//! Authenticates clients by a listener's `allow` (addresses) and `clients` (logins).
//!
//! This check runs before any token is compared, so an unknown client can't lock others out with a high token. A
//! protocol only extracts the login from its request, and writes the refusal in its own format.

use std::net::IpAddr;
use std::sync::Arc;

use super::{Gate, Protocol};
use crate::base::clock::wall_ms;
use crate::config::{AllowedClient, LoginMatch};
use crate::observe::paced;
use crate::report::LoginKind;
use crate::wire::login::{HttpLogin, HttpLoginError};

/// Why a client is not let in.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LoginFailure<'g> {
    /// The client's address is not in `allow`.
    HostNotAllowed,
    Invalid(HttpLoginError),
    /// No client has this user, access key or token.
    Unknown,
    /// The user or the access key belongs to this client, but the secret is wrong.
    WrongSecret(&'g AllowedClient),
}

impl<P: Protocol> Gate<P> {
    /// The first entry of `clients` that has this login.
    #[inline]
    pub(crate) fn find_client(&self, login: &HttpLogin<'_>) -> Result<&Arc<AllowedClient>, LoginFailure<'_>> {
        let now = || (wall_ms() / 1000).cast_signed();
        match login {
            HttpLogin::Signature(signature) if signature.is_for_s3() => signature.check_time(now())?,
            HttpLogin::Signature(_) => {
                return Err(HttpLoginError::Malformed("the signature is for another service than s3").into());
            }
            HttpLogin::SigV2Url(url) => url.check_time(now())?,
            HttpLogin::Password { .. } | HttpLogin::Basic(_) | HttpLogin::Bearer(_) => {}
        }
        let mut failure = LoginFailure::Unknown;
        for client in &self.listener.access.clients {
            match client.compare(login) {
                LoginMatch::Same => return Ok(client),
                LoginMatch::WrongSecret => failure = LoginFailure::WrongSecret(client),
                LoginMatch::Other => {}
            }
        }
        Err(failure)
    }

    /// The kinds of logins that at least one of the listener's `clients` has.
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

    pub(crate) fn allows_host(&self, ip: IpAddr) -> bool {
        let hosts = self.listener.access.hosts.as_ref();
        hosts.is_none_or(|hosts| hosts.fits_address(ip))
    }

    /// Counts and logs a failed login. The log gets no text that the client has sent, because even a user name may be
    /// a password.
    #[cold]
    pub(crate) fn record_failed_login(&self, failure: LoginFailure<'_>, client: IpAddr) {
        let listener = &*self.listener.name;
        let reason = failure.label();
        let detail = failure.detail();
        self.metrics.count_failed_login(listener, reason);
        // Each call site has its own rate limit. Many clients first try without a login, and those lines must not crowd
        // out the other failures.
        match failure {
            LoginFailure::HostNotAllowed => paced!(warn, listener, %client, reason, detail, "{FAILED}"),
            LoginFailure::Invalid(HttpLoginError::Missing) => {
                paced!(info, listener, %client, reason, "{FAILED}")
            }
            LoginFailure::WrongSecret(AllowedClient { name, .. }) => {
                paced!(warn, listener, %client, reason, client_login = &**name, "{FAILED}");
            }
            LoginFailure::Invalid(_) | LoginFailure::Unknown => {
                paced!(warn, listener, %client, reason, detail, "{FAILED}");
            }
        }
    }
}

impl LoginFailure<'_> {
    /// The short name of the failure, for the metric, the log and `Fencegate-Login`.
    pub(crate) fn label(self) -> &'static str {
        match self {
            LoginFailure::HostNotAllowed => "host",
            LoginFailure::Unknown | LoginFailure::WrongSecret(_) => "wrong",
            LoginFailure::Invalid(HttpLoginError::Missing) => crate::wire::report::NO_LOGIN,
            LoginFailure::Invalid(HttpLoginError::Malformed(_)) => "malformed",
            LoginFailure::Invalid(HttpLoginError::Unsigned) => "unsigned",
            LoginFailure::Invalid(HttpLoginError::Skewed | HttpLoginError::Expired) => "time",
        }
    }

    pub(crate) fn detail(self) -> &'static str {
        match self {
            LoginFailure::HostNotAllowed => "the listener's allow does not include this address",
            LoginFailure::Unknown | LoginFailure::WrongSecret(_) => {
                "none of the listener's clients has this login"
            }
            LoginFailure::Invalid(HttpLoginError::Missing) => "this listener needs a login",
            LoginFailure::Invalid(HttpLoginError::Malformed(hint)) => hint,
            LoginFailure::Invalid(HttpLoginError::Unsigned) => {
                "the signature must cover Host and all x-amz- fields, and Connection must name no signed field"
            }
            LoginFailure::Invalid(HttpLoginError::Skewed) => {
                "the signature's time is more than 15 minutes from the gate's; correct the clocks"
            }
            LoginFailure::Invalid(HttpLoginError::Expired) => "the presigned URL has expired",
        }
    }
}

impl From<HttpLoginError> for LoginFailure<'_> {
    fn from(error: HttpLoginError) -> Self {
        LoginFailure::Invalid(error)
    }
}

/// The refusal's text for a write by a client that may only read.
pub(crate) const READ_ONLY_LOGIN: &str = "this login may only read";
const FAILED: &str = "a login has failed";
