//! Creates the client of a lock, a barrier or an election from the URL that `fencegate hold` was given. The scheme
//! selects the service. No client connects before its first call.

use std::time::Duration;

use super::{
    ElectionFollower, IdentityPattern, LockClient, LockRank, OpenLockError, ServiceDescriptor, exec,
    service_of,
};
use crate::base::url::{UrlRedactor, is_secret};
use crate::endpoint::lock_url::{LockUrl, LockUrlError, LockUrlForm};

/// The client of a lock or a barrier that is not acquired yet.
pub(crate) struct OpenedLock {
    pub(crate) lock: Box<dyn LockClient>,
    pub(crate) warnings: Vec<String>,
    /// The name under which a [`LockObserver`](super::LockObserver) of the same service finds the holder.
    /// `None` for a barrier.
    pub(crate) name: Option<String>,
    /// The sort key for acquiring several locks. An election has none.
    pub(crate) rank: Option<LockRank>,
}

/// Says which lock, barrier or election to open, and with which options.
#[derive(Clone, Copy)]
pub(crate) struct LockRequest<'a> {
    pub(crate) url: &'a str,
    /// The URL is on the command line, where other users of the machine can read it.
    pub(crate) is_in_arguments: bool,
    /// The value of `--name`. If it is given, the URL names only the service.
    pub(crate) name: Option<&'a str>,
    /// The number of parties of a barrier, which start together and share one token. `None` for a lock.
    pub(crate) parties: Option<usize>,
    /// `--lease`: a lock in a database is a row that expires, and not a session lock. Other services ignore this.
    pub(crate) wants_lease: bool,
    pub(crate) ttl: Duration,
    /// The limit to which the ttl of an `exec:` lock may grow.
    pub(crate) command_ttl_max: Duration,
}

impl LockRequest<'_> {
    /// Whether `wants_lease` has an effect at the URL's service.
    pub(crate) fn can_be_lease(&self) -> bool {
        service_of(self.url).is_ok_and(|service| service.open_lease.is_some())
    }
}

/// Creates the client of a lock, or of a barrier if the request has `parties`.
pub(crate) fn open_named(request: &LockRequest<'_>) -> Result<OpenedLock, OpenLockError> {
    let LockRequest {
        url: text,
        name,
        parties,
        ttl,
        command_ttl_max,
        ..
    } = *request;
    let mut warnings = Vec::new();
    if let Some(command) = text.strip_prefix("exec:").filter(|_| parties.is_none()) {
        return Ok(OpenedLock {
            lock: Box::new(exec::ExecLock::new(command, name, ttl, command_ttl_max)?),
            warnings,
            name: name.map(str::to_owned),
            rank: None,
        });
    }
    let service = service_of(text)?;
    let url = service.lock_url(request, &mut warnings)?;
    let open = service
        .open_lease
        .filter(|_| request.wants_lease)
        .unwrap_or(service.open);
    let lock = match (parties, service.open_barrier) {
        (None, _) => open(&url, ttl, &mut warnings)?,
        (Some(parties), Some(open)) => open(&url, parties, ttl)?,
        (Some(_), None) => {
            return Err(OpenLockError::NoBarrier);
        }
    };
    Ok(OpenedLock {
        lock,
        warnings,
        name: service.name_for_gate(text, &url).filter(|_| parties.is_none()),
        rank: Some(service.naming.rank(&url, service.schemes[0])),
    })
}

/// Creates the client of the election that a URL names. Also returns the name by which a
/// [`LockObserver`](super::LockObserver) finds the leader.
pub(crate) fn follow(
    request: &LockRequest<'_>,
    identity: IdentityPattern,
    warnings: &mut Vec<String>,
) -> Result<(Box<dyn ElectionFollower>, Option<String>), OpenLockError> {
    let text = request.url;
    let service = service_of(text).ok();
    let Some((service, follow)) = service.and_then(|service| Some((service, service.follow?))) else {
        return Err(OpenLockError::NoElection);
    };
    let url = service.lock_url(request, warnings)?;
    Ok((follow(&url, identity)?, service.name_for_gate(text, &url)))
}

impl ServiceDescriptor {
    fn lock_url(
        &self,
        request: &LockRequest<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<LockUrl, LockUrlError> {
        let url = LockUrl::of_lock(request.url, request.name, (self.port, self.form), warnings)?;
        let has_secret = url.password().is_some() || url.options.iter().any(|(name, _)| is_secret(name));
        if has_secret && request.is_in_arguments {
            warnings.push(format!(
                "other users of this machine can read the password in the lock's URL; put it into {} instead",
                self.password_hint
            ));
        }
        Ok(url)
    }

    /// The lock's name as a gate looks it up. `None` if the name may contain a secret.
    fn name_for_gate(&self, text: &str, url: &LockUrl) -> Option<String> {
        // In a malformed URL, a part of the password can end up in the lock's name.
        let is_in_path = self.form == LockUrlForm::Name && !url.has_separate_name;
        let may_be_secret = is_in_path && UrlRedactor::of(text).redact(&url.name) != url.name;
        (!may_be_secret).then(|| self.naming.normalize(&url.name).to_owned())
    }
}
