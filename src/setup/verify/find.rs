//! Finds the places that the arguments name, each with its gates and its store, and asks the gates about them.

use std::collections::HashSet;

use super::{exact, own_resource};
use crate::base::percent::encoded_path;
use crate::clients::aws;
use crate::endpoint::{Endpoint, Reading, UrlError};
use crate::hold::{NoReport, Trial};
use crate::locks::random_id;
use crate::report::Report;
use crate::setup::guard::NamedGuard;
use crate::setup::place::{Extent, Gate, Place, Servers};
use crate::setup::stores::{self, Data};

#[derive(Debug, thiserror::Error)]
pub(crate) enum WrongPlaces {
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

/// What the arguments say beside the options of `hold`.
pub(crate) struct Search<'s> {
    pub stores: &'s [String],
    pub prefix: &'s str,
    pub guards: &'s [NamedGuard],
    /// The locks with their services, without passwords.
    pub locks: &'s str,
    pub accepts_claims: bool,
}

/// A gate in the arguments.
struct Named<'n> {
    url: &'n Endpoint,
    /// The job's name for the store, under `--catch`.
    host: Option<String>,
    path: String,
    /// The encoded path as the URL has it, with its query.
    target: String,
}

pub(crate) async fn find(trial: &Trial<'_>, search: &Search<'_>) -> Result<Vec<Place>, WrongPlaces> {
    let stores = read_stores(search.stores)?;
    let all = named_gates(trial);
    if all.is_empty() {
        return Err(WrongPlaces::NoGate);
    }
    if !search.guards.is_empty() && all.iter().all(|named| data(named.url) != Data::Tables) {
        return Err(WrongPlaces::GuardWithoutDatabase);
    }
    let own = own_resource::name(search.locks);
    let has_keys = all.iter().any(|named| data(named.url) == Data::Keys);
    let prefixed = if has_keys { Data::Keys } else { Data::Files };
    let id = random_id();
    let mut places: Vec<Place> = Vec::new();
    for named in &all {
        let prefix = if data(named.url) == prefixed {
            search.prefix
        } else {
            ""
        };
        let asked = named.ask(&named.path, prefix, &id, &own).await;
        let asked = exact::narrow(asked, &named.target, search.accepts_claims).await;
        for store in stores_of(&asked, &stores, &places, &all).await {
            let mut place = match store.map(path_of) {
                Some(path) if named.path.is_empty() && !path.is_empty() => {
                    let asked = named.ask(&path, prefix, &id, &own).await;
                    exact::narrow(asked, &encoded_path(&path), search.accepts_claims).await
                }
                _ => asked.clone(),
            };
            place.store = store.cloned();
            if data(named.url) == Data::Tables {
                place.guards = search.guards.to_vec();
            }
            match places.iter_mut().find(|known| is_same(known, &place)) {
                Some(known) => known.gates.append(&mut place.gates),
                None => places.push(place),
            }
        }
    }
    if let Some(store) = stores.iter().find(|store| !is_taken(store, &places)) {
        let address = store.first().address();
        return Err(WrongPlaces::StoreWithoutGate { address });
    }
    for Place { gates, .. } in &mut places {
        let mut seen = HashSet::new();
        gates.retain(|gate| seen.insert(gate.url.address()));
        gates.sort_by_key(|gate| gate.report().is_none_or(|report| report.is_standby));
    }
    Ok(places)
}

fn read_stores(texts: &[String]) -> Result<Vec<Servers>, UrlError> {
    let read = |text: &String| {
        Ok(Servers {
            number: texts.iter().take_while(|other| *other != text).count(),
            each: Endpoint::of_servers(text, Reading::Application)?,
        })
    };
    texts.iter().map(read).collect()
}

/// A `--claim` narrows the place of its gate to its own folder.
fn named_gates<'t>(trial: &'t Trial<'_>) -> Vec<Named<'t>> {
    let mut all = Vec::new();
    for (url, host) in trial.gates() {
        let path = url.login().place;
        let target = format!("/{}", url.resource());
        all.push(Named {
            url,
            host,
            path,
            target,
        });
    }
    for url in trial.claims() {
        let mut path = url.login().place;
        if data(url) == Data::Files && !url.resource().ends_with('/') {
            path.truncate(path.rfind('/').unwrap_or(path.len()));
        }
        let covers =
            |named: &&mut Named<'_>| named.url.address() == url.address() && path.starts_with(&named.path);
        let target = format!("/{}", url.resource());
        match all.iter_mut().find(covers) {
            Some(named) => (named.path, named.target) = (path, target),
            None => all.push(Named {
                url,
                host: None,
                path,
                target,
            }),
        }
    }
    all
}

impl Named<'_> {
    async fn ask(&self, path: &str, prefix: &str, id: &str, own: &str) -> Place {
        let about = |name| self.ask_about(path, prefix, name, own);
        let mut place = about(format!("{prefix}fencegate_verify_{id}")).await;
        match data(self.url) {
            Data::Tables => {
                let reports = place
                    .gates
                    .iter_mut()
                    .flat_map(|gate| gate.reports.iter_mut().flatten());
                reports.for_each(|report| own_resource::add_to(report, own));
            }
            Data::Keys if place.gates.iter().any(|gate| gate.per_transaction().is_some()) => {
                place = about(format!("{prefix}{own}")).await;
                let beside = about(own_resource::key_beside(prefix, own)).await;
                if own_resource::stands_for(&beside, &place, own) {
                    return beside;
                }
            }
            Data::Keys | Data::Files | Data::Unknown => {}
        }
        place
    }

    async fn ask_about(&self, path: &str, prefix: &str, name: String, own: &str) -> Place {
        let subject = match data(self.url) {
            Data::Files => encoded_path(&format!("{path}/{name}")),
            Data::Keys | Data::Unknown => name.clone(),
            Data::Tables => path.to_owned(),
        };
        let object = match data(self.url) {
            Data::Files => Some(format!("the file {subject}")),
            Data::Keys => Some(format!("the key {name}")),
            Data::Tables => Some(format!("the table {name}")),
            Data::Unknown => None,
        };
        let with_account = |url: &Endpoint| stores::of(url).with_account(url, &mut Vec::new());
        let mut gates = Vec::new();
        // A file with passwords can have a line for the first host, or one for each.
        for url in with_account(&self.url.with_place(path)).for_each_host() {
            gates.push(self.ask_host(with_account(&url), &subject).await);
        }
        Place {
            path: path.to_owned(),
            prefix: prefix.to_owned(),
            name,
            subject,
            extent: Extent::Below,
            object,
            own_resource: own.to_owned(),
            guards: Vec::new(),
            gates,
            store: None,
        }
    }

    async fn ask_host(&self, url: Endpoint, subject: &str) -> Gate {
        let mut gate = Gate {
            url,
            host: self.host.clone(),
            reports: Err(NoReport::NoGate),
        };
        gate.reports = reports(&gate, subject).await;
        // Under `--via`, a signed request keeps the name of the local port.
        if gate.host.is_none()
            && gate.report().is_some_and(|report| report.knows_s3)
            && aws::Keys::are_configured()
        {
            gate.host = Some("127.0.0.1".into());
            gate.reports = reports(&gate, subject).await;
        }
        gate
    }
}

async fn reports(gate: &Gate, subject: &str) -> Result<[Report; 2], NoReport> {
    let write = gate.ask(subject, "PUT").await?;
    Ok(match data(&gate.url) {
        Data::Files | Data::Keys => [write, gate.ask(subject, "DELETE").await?],
        Data::Tables | Data::Unknown => [write.clone(), write],
    })
}

/// The stores that the place's gate leads to. If it names none of them, their order decides.
async fn stores_of<'s>(
    place: &Place,
    stores: &'s [Servers],
    earlier: &[Place],
    all: &[Named<'_>],
) -> Vec<Option<&'s Servers>> {
    let mut own = Vec::new();
    for store in stores {
        for server in &store.each {
            if place.leads_to(server).await {
                own.push(store);
                break;
            }
        }
    }
    // One server can have several places, each with its own --store.
    let has_path = |store: &&Servers| path_of(store) == place.path;
    if !place.path.is_empty() && own.iter().any(has_path) {
        own.retain(|store| has_path(store) || all.iter().all(|named| named.path != path_of(store)));
    }
    if !own.is_empty() {
        return own.into_iter().map(Some).collect();
    }
    let is_alike = |store: &Servers| store.first().protocol == place.url().protocol;
    let possible = stores
        .iter()
        .filter(|store| is_alike(store) || data(store.first()) == Data::Unknown);
    vec![possible.min_by_key(|store| (!is_alike(store), is_taken(store, earlier)))]
}

/// Whether both have gates for the same data.
fn is_same(known: &Place, other: &Place) -> bool {
    let names = |report: &Report| {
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

fn is_taken(store: &Servers, places: &[Place]) -> bool {
    places.iter().any(|place| has(place, store))
}

fn has(place: &Place, store: &Servers) -> bool {
    place.store.as_ref().is_some_and(|own| own.number == store.number)
}

fn path_of(store: &Servers) -> String {
    store.first().login().place
}

fn data(url: &Endpoint) -> Data {
    stores::of(url).profile().data
}
