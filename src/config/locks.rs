//! The keys under `locks`: lock services that the gate watches and asks.

use super::kinds::Optional;
use super::reader::Reader;
use super::secret::read_password;
use super::shape::Form;
use super::values::{File, Flag, Name, Text};
use crate::base::TokenFormat;
use crate::locks::ServiceUrl;
use crate::rules::{Fenced, LockNames};
use crate::{scalars, section};

/// A lock service, and the resources that its locks guard.
#[derive(Clone, PartialEq, Debug)]
pub struct LockService {
    /// Its name in metrics and logs.
    pub name: String,
    /// Where it is.
    pub url: ServiceUrl,
    /// Which lock guards which resource.
    pub names: LockNames,
    /// How the rules write the tokens of these resources.
    pub format: TokenFormat,
    /// A mark rises when its holder is gone.
    pub watch: bool,
    /// Only the present holder's number may raise a mark.
    pub confirm: bool,
}

impl LockService {
    /// Names the lock of a resource for people. `None` if this service has none for it.
    #[must_use]
    pub fn describe_lock(&self, resource: &str) -> Option<String> {
        Some(format!(
            "the lock {:?} of the service {}",
            self.names.lock_of(resource)?,
            self.name
        ))
    }
}

section! {
    /// A lock service.
    pub struct LockKeys = "a lock service" {
        /// The name of the service in metrics and logs.
        name: Name => "jobs",
        /// The service's URL as for `fencegate hold --lock`, but without the name of a lock.
        url: SecretUrl => "etcd://10.0.0.1:2379",
        /// The name of the lock that guards a resource. {name} stands for a part of the resource's name.
        lock: Text => "locks/{share}",
        /// The resources that these locks guard, as the rules name them.
        resource: Text => "share/{share}",
        /// Raises the mark as soon as a holder has lost its lock, before the next holder has written.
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
    SecretUrl(ServiceUrl): "a URL", "URLs", Form::Secret, ServiceUrl::parse;
}

/// Checks the services against each other and against the fences of all rules.
pub(super) fn check(reader: &mut Reader, all: &[LockKeys], fences: &[&Fenced]) -> Vec<LockService> {
    let mut services: Vec<LockService> = Vec::new();
    // After a problem, the fences of a listener or of a rule may be missing.
    let has_all_fences = reader.problems.is_empty();
    for keys in all {
        if reader.problems.is_cut() {
            break;
        }
        let Some(service) = keys.build(reader, fences, has_all_fences) else {
            continue;
        };
        for first in &services {
            if first.name == service.name {
                reader.problem(
                    keys.places.value("name"),
                    format!("two lock services are named {:?}", first.name),
                );
            } else if first.names.shape.overlaps(&service.names.shape, false) {
                let message = format!(
                    "the locks of {:?} and {:?} can guard the same resource; give each resource one lock",
                    first.name, service.name
                );
                reader.problem(keys.places.value("resource"), message);
            }
        }
        services.push(service);
    }
    services
}

impl LockKeys {
    fn build(&self, reader: &mut Reader, fences: &[&Fenced], has_all_fences: bool) -> Option<LockService> {
        let places = &self.places;
        let mut url = self.url.clone();
        reader.shown.push((places.path("url"), url.to_string().into()));
        for warning in url.warnings() {
            reader.warn(places.value("url"), warning);
        }
        if let Some(path) = &self.password_file {
            url.password = Some(reader.made(places, "password_file", read_password(path))?);
        }
        let names = reader.made(places, "lock", LockNames::parse(&self.resource, &self.lock))?;
        let guarded: Vec<_> = fences
            .iter()
            .filter(|fence| fence.shape.overlaps(&names.shape, false))
            .collect();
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
        let of_service = url.format.unwrap_or(format);
        if let Some(other) = guarded.iter().find(|fence| !fence.format.same_kind(of_service)) {
            let message = format!(
                "the rule {:?} needs format: {} for the numbers of this service",
                other.rule,
                of_service.as_str()
            );
            return reader.made(places, "resource", Err(message));
        }
        Some(LockService {
            name: self.name.clone(),
            url,
            names,
            format,
            watch: self.watch,
            confirm: self.confirm,
        })
    }
}
