//! `fencegate init --add`: the methods of [`ConfigDraft`] (the configuration that `init` is building) that extend an
//! existing file. A *job* is a user's program that writes under one lock, and it *owns* the rules for that lock.
//!
//! A new job gets listeners of its own, so that no job gains the allowed hosts or the logins of another. If the file
//! has the job already, further folders and databases go into the job's listener for that server.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use ipnet::IpNet;

use super::edit::{ConfigEdit, EditKind, EditedList};
use super::error::NewDraftError;
use super::existing::{ExistingConfig, ExistingListener, RuleOwner};
use super::{ConfigDraft, GateTls, InitOptions, Yaml};
use crate::base::context::ContextError;
use crate::setup::error::SetupInputError;

impl ConfigDraft {
    /// Begins a draft that adds a job, or more stores of a job, to the `existing` configuration.
    pub(crate) fn adding_to(
        existing: ExistingConfig,
        output: &Path,
        mut options: InitOptions,
    ) -> Result<ConfigDraft, NewDraftError> {
        let owner = options.owner();
        let own = existing
            .listeners_of_owner(&owner)
            .next()
            .filter(|_| owner != RuleOwner::Service);
        if let (None, RuleOwner::Unnamed, Some([first, ..])) = (own, &owner, existing.locks.as_deref()) {
            return Err(SetupInputError::new(format!(
                "say with --name whose store this is: {} or another lock of the file, or a new one",
                first.lock
            ))
            .into());
        }
        let is_known_job = own.is_some();
        if let Some(allow) = own.and_then(|own| own.allow.as_ref()) {
            inherit_hosts(&mut options.jobs, &allow.cidr)?;
        }
        let mut draft = ConfigDraft::empty(output, options)?;
        // A new listener can use the certificate of an existing one.
        let tls = match own {
            Some(own) => own.tls.as_ref(),
            None => existing.listeners.iter().find_map(|one| one.tls.as_ref()),
        };
        if let (None, Some(tls)) = (&draft.tls, tls) {
            let read = GateTls::read(&tls.cert_file, &tls.key_file, draft.ip);
            draft.tls = Some(read.map_err(|error| {
                let hint = "; name another with --tls-cert and --tls-key";
                io::Error::from(
                    ContextError::new("the file's listeners have TLS, but ", error).with_hint(hint),
                )
            })?);
        }
        draft.is_known_job = is_known_job;
        draft.existing = existing;
        draft.reserve_names();
        Ok(draft)
    }

    /// Marks the names and ports of the existing file as taken, so that the draft chooses others.
    fn reserve_names(&mut self) {
        let ExistingConfig {
            listeners,
            locks,
            admin,
            ..
        } = &self.existing;
        let binds = listeners
            .iter()
            .map(|one| &one.bind)
            .chain(admin.iter().map(|admin| &admin.bind));
        let ports = binds.filter_map(|bind| bind.rsplit(':').next());
        let of_rules = listeners
            .iter()
            .flat_map(ExistingListener::rules)
            .map(|rule| &*rule.name);
        let of_locks = locks.iter().flatten().map(|lock| &*lock.name);
        // The name of a new resource begins with the name of its listener, so these prefixes are reserved too.
        let resources = listeners
            .iter()
            .flat_map(ExistingListener::fenced_rules)
            .filter_map(|rule| rule.resource());
        let starts = resources.filter_map(|resource| resource.split('/').next());
        let names = listeners
            .iter()
            .map(|one| &*one.name)
            .chain(ports)
            .chain(of_rules);
        self.taken
            .extend(names.chain(of_locks).chain(starts).map(str::to_owned));
    }

    /// The owner of the rules that this draft adds.
    pub(crate) fn owner(&self) -> RuleOwner {
        self.options.owner()
    }

    /// Whether a rule with this owner belongs to the draft's job. A service (whose clients name their own resources)
    /// never counts as the same job as another service.
    pub(crate) fn owns(&self, owner: &RuleOwner) -> bool {
        *owner == self.owner() && *owner != RuleOwner::Service
    }

    /// Whether the listener has rules that compare tokens, and all these rules belong to the draft's job.
    pub(crate) fn owns_all_rules_of(&self, listener: &ExistingListener) -> bool {
        listener.fenced_rules().next().is_some() && listener.fenced_rules().all(|rule| self.owns(&rule.owner))
    }

    /// Adds rules to an existing listener. Returns the `HOST:PORT` at which the jobs reach that listener.
    pub(crate) fn extend(
        &mut self,
        listener: &ExistingListener,
        rules: Vec<Yaml>,
        position: RulePosition,
    ) -> String {
        self.extended_listeners.push(listener.name.clone());
        self.changes.push(ConfigEdit {
            list: EditedList::Rules(listener.index),
            kind: match position {
                RulePosition::First => EditKind::Prepend(rules),
                RulePosition::Last => EditKind::Append(rules),
            },
        });
        let bind = listener.bind.parse::<SocketAddr>().ok();
        let ip = bind.map(|bind| bind.ip()).filter(|ip| !ip.is_unspecified());
        let port = listener
            .bind
            .rsplit(':')
            .next()
            .and_then(|port| port.parse().ok());
        self.address_for_jobs(SocketAddr::new(ip.unwrap_or(self.ip), port.unwrap_or_default()))
    }

    /// Adds the key `upstream.referer_file` to an existing listener. Returns the path that is the key's value.
    pub(crate) fn add_referer_file(&mut self, listener: &ExistingListener) -> io::Result<String> {
        let path = self.referer_file()?;
        self.changes.push(ConfigEdit {
            list: EditedList::Upstream(listener.index),
            kind: EditKind::AddKey("referer_file", path.clone()),
        });
        Ok(path)
    }

    /// Removes rules from an existing listener. Call this before other changes of the listener, which shift indexes.
    pub(crate) fn remove_rules(&mut self, listener: &ExistingListener, indexes: &[usize]) {
        self.changes.extend(indexes.iter().rev().map(|index| ConfigEdit {
            list: EditedList::Rules(listener.index),
            kind: EditKind::Remove(*index),
        }));
    }

    /// Takes all edits of the existing file out of the draft, in the order in which they must be applied.
    pub(crate) fn take_changes(&mut self) -> Vec<ConfigEdit> {
        let lists = [
            (EditedList::Locks, self.locks()),
            (EditedList::Listeners, self.listeners.clone()),
        ];
        let new = lists.into_iter().filter(|(_, items)| !items.is_empty());
        let mut changes = std::mem::take(&mut self.changes);
        changes.extend(new.map(|(list, items)| ConfigEdit {
            list,
            kind: EditKind::Append(items),
        }));
        changes
    }
}

/// Whether new rules go before or after the existing rules of a listener.
#[derive(Clone, Copy)]
pub(crate) enum RulePosition {
    First,
    Last,
}

/// Replaces `jobs` with the networks that the file allows for this job, because a job has the same hosts at all its
/// listeners. It is an error if `jobs` has a host outside these networks.
fn inherit_hosts(jobs: &mut Vec<IpNet>, written: &[String]) -> Result<(), SetupInputError> {
    let network = |text: &String| {
        text.parse()
            .or(text.parse::<std::net::IpAddr>().map(IpNet::from))
            .ok()
    };
    let known: Vec<_> = written.iter().filter_map(network).collect();
    if let Some(new) = jobs
        .iter()
        .find(|new| !known.iter().any(|known| known.contains(*new)))
    {
        return Err(SetupInputError::new(format!(
            "the file has this job without the host {new}; leave out --jobs, and add the host to allow.cidr of the job's listeners"
        )));
    }
    *jobs = known;
    Ok(())
}
