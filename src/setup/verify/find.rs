//! The first phase of `fencegate verify`: turns the arguments into *targets*. A target is one folder, bucket or
//! database, with the gates in front of it and its `--store`.
//!
//! Each gate is asked for a *report* on what it would do with a write there. That changes no stored token.

use std::collections::HashSet;

use super::{exact, own_resource};
use crate::base::percent::encoded_path;
use crate::clients::aws;
use crate::endpoint::{Endpoint, UrlError};
use crate::hold::{ReportQueryError, VerifyPlan};
use crate::locks::random_id;
use crate::report::GateReport;
use crate::setup::guard::NamedGuard;
use crate::setup::stores::{self, DataModel};
use crate::setup::target::{FenceExtent, StoreServers, TargetGate, VerifyTarget};

#[derive(Debug, thiserror::Error)]
pub(crate) enum VerifyArgsError {
    #[error("--store: {0}")]
    Store(#[from] UrlError),
    #[error("the arguments name no gate; give the job's --via or --catch")]
    NoGate,
    #[error(
        "--store {address} belongs to none of the gates. Give one --store for each store, with commas between its hosts"
    )]
    StoreWithoutGate { address: String },
    #[error("--guard needs a --via or --catch for PostgreSQL or MySQL")]
    GuardWithoutDatabase,
}

/// The arguments of `verify` beyond the options that it shares with `hold`.
pub(crate) struct TargetSearch<'s> {
    pub(crate) stores: &'s [String],
    pub(crate) prefix: &'s str,
    pub(crate) guards: &'s [NamedGuard],
    /// A text that identifies the locks and their services. It has no passwords.
    pub(crate) locks: &'s str,
    /// `--accept-claims`: the user accepts that requests which only the gate judges replace real writes.
    pub(crate) accepts_claims: bool,
}

/// A gate that the arguments name.
struct NamedGate<'n> {
    url: &'n Endpoint,
    /// Under `--catch`, the host name that the job uses for the store.
    host: Option<String>,
    path: String,
    /// The encoded path as the URL has it, with its query.
    request_target: String,
}

pub(crate) async fn find_targets(
    trial: &VerifyPlan<'_>,
    search: &TargetSearch<'_>,
) -> Result<Vec<VerifyTarget>, VerifyArgsError> {
    let stores = read_stores(search.stores)?;
    let all = named_gates(trial);
    if all.is_empty() {
        return Err(VerifyArgsError::NoGate);
    }
    if !search.guards.is_empty() && all.iter().all(|named| data_model(named.url) != DataModel::Tables) {
        return Err(VerifyArgsError::GuardWithoutDatabase);
    }
    let own = own_resource::name(search.locks);
    let has_keys = all.iter().any(|named| data_model(named.url) == DataModel::Keys);
    let prefixed = if has_keys {
        DataModel::Keys
    } else {
        DataModel::Files
    };
    let id = random_id();
    let mut targets: Vec<VerifyTarget> = Vec::new();
    for named in &all {
        let prefix = if data_model(named.url) == prefixed {
            search.prefix
        } else {
            ""
        };
        let queried = named.query(&named.path, prefix, &id, &own).await;
        let queried =
            exact::narrow_to_exact_path(queried, &named.request_target, search.accepts_claims).await;
        for store in stores_of(&queried, &stores, &targets, &all).await {
            let mut target = match store.map(path_of) {
                Some(path) if named.path.is_empty() && !path.is_empty() => {
                    let queried = named.query(&path, prefix, &id, &own).await;
                    exact::narrow_to_exact_path(queried, &encoded_path(&path), search.accepts_claims).await
                }
                _ => queried.clone(),
            };
            target.store = store.cloned();
            if data_model(named.url) == DataModel::Tables {
                target.guards = search.guards.to_vec();
            }
            match targets.iter_mut().find(|known| is_same_target(known, &target)) {
                Some(known) => known.gates.append(&mut target.gates),
                None => targets.push(target),
            }
        }
    }
    if let Some(store) = stores.iter().find(|store| !is_store_assigned(store, &targets)) {
        let address = store.first().address();
        return Err(VerifyArgsError::StoreWithoutGate { address });
    }
    for VerifyTarget { gates, .. } in &mut targets {
        let mut seen = HashSet::new();
        gates.retain(|gate| seen.insert(gate.url.address()));
        gates.sort_by_key(|gate| gate.report().is_none_or(|report| report.is_standby));
    }
    Ok(targets)
}

fn read_stores(texts: &[String]) -> Result<Vec<StoreServers>, UrlError> {
    let read = |text: &String| {
        Ok(StoreServers {
            number: texts.iter().take_while(|other| *other != text).count(),
            each: Endpoint::of_servers(text)?,
        })
    };
    texts.iter().map(read).collect()
}

/// The gates of `--via`, `--catch` and `--claim`. A `--claim` narrows its gate's path to the claim's own folder.
fn named_gates<'t>(trial: &'t VerifyPlan<'_>) -> Vec<NamedGate<'t>> {
    let mut all = Vec::new();
    for (url, host) in trial.gates() {
        let path = url.login().path;
        let request_target = format!("/{}", url.resource());
        all.push(NamedGate {
            url,
            host,
            path,
            request_target,
        });
    }
    for url in trial.claims() {
        let mut path = url.login().path;
        if data_model(url) == DataModel::Files && !url.resource().ends_with('/') {
            path.truncate(path.rfind('/').unwrap_or(path.len()));
        }
        let covers = |named: &&mut NamedGate<'_>| {
            named.url.address() == url.address() && path.starts_with(&named.path)
        };
        let request_target = format!("/{}", url.resource());
        match all.iter_mut().find(covers) {
            Some(named) => (named.path, named.request_target) = (path, request_target),
            None => all.push(NamedGate {
                url,
                host: None,
                path,
                request_target,
            }),
        }
    }
    all
}

impl NamedGate<'_> {
    async fn query(&self, path: &str, prefix: &str, id: &str, own: &str) -> VerifyTarget {
        let about = |name| self.query_about(path, prefix, name, own);
        let mut target = about(format!("{prefix}fencegate_verify_{id}")).await;
        match data_model(self.url) {
            DataModel::Tables => {
                let reports = target
                    .gates
                    .iter_mut()
                    .flat_map(|gate| gate.reports.iter_mut().flatten());
                reports.for_each(|report| own_resource::add_to_report(report, own));
            }
            DataModel::Keys if target.gates.iter().any(|gate| gate.per_transaction().is_some()) => {
                target = about(format!("{prefix}{own}")).await;
                let beside = about(own_resource::sibling_key(prefix, own)).await;
                if own_resource::can_replace_key(&beside, &target, own) {
                    return beside;
                }
            }
            DataModel::Keys | DataModel::Files | DataModel::Unknown => {}
        }
        target
    }

    async fn query_about(&self, path: &str, prefix: &str, name: String, own: &str) -> VerifyTarget {
        let subject = match data_model(self.url) {
            DataModel::Files => encoded_path(&format!("{path}/{name}")),
            DataModel::Keys | DataModel::Unknown => name.clone(),
            DataModel::Tables => path.to_owned(),
        };
        let object = match data_model(self.url) {
            DataModel::Files => Some(format!("the file {subject}")),
            DataModel::Keys => Some(format!("the key {name}")),
            DataModel::Tables => Some(format!("the table {name}")),
            DataModel::Unknown => None,
        };
        let with_account = |url: &Endpoint| stores::driver_for(url).with_account(url, &mut Vec::new());
        let mut gates = Vec::new();
        // A password file can have a line for the first host only, or one for each host.
        for url in with_account(&self.url.with_path(path)).for_each_host() {
            gates.push(self.query_host(with_account(&url), &subject).await);
        }
        VerifyTarget {
            path: path.to_owned(),
            prefix: prefix.to_owned(),
            name,
            subject,
            extent: FenceExtent::Below,
            object,
            own_resource: own.to_owned(),
            guards: Vec::new(),
            gates,
            store: None,
        }
    }

    async fn query_host(&self, url: Endpoint, subject: &str) -> TargetGate {
        let mut gate = TargetGate {
            url,
            host: self.host.clone(),
            reports: Err(ReportQueryError::NoGate),
        };
        gate.reports = reports(&gate, subject).await;
        // Under `--via`, a signed request keeps the address of the local port in `Host`.
        if gate.host.is_none()
            && gate.report().is_some_and(|report| report.knows_s3)
            && aws::S3Keys::are_configured()
        {
            gate.host = Some("127.0.0.1".into());
            gate.reports = reports(&gate, subject).await;
        }
        gate
    }
}

async fn reports(gate: &TargetGate, subject: &str) -> Result<[GateReport; 2], ReportQueryError> {
    let write = gate.query(subject, "PUT").await?;
    Ok(match data_model(&gate.url) {
        DataModel::Files | DataModel::Keys => [write, gate.query(subject, "DELETE").await?],
        DataModel::Tables | DataModel::Unknown => [write.clone(), write],
    })
}

/// The `--store` arguments that name the upstream of the target's gate. If the gate confirms none of them, the first
/// argument with a fitting protocol is chosen. An argument that no earlier target uses is preferred.
async fn stores_of<'s>(
    target: &VerifyTarget,
    stores: &'s [StoreServers],
    earlier: &[VerifyTarget],
    all: &[NamedGate<'_>],
) -> Vec<Option<&'s StoreServers>> {
    let mut own = Vec::new();
    for store in stores {
        for server in &store.each {
            if target.leads_to(server).await {
                own.push(store);
                break;
            }
        }
    }
    // One server can have several targets, each with its own `--store`.
    let has_path = |store: &&StoreServers| path_of(store) == target.path;
    if !target.path.is_empty() && own.iter().any(has_path) {
        own.retain(|store| has_path(store) || all.iter().all(|named| named.path != path_of(store)));
    }
    if !own.is_empty() {
        return own.into_iter().map(Some).collect();
    }
    let is_alike = |store: &StoreServers| store.first().protocol == target.url().protocol;
    let possible = stores
        .iter()
        .filter(|store| is_alike(store) || data_model(store.first()) == DataModel::Unknown);
    vec![possible.min_by_key(|store| (!is_alike(store), is_store_assigned(store, earlier)))]
}

/// Whether the gates of both targets are in front of the same data.
fn is_same_target(known: &VerifyTarget, other: &VerifyTarget) -> bool {
    let names = |report: &GateReport| {
        report
            .resources
            .iter()
            .map(|resource| resource.name.clone())
            .collect::<Vec<_>>()
    };
    let reports = known.gates[0].report().zip(other.gates[0].report());
    known.url().protocol == other.url().protocol
        && known.path == other.path
        && (!known.is_exact() || known.subject == other.subject)
        && other.store.as_ref().is_none_or(|store| has(known, store))
        && reports.is_some_and(|(one, two)| {
            names(one) == names(two) || one.servers.iter().any(|id| two.servers.contains(id))
        })
}

fn is_store_assigned(store: &StoreServers, targets: &[VerifyTarget]) -> bool {
    targets.iter().any(|target| has(target, store))
}

fn has(target: &VerifyTarget, store: &StoreServers) -> bool {
    target
        .store
        .as_ref()
        .is_some_and(|own| own.number == store.number)
}

fn path_of(store: &StoreServers) -> String {
    store.first().login().path
}

fn data_model(url: &Endpoint) -> DataModel {
    stores::driver_for(url).profile().data
}
