//! A lock that is a Lease of Kubernetes. The number is the `resourceVersion` of the write that took the Lease.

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
    /// Refuses the key `lock` if its fixed text fits the name of no Lease. Other services take any name.
    pub(crate) fn check_lease_names(&self, pattern: &str) -> Result<(), KubernetesUrlError> {
        let fixed: Vec<&str> = pattern.split(['{', '}']).step_by(2).collect();
        let is_kubernetes =
            service_of(&self.text).is_ok_and(|service| service.form == LockUrlForm::Namespace);
        match is_kubernetes && !record::is_name(&fixed.join("a")) {
            true => Err(KubernetesUrlError::Pattern),
            false => Ok(()),
        }
    }
}
