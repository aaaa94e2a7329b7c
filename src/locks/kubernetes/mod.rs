//! A lock that is a Lease of Kubernetes. The number is the `resourceVersion` of the write that took the Lease.

mod answer;
mod api;
mod client;
mod connection;
mod credentials;
mod election;
mod kubeconfig;
mod lock;
mod observer;
mod plugin;
mod record;
mod term;
mod waiting;
mod yaml;

use self::lock::LeaseLock;
use self::observer::LeaseObserver;
use super::naming::Naming;
use super::url::Form;
use super::{Service, ServiceUrl, service_of};
use crate::base::TokenFormat;

pub(super) const SERVICE: Service = Service {
    schemes: &["kubernetes"],
    port: 0,
    form: Form::Namespace,
    naming: Naming::Exact,
    example: "kubernetes://NAMESPACE/NAME",
    password: "a kubeconfig",
    open: |url, ttl, _| Ok(Box::new(LeaseLock::new(url, ttl)?)),
    observe: |url| Ok(Box::new(LeaseObserver::new(url)?)),
    format: TokenFormat::Integer,
    follow: Some(election::follow),
    open_barrier: None,
};

impl ServiceUrl {
    /// Refuses the key `lock` if its fixed text fits the name of no Lease. Other services take any name.
    pub(crate) fn check_lease_names(&self, pattern: &str) -> Result<(), String> {
        let fixed: Vec<&str> = pattern.split(['{', '}']).step_by(2).collect();
        let is_kubernetes = service_of(&self.text).is_ok_and(|service| service.form == Form::Namespace);
        match is_kubernetes && !record::is_name(&fixed.join("a")) {
            true => Err("the name of a Lease has only small letters, digits, and inner dashes and dots; write it as \"jobs-{share}\"".into()),
            false => Ok(()),
        }
    }
}
