//! A *target* of `fencegate verify`: one folder, bucket or database, with the gates in front of it and its store's
//! own address. `verify` runs all its checks once for each target.
//!
//! The checks write a *scratch object* there: a file, a key or a table that only `verify` uses.

use std::io;

use super::guard::NamedGuard;
use crate::endpoint::Endpoint;
use crate::hold::{HolderTokens, InternalPort, ReportQuery, ReportQueryError, leads_to};
use crate::report::{GateReport, PerTransaction, ReportedResource};

/// A folder, a bucket, a database or a resource of plain TCP that `verify` checks.
#[derive(Clone)]
pub(crate) struct VerifyTarget {
    /// The decoded path, or the name of the database.
    pub(super) path: String,
    pub(super) prefix: String,
    /// The name of the scratch file, key or table, with the prefix.
    pub(super) name: String,
    /// The name that `verify` asks the gates about: the encoded path of the scratch file (or the exact path), the
    /// scratch key, or the database.
    pub(super) subject: String,
    pub(crate) extent: FenceExtent,
    /// A description of the scratch object for the user. `None` if `verify` sends no payload.
    pub(crate) object: Option<String>,
    /// The resource that `verify` names if the rule lets each transaction name its own.
    pub(super) own_resource: String,
    /// The tables that must have a guard (the triggers of `fencegate guard`).
    pub(super) guards: Vec<NamedGuard>,
    /// The gates in front of the target. Of `verify`'s two tokens, the newer one is sent to the first gate.
    pub(super) gates: Vec<TargetGate>,
    pub(crate) store: Option<StoreServers>,
}

/// Whether the rules fence the path in an HTTP gate's URL, or the paths below it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FenceExtent {
    /// A scratch object below the path stands for the job's data.
    Below,
    /// A rule fences exactly this path, and writes below it pass. That is a mistake if the path is a folder.
    Unclear,
    /// Only exactly this path is fenced. It has real data, so `verify` writes nothing. It sends requests that the gate
    /// judges like writes, but doesn't forward.
    Exact,
}

#[derive(Clone)]
pub(super) struct TargetGate {
    /// The gate's URL, with exactly one host.
    pub(crate) url: Endpoint,
    /// The `Host` field of the job's requests. `None` if it is the gate's own name.
    pub(crate) host: Option<String>,
    /// The gate's reports on what it would do with a write of the scratch object, and with its removal.
    pub(crate) reports: Result<[GateReport; 2], ReportQueryError>,
}

/// The servers of one `--store` argument.
#[derive(Clone)]
pub(crate) struct StoreServers {
    /// An id of the argument. Equal arguments have the same id.
    pub(super) number: usize,
    /// One URL for each host. The list is never empty.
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

    /// All resources whose highest token `verify` can raise here, at any of the gates.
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

    /// Whether a gate lets a transaction without a token pass. Only a guard in the database can then stop it.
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
    pub(crate) fn report(&self) -> Option<&GateReport> {
        self.reports.as_ref().ok().map(|[write, _]| write)
    }

    pub(crate) fn per_transaction(&self) -> Option<&PerTransaction> {
        self.report()?.per_transaction.as_ref()
    }

    pub(crate) async fn query(&self, name: &str, method: &str) -> Result<GateReport, ReportQueryError> {
        let host = self.host.as_deref();
        ReportQuery { name, method, host }.send_as_job(&self.url).await
    }

    /// Opens a local port that forwards to this gate and adds the token, as `hold` does for a job.
    pub(crate) fn port(&self, token: Option<&HolderTokens>) -> io::Result<InternalPort> {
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
