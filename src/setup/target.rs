//! A place that `verify` tries, with its gates and its store.

use std::io;

use super::guard::NamedGuard;
use crate::endpoint::Endpoint;
use crate::hold::{HolderTokens, InternalPort, ReportQuery, ReportQueryError, leads_to};
use crate::report::{GateReport, PerTransaction, ReportedResource};

/// A folder, a bucket, a database or a resource of plain TCP.
#[derive(Clone)]
pub(crate) struct VerifyTarget {
    /// The decoded path, or the database.
    pub(super) path: String,
    pub(super) prefix: String,
    /// The name of the scratch file, key or table, with the prefix.
    pub(super) name: String,
    /// What a question to a gate names: the encoded path of the scratch file or the exact path, the scratch key, or the database.
    pub(super) subject: String,
    pub(crate) extent: FenceExtent,
    /// The scratch object in words. `None` if no payload is sent.
    pub(crate) object: Option<String>,
    /// The resource that `verify` names, where the rule leaves that to each transaction.
    pub(super) own_resource: String,
    /// The tables that must have a guard.
    pub(super) guards: Vec<NamedGuard>,
    /// The first one gets the second token.
    pub(super) gates: Vec<TargetGate>,
    pub(crate) store: Option<StoreServers>,
}

/// What the rules fence at the path of an HTTP gate's URL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FenceExtent {
    /// The scratch object stands for the job's data.
    Below,
    /// A rule fences this very path, and writes below it pass. That is a mistake if the path is a folder.
    Unclear,
    /// Only this very path. It has real data, so it gets claims and no write.
    Exact,
}

#[derive(Clone)]
pub(super) struct TargetGate {
    /// It has one host.
    pub url: Endpoint,
    /// The `Host` of the job's requests, if that is not the gate's name.
    pub host: Option<String>,
    /// What it would do with a write of the scratch object, and with its removal.
    pub reports: Result<[GateReport; 2], ReportQueryError>,
}

/// One `--store`.
#[derive(Clone)]
pub(crate) struct StoreServers {
    /// Equal arguments have the same number.
    pub(super) number: usize,
    /// At least one. Each has one host.
    pub(super) each: Vec<Endpoint>,
}

impl VerifyTarget {
    /// The URL of the first gate.
    pub(super) fn url(&self) -> &Endpoint {
        &self.gates[0].url
    }

    pub(crate) fn shown(&self) -> String {
        let url = self.url();
        url.shown().map_or("the gate's URL".into(), |_| {
            format!("{}://{}/{}", url.family(), url.address(), self.path)
        })
    }

    /// All that the tokens can raise, at any of the gates.
    pub(crate) fn resources(&self) -> Vec<&ReportedResource> {
        let reports = self.gates.iter().flat_map(|gate| gate.reports.iter().flatten());
        let mut all: Vec<_> = reports.flat_map(|report| &report.resources).collect();
        all.sort_by_key(|one| (&one.name, std::cmp::Reverse(one.magnitude)));
        all.dedup_by_key(|one| (one.name.clone(), one.lock.clone(), one.passes_without_token));
        all
    }

    pub(crate) fn is_exact(&self) -> bool {
        self.extent == FenceExtent::Exact
    }

    pub(super) fn is_s3(&self) -> bool {
        self.gates[0].report().is_some_and(|report| report.knows_s3)
    }

    /// Whether a gate lets a transaction pass that has no token, so that only a guard can stop it.
    pub(super) fn relies_on_guards(&self) -> bool {
        let mut rules = self.gates.iter().filter_map(TargetGate::per_transaction);
        rules.any(|rule| rule.passes_without_token)
    }

    /// Whether a gate has shown that this server is its upstream.
    pub(super) async fn leads_to(&self, server: &Endpoint) -> bool {
        for gate in &self.gates {
            if let Some(report) = gate.report()
                && leads_to(&gate.url, report, &server.address()).await
            {
                return true;
            }
        }
        false
    }
}

impl TargetGate {
    pub fn report(&self) -> Option<&GateReport> {
        self.reports.as_ref().ok().map(|[write, _]| write)
    }

    pub fn per_transaction(&self) -> Option<&PerTransaction> {
        self.report()?.per_transaction.as_ref()
    }

    pub async fn query(&self, name: &str, method: &str) -> Result<GateReport, ReportQueryError> {
        let host = self.host.as_deref();
        ReportQuery { name, method, host }.send_as_job(&self.url).await
    }

    /// A local port, as a job under `hold` has one.
    pub fn port(&self, token: Option<&HolderTokens>) -> io::Result<InternalPort> {
        match token {
            Some(token) => token.port(&self.url),
            None => InternalPort::without_token(&self.url),
        }
    }
}

impl StoreServers {
    pub(crate) fn first(&self) -> &Endpoint {
        &self.each[0]
    }
}
