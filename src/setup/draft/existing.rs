//! A read-only view of an existing configuration, for `init --add` and `lock-down`. It shows which data each job has
//! there. A *job* is a user's program that writes under one lock, and the name of that lock identifies it.
//!
//! The comparisons are cautious: two addresses or paths that may lead to the same data count as the same. If such
//! data were fenced as two resources, neither fence would protect it.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde::Deserialize;
use serde_json::Value;
use tokio::net::lookup_host;

use crate::base::lock_down::LockDown;
use crate::base::url::{UrlHost, UrlParts};
use crate::endpoint::{Endpoint, SCHEMES, UrlProtocol};

/// An existing configuration as a gate shows it, with all defaults filled in. It is empty if the file is new.
#[derive(Default, Deserialize)]
pub(crate) struct ExistingConfig {
    #[serde(default)]
    pub(super) listeners: Vec<ExistingListener>,
    #[serde(default)]
    pub(super) locks: Option<Vec<ExistingLock>>,
    pub(super) admin: Option<ExistingAdmin>,
    #[serde(default)]
    store: Value,
}

#[derive(Deserialize)]
pub(super) struct ExistingAdmin {
    pub(crate) bind: String,
}

#[derive(Deserialize)]
pub(super) struct ExistingLock {
    pub(crate) name: String,
    pub(crate) lock: String,
    pub(crate) resource: String,
}

#[derive(Clone, Deserialize)]
pub(crate) struct ExistingListener {
    /// The listener's position in the file's `listeners`.
    #[serde(skip)]
    pub(super) index: usize,
    pub(crate) name: String,
    pub(super) bind: String,
    pub(crate) protocol: String,
    pub(super) allow: Option<ExistingAllow>,
    pub(super) tls: Option<ExistingTls>,
    pub(crate) upstream: Value,
    pub(crate) lock_down: Option<LockDown>,
    #[serde(default)]
    pub(crate) clients: Value,
    #[serde(default)]
    pub(crate) s3: Value,
    /// The methods that count as reads. Only HTTP listeners have them.
    #[serde(default)]
    pub(crate) safe_methods: Vec<String>,
    rules: Option<Vec<ExistingRule>>,
}

#[derive(Clone, Deserialize)]
pub(super) struct ExistingAllow {
    pub(crate) cidr: Vec<String>,
}

#[derive(Clone, Deserialize)]
pub(super) struct ExistingTls {
    pub(crate) cert_file: PathBuf,
    pub(crate) key_file: PathBuf,
}

#[derive(Clone, Deserialize)]
pub(crate) struct ExistingRule {
    pub(crate) name: String,
    #[serde(default, rename = "match")]
    conditions: Value,
    action: Option<String>,
    #[serde(default)]
    resource: Value,
    #[serde(default)]
    fences: Value,
    #[serde(default)]
    fold_case: bool,
    safe_methods: Option<Vec<String>>,
    #[serde(skip)]
    pub(crate) owner: RuleOwner,
}

/// The job or the service whose tokens a rule compares.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) enum RuleOwner {
    /// The rule compares no tokens: its action is `deny` or `pass`.
    #[default]
    Nobody,
    Lock(String),
    /// The rule's resource has no entry in `locks`, so its lock is unknown.
    Unnamed,
    /// The rule is for a service whose clients name their own resources.
    Service,
}

impl ExistingConfig {
    pub(crate) fn read(shown: Value) -> io::Result<ExistingConfig> {
        let mut existing: ExistingConfig = serde_json::from_value(shown)?;
        let locks = existing.locks.as_deref().unwrap_or_default();
        for (index, listener) in existing.listeners.iter_mut().enumerate() {
            listener.index = index;
            for rule in listener.rules.iter_mut().flatten() {
                rule.owner = rule.owner_among(locks);
            }
        }
        Ok(existing)
    }

    pub(crate) fn listeners(&self) -> &[ExistingListener] {
        &self.listeners
    }

    pub(crate) fn may_have_several_gates(&self) -> bool {
        self.store["kind"] == "etcd"
    }

    pub(super) fn listeners_of_owner(&self, owner: &RuleOwner) -> impl Iterator<Item = &ExistingListener> {
        let has_rule =
            move |listener: &&ExistingListener| listener.fenced_rules().any(|rule| rule.owner == *owner);
        self.listeners.iter().filter(has_rule)
    }

    /// The listeners whose upstream may be one of these servers. With Redis Sentinel, `service` is the name under
    /// which the Sentinels know the primary.
    pub(crate) async fn listeners_at(
        &self,
        protocol: UrlProtocol,
        servers: &[String],
        service: Option<&str>,
    ) -> Vec<ExistingListener> {
        let own = resolve_hosts(servers).await;
        let mut found = Vec::new();
        for listener in &self.listeners {
            let (hosts, their_service) = listener.servers();
            let is_other_service = service
                .zip(their_service)
                .is_some_and(|(own, their)| own != their);
            if ![protocol.name(), "tcp"].contains(&&*listener.protocol) || is_other_service {
                continue;
            }
            let has_name = |host: &String| servers.iter().any(|own| own.eq_ignore_ascii_case(host));
            if hosts.iter().any(has_name) || resolve_hosts(&hosts).await.iter().any(|one| own.contains(one)) {
                found.push(listener.clone());
            }
        }
        found
    }
}

impl ExistingListener {
    pub(crate) fn rules(&self) -> &[ExistingRule] {
        self.rules.as_deref().unwrap_or_default()
    }

    /// The rules that compare tokens.
    pub(crate) fn fenced_rules(&self) -> impl Iterator<Item = &ExistingRule> {
        self.rules().iter().filter(|rule| rule.owner != RuleOwner::Nobody)
    }

    /// The entries of `clients` that may write.
    pub(crate) fn writers(&self) -> impl Iterator<Item = &Value> {
        let clients = self.clients.as_array().into_iter().flatten();
        clients.filter(|client| client["read_only"] != true)
    }

    pub(crate) fn referer_file(&self) -> Option<&str> {
        self.upstream["referer_file"].as_str()
    }

    /// Whether `upstream.url` has the same scheme and address as this URL of an HTTP store.
    pub(crate) fn has_url_of(&self, store: &Endpoint) -> bool {
        let own = self.upstream["url"]
            .as_str()
            .and_then(|own| Endpoint::read(own).ok());
        own.is_some_and(|own| own.address() == store.address() && own.family() == store.family())
    }

    /// Each `HOST:PORT` in `upstream.url`. If these are Sentinels, the second value is the name of their service.
    fn servers(&self) -> (Vec<String>, Option<&str>) {
        let Some(url) = self.upstream["url"].as_str().and_then(UrlParts::split) else {
            return (Vec::new(), None);
        };
        let scheme = SCHEMES.into_iter().find(|(name, ..)| *name == url.family());
        let usual = scheme.and_then(|(.., port)| port).unwrap_or_default();
        let hosts = url.hosts.split(',').filter_map(UrlHost::read);
        let service = url
            .scheme
            .contains("sentinel")
            .then(|| url.rest.trim_start_matches('/'));
        (hosts.map(|host| host.address(usual)).collect(), service)
    }

    /// The error for a job that asks for data which this rule fences for another job.
    pub(crate) fn shared_data_error(&self, rule: &ExistingRule, what: &str, hint: &str) -> io::Error {
        let other = match &rule.owner {
            RuleOwner::Lock(lock) => format!("the lock {lock}"),
            RuleOwner::Service => "the locks of a service".into(),
            RuleOwner::Unnamed | RuleOwner::Nobody => "a lock that the file doesn't name".into(),
        };
        io::Error::other(format!(
            "two locks would share {what}: the rule {:?} of the listener {:?} fences it for {other}. Tokens of different locks \
             can't be compared, so one job would shut the other out, or overwrite its data. {hint}, or let both take one lock",
            rule.name, self.name
        ))
    }

    /// The error for a job that asks for data which this rule already fences for the same job.
    pub(crate) fn already_fenced_error(&self, rule: &ExistingRule, what: &str) -> io::Error {
        io::Error::other(format!(
            "the rule {:?} of the listener {:?} fences {what} for this lock already; for another job, give its lock's name to --name",
            rule.name, self.name
        ))
    }
}

impl ExistingRule {
    fn owner_among(&self, locks: &[ExistingLock]) -> RuleOwner {
        match self.resource() {
            _ if matches!(self.action.as_deref(), Some("deny" | "pass")) => RuleOwner::Nobody,
            Some(resource) => {
                let entry = locks.iter().find(|entry| entry.resource == resource);
                entry.map_or(RuleOwner::Unnamed, |entry| RuleOwner::Lock(entry.lock.clone()))
            }
            None => RuleOwner::Service,
        }
    }

    /// The rule's first resource. `None` if the client names the resource.
    pub(crate) fn resource(&self) -> Option<&str> {
        self.resource.as_str().or(self.fences[0]["resource"].as_str())
    }

    /// The value of a key under `match`.
    pub(crate) fn condition(&self, key: &str) -> Option<&str> {
        self.conditions[key].as_str()
    }

    /// The methods that count as reads at the rule's path.
    pub(crate) fn read_methods<'r>(&'r self, listener: &'r ExistingListener) -> Vec<&'r str> {
        let Some(own) = &self.safe_methods else {
            return listener.safe_methods.iter().map(String::as_str).collect();
        };
        let listed = self.conditions["methods"].as_array();
        let is_not_taken = |method: &&String| listed.is_some_and(|all| all.iter().all(|one| one != *method));
        let others = listener.safe_methods.iter().filter(is_not_taken);
        own.iter().chain(others).map(String::as_str).collect()
    }

    /// Whether the condition `key` under `match` may match this value. A missing condition matches every value.
    pub(crate) fn may_match(&self, key: &str, value: &str) -> bool {
        self.condition(key)
            .is_none_or(|pattern| match pattern.split_once('*') {
                Some((start, _)) => value
                    .get(..start.len())
                    .is_some_and(|own| self.is_same(own, start)),
                None => self.is_same(pattern, value),
            })
    }

    /// Whether the rule may match a path in this folder or above it. `folder` has no slashes at its ends.
    pub(crate) fn may_match_folder(&self, folder: &str) -> bool {
        self.may_match_folder_with(folder, |own, other| self.is_same(own, other))
    }

    /// Like [`ExistingRule::may_match_folder`], for a store that ignores letter case.
    pub(super) fn may_match_folder_ignoring_case(&self, folder: &str) -> bool {
        self.may_match_folder_with(folder, |own, other| own.to_lowercase() == other.to_lowercase())
    }

    fn may_match_folder_with(&self, folder: &str, is_same: impl Fn(&str, &str) -> bool) -> bool {
        let own = self.condition("path").unwrap_or_default().split('/').skip(1);
        let own = own.take_while(|segment| !segment.contains("{*"));
        let mut pairs = own.zip(folder.split('/').filter(|segment| !segment.is_empty()));
        pairs.all(|(own, other)| own.is_empty() || own.contains('{') || is_same(own, other))
    }

    fn is_same(&self, one: &str, other: &str) -> bool {
        one == other || self.fold_case && one.to_lowercase() == other.to_lowercase()
    }
}

/// The addresses of all these hosts. A name that can't be resolved is skipped.
async fn resolve_hosts(hosts: &[String]) -> Vec<SocketAddr> {
    let mut all = Vec::new();
    for host in hosts {
        all.extend(lookup_host(host).await.into_iter().flatten());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::ExistingRule;

    #[test]
    fn a_rule_reaches_the_folders_below_and_above_its_path() {
        for (path, folder, wanted) in [
            ("/lake/a/{*key}", "lake/a/b", true),
            ("/lake/a/{*key}", "lake", true),
            ("/lake/a/{*key}", "", true),
            ("/lake/{table}/x", "lake/b", true),
            ("/{*all}", "lake/b", true),
            ("/lake/a/{*key}", "lake/ab", false),
            ("/lake/a", "lake/A", false),
            ("/lake/{table}/x", "lake/b/y", false),
        ] {
            let rule = serde_json::json!({ "name": "job", "match": { "path": path } });
            let rule: ExistingRule = serde_json::from_value(rule).unwrap();
            assert_eq!(rule.may_match_folder(folder), wanted, "{path} {folder}");
        }
    }
}
