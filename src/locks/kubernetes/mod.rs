//! Locks and leader elections on the Lease objects of Kubernetes (`coordination.k8s.io/v1`). The token is the
//! `resourceVersion` of the write that acquired the Lease.
//!
//! `lock.rs` holds a Lease for `hold --lock`, `election.rs` follows one for `hold --follow`, and `observer.rs` reads
//! Leases for a gate. All three send their requests through `api.rs`.

mod api;
mod client;
mod connection;
mod credentials;
mod election;
mod expiry;
mod kubeconfig;
mod lock;
mod observer;
mod plugin;
mod record;
mod response;
mod term;
mod url_error;
mod version;
mod yaml;

use self::lock::LeaseLock;
use self::observer::LeaseObserver;
pub(super) use self::url_error::KubernetesUrlError;
use super::naming::NamingRule;
use super::{ServiceDescriptor, ServiceUrl, service_of};
use crate::base::TokenFormat;
use crate::endpoint::lock_url::LockUrlForm;

pub(super) const SERVICE: ServiceDescriptor = ServiceDescriptor {
    schemes: &["kubernetes"],
    port: 0,
    form: LockUrlForm::Namespace,
    naming: NamingRule::Exact,
    example: "kubernetes://NAMESPACE/NAME",
    password_hint: "a kubeconfig",
    open: |url, ttl, _| Ok(Box::new(LeaseLock::new(url, ttl)?)),
    open_lease: None,
    observe: |url| Ok(Box::new(LeaseObserver::new(url)?)),
    format: TokenFormat::Integer,
    follow: Some(|url, identity| Ok(election::follow(url, identity)?)),
    open_barrier: None,
};

impl ServiceUrl {
    /// Checks the configuration's `lock` pattern: its text outside the braces must be valid in the name of a Lease.
    /// Other services accept any name.
    pub(crate) fn check_lease_names(&self, pattern: &str) -> Result<(), KubernetesUrlError> {
        let fixed: Vec<&str> = pattern.split(['{', '}']).step_by(2).collect();
        let is_kubernetes =
            service_of(&self.text).is_ok_and(|service| service.form == LockUrlForm::Namespace);
        match is_kubernetes && !record::is_lease_name(&fixed.join("a")) {
            true => Err(KubernetesUrlError::Pattern),
            false => Ok(()),
        }
    }
}
