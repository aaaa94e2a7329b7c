//! Chooses the resource name for each rule that `init` writes. The gate compares tokens only within one resource.
//!
//! By default a job (a user's program with one lock) has one resource for each kind of store. The reason is that two
//! addresses or paths can lead to the same data: through a pooler, another node, an alias, or a request that names its
//! target in the body. A server, a bucket or a folder gets a resource of its own only if its data is known to be
//! separate.
//!
//! Under one lock, a shared resource is always safe. At worst, a new holder waits for an old write to another server.

use std::collections::BTreeSet;

use super::ConfigDraft;
use super::existing::{ExistingListener, ExistingRule, RuleOwner};
use crate::endpoint::{Endpoint, UrlProtocol};

/// The resources that a draft adds to the file.
#[derive(Default)]
pub(crate) struct DraftResources {
    new: Vec<NewResource>,
    /// Whether `init` got URLs of several HTTP servers. A folder at one of them may be any folder at another.
    pub(crate) has_several_http_servers: bool,
}

/// The data that a new rule fences.
pub(crate) struct RuleTarget<'t> {
    pub(crate) url: &'t Endpoint,
    /// The server's own id. Servers with different ids have different data. The configuration doesn't store it.
    pub(crate) server_id: Option<&'t str>,
    pub(crate) is_s3: bool,
    /// Whether the data can be reached only at this path. No other path at this address leads to the data, and neither
    /// does another URL that was given to `init`.
    pub(crate) is_separate: bool,
    /// The existing listeners that may lead to the same server.
    pub(crate) existing_listeners: &'t [ExistingListener],
}

struct NewResource {
    name: String,
    kind: StoreFamily,
    server_id: Option<String>,
}

#[derive(Clone, Copy, PartialEq)]
struct StoreFamily {
    protocol: UrlProtocol,
    is_s3: bool,
}

impl ConfigDraft {
    /// Returns a resource of the job that may cover the target's data. If there is none, adds one with this name.
    pub(crate) fn choose_resource(&mut self, name: String, target: &RuleTarget<'_>) -> String {
        let known = self.resource_in_file(target);
        let known = known.or_else(|| self.resources.related(target).next().map(str::to_owned));
        let resource = known.unwrap_or_else(|| self.resources.add(name, target));
        self.warn_of_overlapping_resources(&resource, target);
        resource
    }

    /// A resource in the existing file that fits the target. If several fit, the likeliest to cover its data wins.
    fn resource_in_file(&self, target: &RuleTarget<'_>) -> Option<String> {
        let folder = target.url.login().path;
        let usable = self.related_rules(target).filter(|(listener, rule)| {
            // If the file names no lock for a rule at another server, that rule may belong to another lock.
            let has_lock = rule.owner != RuleOwner::Unnamed || target.may_be_upstream_of(listener);
            let is_fixed = rule.resource().is_some_and(|name| !name.contains('{'));
            self.owns(&rule.owner) && has_lock && is_fixed
        });
        let (_, rule) = usable.min_by_key(|(listener, rule)| {
            (
                !rule.may_match_folder_ignoring_case(&folder),
                !target.may_be_upstream_of(listener),
            )
        })?;
        rule.resource().map(str::to_owned)
    }

    /// Warns if other resources may reach the target's data. Existing resources are never merged, because the gate may
    /// have stored tokens for them, or they may belong to different locks.
    fn warn_of_overlapping_resources(&mut self, resource: &str, target: &RuleTarget<'_>) {
        let others: BTreeSet<&str> = self
            .related_rules(target)
            .filter(|(listener, rule)| self.owns(&rule.owner) || target.may_be_upstream_of(listener))
            .filter_map(|(_, rule)| rule.resource())
            .chain(self.resources.related(target))
            .filter(|other| *other != resource)
            .collect();
        if !others.is_empty() {
            self.steps.add_risk(format!(
                "{}: if the resources {resource} and {} can reach the same data, a late write can land. Then give them one lock \
                 and one resource.",
                target.url.address(),
                others.into_iter().collect::<Vec<_>>().join(", ")
            ));
        }
    }

    /// The existing rules for the target's kind of store, except those that are known to fence other data.
    fn related_rules(
        &self,
        target: &RuleTarget<'_>,
    ) -> impl Iterator<Item = (&ExistingListener, &ExistingRule)> {
        let listeners = self.existing.listeners.iter();
        listeners
            .filter(|listener| target.kind().matches_listener(listener))
            .flat_map(|listener| listener.fenced_rules().map(move |rule| (listener, rule)))
            .filter(|(listener, rule)| !target.is_separate_from(listener, rule))
    }
}

impl DraftResources {
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.new.iter().map(|resource| &*resource.name)
    }

    /// The names of the new resources that may cover the target's data.
    fn related(&self, target: &RuleTarget<'_>) -> impl Iterator<Item = &str> {
        let is_related = |resource: &&NewResource| {
            let ids = resource.server_id.as_deref().zip(target.server_id);
            resource.kind == target.kind()
                && !target.is_separate
                && ids.is_none_or(|(one, other)| one == other)
        };
        self.new.iter().filter(is_related).map(|resource| &*resource.name)
    }

    fn add(&mut self, name: String, target: &RuleTarget<'_>) -> String {
        self.new.push(NewResource {
            name: name.clone(),
            kind: target.kind(),
            server_id: target.server_id.map(str::to_owned),
        });
        name
    }
}

impl<'t> RuleTarget<'t> {
    /// A target that is a whole server, for which the existing file has no rule of this job.
    pub(crate) fn server(url: &'t Endpoint, server_id: Option<&'t str>) -> RuleTarget<'t> {
        RuleTarget {
            url,
            server_id,
            is_s3: false,
            is_separate: false,
            existing_listeners: &[],
        }
    }

    fn kind(&self) -> StoreFamily {
        StoreFamily {
            protocol: self.url.protocol,
            is_s3: self.is_s3,
        }
    }

    /// Whether the listener may lead to the target's server.
    fn may_be_upstream_of(&self, listener: &ExistingListener) -> bool {
        self.existing_listeners
            .iter()
            .any(|one| one.index == listener.index)
    }

    fn is_separate_from(&self, listener: &ExistingListener, rule: &ExistingRule) -> bool {
        self.is_separate
            && listener.has_url_of(self.url)
            && !rule.may_match_folder_ignoring_case(&self.url.login().path)
    }
}

impl StoreFamily {
    fn matches_listener(self, listener: &ExistingListener) -> bool {
        listener.protocol == self.protocol.name() && listener.s3.is_object() == self.is_s3
    }
}
