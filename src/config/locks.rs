//! Reads the list `locks`. Each entry says which lock guards which resources, so that a token counts only for the
//! resources of its own lock.
//!
//! An entry with a `url` also names a lock service, which the gate can use for the marks (each resource's highest
//! token). With `watch`, the gate raises a mark as soon as its holder has lost the lock. With `confirm`, the gate asks
//! the service before it lets a new token raise a mark.

use std::sync::Arc;

use super::kinds::Optional;
use super::reader::ConfigReader;
use super::secret::read_password;
use super::shape::ScalarForm;
use super::values::{File, Flag, Name, Text};
use crate::base::TokenFormat;
use crate::decide::rules::{FenceSummary, LockMappings, LockNames};
use crate::locks::ServiceUrl;
use crate::{scalars, section};

/// A lock service, and the resources that its locks guard.
#[derive(Clone, PartialEq, Debug)]
pub struct LockServiceConfig {
    /// Its name in metrics and logs.
    pub(crate) name: String,
    /// The address of the service.
    pub url: ServiceUrl,
    /// Which lock guards which resource.
    pub(crate) names: LockNames,
    /// The token format that the rules use for these resources.
    pub(crate) format: TokenFormat,
    /// Whether the gate raises a mark as soon as its holder has lost the lock.
    pub watch: bool,
    /// Whether only the current holder's token may raise a mark.
    pub(crate) confirm: bool,
}

impl LockServiceConfig {
    /// Describes the lock of a resource, for a message. `None` if this service has no lock for the resource.
    #[must_use]
    pub(crate) fn describe_lock(&self, resource: &str) -> Option<String> {
        let lock = self.names.lock_of(resource)?;
        Some(format!("the lock {lock:?} of the service {}", self.name))
    }
}

section! {
    /// Locks, the resources that they guard, and their service.
    pub(crate) struct LockServiceKeys = "a lock service" {
        /// The name of the service in metrics and logs.
        name: Name => "jobs",
        /// The service's URL as for `fencegate hold --lock`, but without the name of a lock. If left out, no
        /// service is asked.
        url: Optional<SecretUrl> => "etcd://10.0.0.1:2379",
        /// The name of the lock that guards a resource. {name} stands for a part of the resource's name.
        lock: Text => "locks/{share}",
        /// The resources that these locks guard, as the rules name them.
        resource: Text => "share/{share}",
        /// A write to these resources must name its lock, as `fencegate hold` does. A read that names none passes as
        /// if it had no token. Without this key, the token alone decides about such requests.
        required: Flag = "false",
        /// Raises the mark as soon as a holder has lost its lock, before the next holder has written. This
        /// needs a url.
        watch: Flag = "true",
        /// Lets only the number of the present holder raise a mark. While the service can't be asked, new
        /// holders get 503.
        confirm: Flag = "false",
        /// The file with the password of the user in the URL, or with Consul's token. If left out, it comes
        /// from the environment, as for `fencegate hold`.
        password_file: Optional<File> => "/run/secrets/locks",
    }
}

scalars! {
    /// A URL that may have a password in it.
    pub(crate) SecretUrl(ServiceUrl): "a URL", "URLs", ScalarForm::Secret, ServiceUrl::parse;
}

/// Builds the mapping from resources to locks. It skips invalid entries, which [`check`] reports later.
pub(super) fn guards(all: &[LockServiceKeys]) -> Arc<LockMappings> {
    Arc::new(LockMappings::new(all.iter().filter_map(|keys| keys.names().ok())))
}

/// Checks the entries against each other, and against `fences`: the resources and token formats of all rules.
/// Returns the entries that have a `url`.
pub(super) fn check(
    reader: &mut ConfigReader,
    all: &[LockServiceKeys],
    fences: &[&FenceSummary],
) -> Vec<LockServiceConfig> {
    let mut services = Vec::new();
    let mut seen = Vec::<(&str, LockNames)>::new();
    // After a problem, the fences of a listener or of a rule may be missing.
    let has_all_fences = reader.problems.is_empty();
    for keys in all {
        if reader.problems.is_truncated() {
            break;
        }
        let url = keys.url(reader);
        keys.warn_of_other_syntax(reader);
        let Some(names) = reader.made(&keys.places, "lock", keys.names()) else {
            continue;
        };
        let Some(format) = keys.format(reader, &names, fences, has_all_fences) else {
            continue;
        };
        for (name, first) in &seen {
            if *name == keys.name {
                let message = format!("two lock services are named {name:?}");
                reader.problem(keys.places.value("name"), message);
            } else if first.shape.overlaps(&names.shape, false) {
                let message = format!(
                    "the locks of {name:?} and {:?} can guard the same resource; give each resource one lock",
                    keys.name
                );
                reader.problem(keys.places.value("resource"), message);
            }
        }
        seen.push((&keys.name, names.clone()));
        services.extend(url.map(|url| LockServiceConfig {
            name: keys.name.clone(),
            url,
            names,
            format,
            watch: keys.watch,
            confirm: keys.confirm,
        }));
    }
    services
}

impl LockServiceKeys {
    fn names(&self) -> Result<LockNames, String> {
        let plain = self.url.as_ref().map(|url| url.plain_name(&self.lock));
        let mut names = LockNames::parse(&self.resource, plain.unwrap_or(&self.lock))?;
        names.is_required = self.required;
        self.url
            .iter()
            .try_for_each(|url| url.check_lease_names(&self.lock))
            .map_err(|error| error.to_string())?;
        Ok(names)
    }

    /// The service's URL with its password. `None` if the entry has no URL, or if a problem was reported.
    fn url(&self, reader: &mut ConfigReader) -> Option<ServiceUrl> {
        let places = &self.places;
        let Some(mut url) = self.url.clone() else {
            self.check_without_url(reader);
            return None;
        };
        reader.shown.push((places.path("url"), url.to_string().into()));
        for warning in url.warnings() {
            reader.warn(places.value("url"), warning);
        }
        if let Some(path) = &self.password_file {
            url.password = Some(reader.made(places, "password_file", read_password(path))?);
        }
        Some(url)
    }

    /// Warns if `lock` or `resource` is written as a glob pattern, or `lock` as a URL. Both are taken literally.
    fn warn_of_other_syntax(&self, reader: &mut ConfigReader) {
        for (key, text) in [("lock", &self.lock), ("resource", &self.resource)] {
            let warning = if text.replace("{*", "{").contains('*') {
                "* is fixed text here; write {name} for a part that varies"
            } else if key == "lock" && text.contains("://") {
                "this is only the lock's name; the service's URL belongs under url"
            } else {
                continue;
            };
            reader.warn_at_value(&self.places, key, Some(warning.into()));
        }
    }

    /// For an entry without `url`: refuses the keys that need a lock service.
    fn check_without_url(&self, reader: &mut ConfigReader) {
        let places = &self.places;
        for (key, is_set) in [
            ("watch", self.watch && places.has("watch")),
            ("confirm", self.confirm),
            ("password_file", self.password_file.is_some()),
        ] {
            if is_set {
                let message = "needs a lock service; add its url, or remove this key";
                reader.problem_at_key(places, key, message);
            }
        }
        reader.shown.push((places.path("watch"), false.into()));
    }

    /// The token format that the rules use for these resources. It must fit the tokens of the service.
    fn format(
        &self,
        reader: &mut ConfigReader,
        names: &LockNames,
        fences: &[&FenceSummary],
        has_all_fences: bool,
    ) -> Option<TokenFormat> {
        let places = &self.places;
        let is_guarded = |fence: &&FenceSummary| fence.shape.overlaps(&names.shape, false);
        let guarded: Vec<_> = fences.iter().copied().filter(is_guarded).collect();
        let Some(format) = guarded.first().map(|fence| fence.format) else {
            if !has_all_fences {
                return None;
            }
            let message = format!(
                "no rule names a resource like {:?}; copy the resource of a rule",
                self.resource
            );
            return reader.made(places, "resource", Err(message));
        };
        let of_service = self.url.as_ref().and_then(|url| url.format).unwrap_or(format);
        if let Some(other) = guarded.iter().find(|fence| !fence.format.same_kind(of_service)) {
            let message = format!(
                "the rule {:?} needs format: {} for the numbers of this service",
                other.rule,
                of_service.as_str()
            );
            return reader.made(places, "resource", Err(message));
        }
        Some(format)
    }
}
