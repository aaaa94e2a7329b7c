//! The settings for keeping the marks (each resource's highest token) in etcd, from the configuration's `store`
//! section: endpoints, key prefix, lease, login and TLS. The timeouts of requests and renewals are derived here too.

use std::time::Duration;

use super::EtcdOpenError;
use crate::base::backoff::Backoff;
use crate::clients::etcd;
use crate::clients::tls::ServiceTls;
use crate::config::ActiveMode;
use crate::config::{EtcdTls, PasswordSource, read_secret};
use crate::marks::ledger::{MarksId, SettleAfter};
use crate::net::{ClientTlsFiles, TlsFileError};

/// The settings of an [`super::EtcdAgent`].
#[derive(Clone, Debug)]
pub struct EtcdLedgerSettings {
    /// The URL of each member: either all are `http://HOST:PORT`, or all are `https://HOST:PORT`.
    pub endpoints: Vec<String>,
    /// The prefix of all keys, with a slash at its end. Only gates that are to share their marks may share it.
    pub prefix: String,
    /// With `All`, the gate serves only after [`super::EtcdAgent::declare`].
    pub active: ActiveMode,
    /// The agent writes nothing to a prefix that lacks this id.
    pub marks_id: Option<MarksId>,
    /// The lease of the gate that may admit writes, in whole seconds. etcd may make it longer.
    pub owner_ttl: Duration,
    /// The user to log in as.
    pub login: Option<EtcdLedgerLogin>,
    /// The certificates for `https` endpoints.
    pub tls: Option<EtcdTls>,
    /// How long a write may still take effect after this gate has ended (assumption A4 in `docs/guarantees.md`).
    pub settle_after: SettleAfter,
    /// This gate's display name: host and process.
    pub instance: String,
}

/// A user of etcd. The password's file is read again for each login, so that a new password needs no restart.
#[derive(Clone, Debug)]
pub struct EtcdLedgerLogin {
    /// The user's name.
    pub username: String,
    /// The password, or the file that holds it.
    pub password: PasswordSource,
}

/// A file that `store.tls` names can't be used.
#[derive(Debug, thiserror::Error)]
#[error("store.tls.{key}: {0}", key = .0.key)]
pub(super) struct EtcdTlsError(TlsFileError);

impl EtcdLedgerSettings {
    /// Rejects settings that can't be used.
    pub(super) fn check(&self) -> Result<(), EtcdOpenError> {
        let wrong = |what: String| Err(EtcdOpenError::Settings(what));
        if self.endpoints.is_empty() {
            return wrong("there is no endpoint; name at least one, like http://127.0.0.1:2379".to_owned());
        }
        for endpoint in &self.endpoints {
            let secure = endpoint.starts_with("https://");
            if !secure && !endpoint.starts_with("http://") {
                return wrong(format!(
                    "the endpoint {endpoint:?} starts neither with http:// nor with https://"
                ));
            }
            if !secure && self.tls.is_some() {
                return wrong(format!(
                    "there are certificates, but the endpoint {endpoint:?} is not https://"
                ));
            }
        }
        if !self.prefix.ends_with('/') {
            return wrong(format!("the prefix {:?} does not end with a slash", self.prefix));
        }
        if self.owner_ttl < TTL_MIN {
            return wrong(format!(
                "the owner's lease of {:?} is too short; {TTL_MIN:?} at least",
                self.owner_ttl
            ));
        }
        Ok(())
    }

    /// The TLS settings for this member. `None` if its URL is not `https`.
    pub(super) fn tls_of(
        &self,
        endpoint: &str,
        alpn: &'static str,
    ) -> Result<Option<ServiceTls>, EtcdTlsError> {
        let check = || self.tls.clone().unwrap_or_default().check(alpn);
        endpoint.starts_with("https://").then(check).transpose()
    }

    /// The length of the lease in whole seconds, as etcd needs it, rounded up.
    pub(super) fn ttl_seconds(&self) -> i64 {
        let whole = self.owner_ttl.as_millis().div_ceil(1000);
        i64::try_from(whole).unwrap_or(i64::MAX)
    }

    /// The timeout of one renewal of the lease. It is short enough for several attempts within one lease.
    pub(super) fn renewal_deadline(&self) -> Duration {
        (self.owner_ttl / 6).clamp(RENEWAL_TIMEOUT_MIN, DEADLINE)
    }

    /// The backoff after a failed renewal. It is short enough for several attempts within one lease.
    pub(super) fn renewal_pauses(&self) -> Backoff {
        Backoff::new(PAUSE_MIN, (self.owner_ttl / 10).clamp(PAUSE_MIN, PAUSE_MAX))
    }
}

impl EtcdLedgerLogin {
    pub(super) fn password(&self) -> Result<String, String> {
        match &self.password {
            PasswordSource::Given(secret) => Ok(secret.reveal().to_owned()),
            PasswordSource::File(path) => Ok(read_secret(path)?.reveal().to_owned()),
        }
    }
}

impl EtcdTls {
    fn check(self, alpn: &'static str) -> Result<ServiceTls, EtcdTlsError> {
        let files = ClientTlsFiles {
            ca: self.ca_file,
            pair: self.pair,
            alpn: Some(alpn),
        };
        let tls = etcd::tls(files, self.server_name);
        tls.load().map_err(EtcdTlsError)?;
        Ok(tls)
    }
}

/// The shortest lease. etcd lengthens leases that are too short for its election timeout.
const TTL_MIN: Duration = Duration::from_secs(2);
const RENEWAL_TIMEOUT_MIN: Duration = Duration::from_millis(300);
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// How long a member may take for one request before the next member is tried.
pub(super) const DEADLINE: Duration = Duration::from_secs(2);
