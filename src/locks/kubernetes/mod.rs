//! A lock that is a Lease of Kubernetes. The number is the `resourceVersion` of the write that took the Lease.

mod api;
mod connection;
mod credentials;
mod election;
mod plugin;
mod record;

use super::Service;
use super::naming::Naming;
use super::url::Form;
use crate::base::TokenFormat;

pub(super) const SERVICE: Service = Service {
    schemes: &["kubernetes"],
    port: 0,
    form: Form::Namespace,
    naming: Naming::Exact,
    example: "kubernetes://NAMESPACE/NAME",
    password: "a kubeconfig",
    open: |_, _, _| Err("a Lease can't be taken yet".into()),
    observe: |_| Err("a Lease can't be watched yet".into()),
    format: TokenFormat::Integer,
    follow: Some(election::follow),
    open_barrier: None,
};
