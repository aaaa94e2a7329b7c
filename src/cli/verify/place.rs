//! Finds the places that the arguments name, each with its gates and its store, and asks the gates about them.

use crate::clients::{aws, http};
use crate::endpoint::{Endpoint, Protocol};
use crate::hold::{NoReport, Question, Trial};
use crate::locks::random_id;
use crate::report::{Report, Resource};
use crate::setup::stores::{refuse_late_login, sql};

/// A folder, a bucket, a database or a resource of plain TCP.
#[derive(Clone)]
pub(super) struct Place {
    /// The decoded path, or the database.
    pub path: String,
    /// The name of the scratch file, key or table.
    pub name: String,
    /// The first one gets the second token.
    pub gates: Vec<Gate>,
    pub store: Option<Store>,
}

#[derive(Clone)]
pub(super) struct Gate {
    /// It has one host.
    pub url: Endpoint,
    /// The `Host` of the job's requests, if that is not the gate's name.
    pub host: Option<String>,
    /// What it would do with a write of the scratch object, and with its removal.
    pub reports: Result<[Report; 2], NoReport>,
}

/// One `--store`.
#[derive(Clone)]
pub(super) struct Store {
    /// With the first host.
    pub url: Endpoint,
    /// With each host.
    pub servers: Vec<Endpoint>,
    pub text: String,
}

pub(super) async fn find(trial: &Trial<'_>, stores: &[String], prefix: &str) -> Result<Vec<Place>, String> {
    let stores = stores
        .iter()
        .map(|text| Store::read(text).map_err(|why| format!("--store: {why}")));
    let stores = stores.collect::<Result<Vec<_>, _>>()?;
    let mut named: Vec<_> = trial
        .gates()
        .map(|(url, host)| (url, host, url.login().place))
        .collect();
    for claim in trial.claims() {
        let path = claim.login().place;
        let is_file = claim.protocol == Protocol::Http && !claim.resource().ends_with('/');
        let folder = path
            .rsplit_once('/')
            .filter(|_| is_file)
            .map_or(&*path, |(folder, _)| folder)
            .to_owned();
        match named
            .iter_mut()
            .find(|(url, _, path)| url.address() == claim.address() && folder.starts_with(path))
        {
            Some((.., path)) => *path = folder,
            None => named.push((claim, None, folder)),
        }
    }
    if named.is_empty() {
        return Err("the arguments name no gate; give the job's --via or --catch".into());
    }
    let paths = Vec::from_iter(named.iter().map(|(.., path)| path.clone()));
    let has_redis = named.iter().any(|(url, ..)| url.protocol == Protocol::Redis);
    let (id, mut places) = (random_id(), Vec::<Place>::new());
    for (url, host, path) in named {
        let has_prefix = url.protocol
            == if has_redis {
                Protocol::Redis
            } else {
                Protocol::Http
            };
        let name = format!("{}fencegate_verify_{id}", if has_prefix { prefix } else { "" });
        let asked = Place::ask(url, &host, &path, &name).await;
        for store in asked.stores_among(&stores, &places, &paths).await {
            let mut place = match store.map(|store| store.url.login().place) {
                Some(of_store) if path.is_empty() && !of_store.is_empty() => {
                    Place::ask(url, &host, &of_store, &name).await
                }
                _ => asked.clone(),
            };
            place.store = store.cloned();
            match places.iter_mut().find(|known| known.is_same(&place)) {
                Some(known) => known.gates.append(&mut place.gates),
                None => places.push(place),
            }
        }
    }
    if let Some(store) = stores
        .iter()
        .find(|store| !places.iter().any(|place| place.has(store)))
    {
        return Err(format!(
            "--store {} belongs to none of the gates. Give one --store for each store, with commas between its hosts",
            store.url.address()
        ));
    }
    for place in &mut places {
        let mut seen = std::collections::HashSet::new();
        place.gates.retain(|gate| seen.insert(gate.url.address()));
        place
            .gates
            .sort_by_key(|gate| gate.report().is_none_or(|report| report.is_standby));
    }
    Ok(places)
}

impl Place {
    async fn ask(url: &Endpoint, host: &Option<String>, path: &str, name: &str) -> Place {
        let mut place = Place {
            path: path.to_owned(),
            name: name.to_owned(),
            gates: Vec::new(),
            store: None,
        };
        let subject = place.subject(url.protocol);
        let url = match url.protocol {
            Protocol::Postgres | Protocol::Mysql if let Ok((user, password)) = sql::account(url, path) => {
                url.with_login(&user, password.as_deref())
            }
            _ => url.clone(),
        };
        for url in url.for_each_host() {
            let mut gate = Gate {
                url,
                host: host.clone(),
                reports: Err(NoReport::NoGate),
            };
            gate.reports = gate.ask_both(&subject).await;
            // Under `--via`, a signed request keeps the name of the local port.
            if host.is_none()
                && gate.report().is_some_and(|report| report.knows_s3)
                && aws::Keys::find(None).is_some()
            {
                gate.host = Some("127.0.0.1".into());
                gate.reports = gate.ask_both(&subject).await;
            }
            place.gates.push(gate);
        }
        place
    }

    /// The stores that the gate leads to. If it names none of them, their order decides. `paths` are those of all gates.
    async fn stores_among<'s>(
        &self,
        stores: &'s [Store],
        earlier: &[Place],
        paths: &[String],
    ) -> Vec<Option<&'s Store>> {
        let mut own = Vec::new();
        for store in stores {
            for server in &store.servers {
                if self.leads_to(server).await {
                    own.push(Some(store));
                    break;
                }
            }
        }
        // One server can have several places, each with its own --store.
        let has_path =
            |store: &Option<&Store>| store.is_some_and(|store| store.url.login().place == self.path);
        if !self.path.is_empty() && own.iter().any(has_path) {
            own.retain(|store| {
                has_path(store) || store.is_some_and(|store| !paths.contains(&store.url.login().place))
            });
        }
        if own.is_empty() {
            let alike = stores
                .iter()
                .filter(|store| [self.protocol(), Protocol::Tcp].contains(&store.url.protocol));
            let is_taken = |store| earlier.iter().any(|place| place.has(store));
            own.push(alike.min_by_key(|store| (store.url.protocol != self.protocol(), is_taken(store))));
        }
        own
    }

    /// Whether a gate has this server as its upstream.
    pub async fn leads_to(&self, server: &Endpoint) -> bool {
        for gate in &self.gates {
            if let Some(report) = gate.report()
                && crate::hold::leads_to(&gate.url, report, &server.address()).await
            {
                return true;
            }
        }
        false
    }

    fn has(&self, store: &Store) -> bool {
        self.store.as_ref().is_some_and(|own| own.text == store.text)
    }

    /// Whether both are gates for the same data.
    fn is_same(&self, other: &Place) -> bool {
        let names = |report: &Report| {
            report
                .resources
                .iter()
                .map(|resource| resource.name.clone())
                .collect::<Vec<_>>()
        };
        let reports = self.gates[0].report().zip(other.gates[0].report());
        (self.protocol(), &self.path) == (other.protocol(), &other.path)
            && other.store.as_ref().is_none_or(|store| self.has(store))
            && reports.is_some_and(|(one, two)| {
                names(one) == names(two) || one.servers.iter().any(|id| two.servers.contains(id))
            })
    }

    pub fn protocol(&self) -> Protocol {
        self.gates[0].url.protocol
    }

    /// What a question names: the scratch file, the scratch key, or the database.
    pub fn subject(&self, protocol: Protocol) -> String {
        match protocol {
            Protocol::Http => self.target(),
            Protocol::Redis | Protocol::Tcp => self.name.clone(),
            Protocol::Postgres | Protocol::Mysql => self.path.clone(),
        }
    }

    /// The encoded path of the scratch file.
    pub fn target(&self) -> String {
        http::target(&format!("{}/{}", self.path, self.name))
    }

    pub fn shown(&self) -> String {
        let url = &self.gates[0].url;
        url.shown().map_or("the gate's URL".into(), |_| {
            format!("{}://{}/{}", url.family(), url.address(), self.path)
        })
    }

    pub fn scratch(&self) -> String {
        match self.protocol() {
            Protocol::Http => format!("the file {}", self.target()),
            Protocol::Redis | Protocol::Tcp => format!("the key {}", self.name),
            Protocol::Postgres | Protocol::Mysql => format!("the table {}", self.name),
        }
    }

    /// All that the tokens can raise, at any of the gates.
    pub fn resources(&self) -> Vec<&Resource> {
        let reports = self.gates.iter().flat_map(|gate| gate.reports.iter().flatten());
        let mut all: Vec<_> = reports.flat_map(|report| &report.resources).collect();
        all.sort_by_key(|one| (&one.name, std::cmp::Reverse(one.magnitude)));
        all.dedup_by_key(|one| (one.name.clone(), one.lock.clone(), one.passes_without_token));
        all
    }
}

impl Gate {
    pub fn report(&self) -> Option<&Report> {
        self.reports.as_ref().ok().map(|[write, _]| write)
    }

    pub async fn ask(&self, name: &str, deletes: bool) -> Result<Report, NoReport> {
        let host = self.host.as_deref();
        Question { name, deletes, host }.ask_as_job(&self.url).await
    }

    async fn ask_both(&self, name: &str) -> Result<[Report; 2], NoReport> {
        let write = self.ask(name, false).await?;
        Ok(match self.url.protocol {
            Protocol::Http | Protocol::Redis => [write, self.ask(name, true).await?],
            Protocol::Postgres | Protocol::Mysql | Protocol::Tcp => [write.clone(), write],
        })
    }
}

impl Store {
    fn read(text: &str) -> Result<Store, String> {
        refuse_late_login(text)?;
        crate::cli::bypass::protocol(text)?;
        let servers = crate::cli::bypass::each_server(text)
            .into_iter()
            .map(|server| Endpoint::read(&server));
        let servers = servers
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| error.to_string())?;
        Ok(Store {
            url: servers[0].clone(),
            servers,
            text: text.to_owned(),
        })
    }
}
