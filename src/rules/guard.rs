//! Which lock guards a resource: `share/{share}` is guarded by `locks/{share}`, for example.

use regex::Regex;

use super::pieces::{Piece, split};
use super::{Shape, ShapePart};

/// Gives the name of a resource's lock. Several resources may have the same lock.
#[derive(Clone, Debug)]
pub struct LockNames {
    resources: Regex,
    /// The lock's name, with `${1}` for the first part of the resource's name.
    lock: String,
    /// The text with which the names of all these locks begin.
    pub prefix: String,
    /// The names of the resources.
    pub shape: Shape,
}

impl LockNames {
    /// Reads the two templates. In `resource`, only the last `{name}` may stand for a text with slashes.
    ///
    /// # Errors
    /// What is wrong, and how to write it.
    pub fn parse(resource: &str, lock: &str) -> Result<LockNames, String> {
        let (mut names, mut parts, mut expression) = (Vec::new(), Vec::new(), String::new());
        for piece in split(resource)? {
            let (part, text) = match piece {
                Piece::Text(text) => (ShapePart::Text(text.into()), regex::escape(text)),
                Piece::Hole(name) => {
                    names.push(name.trim_start_matches('*'));
                    match names.len() == resource.matches('{').count() {
                        true => (ShapePart::Any, "(.+)".to_owned()),
                        false => (ShapePart::Segment, "([^/]+)".to_owned()),
                    }
                }
            };
            parts.push(part);
            expression += &text;
        }
        let filled = split(lock)?.into_iter().map(|piece| match piece {
            Piece::Text(text) => Ok(text.replace('$', "$$")),
            Piece::Hole(name) => match names.iter().position(|known| *known == name.trim_start_matches('*')) {
                Some(at) => Ok(format!("${{{}}}", at + 1)),
                None => Err(format!("{{{name}}} must also be in the resource {resource:?}, because a resource has only one lock")),
            },
        });
        Ok(LockNames {
            resources: Regex::new(&format!("(?s)^{expression}$")).map_err(|error| error.to_string())?,
            lock: filled.collect::<Result<_, _>>()?,
            prefix: lock.split('{').next().unwrap_or_default().to_owned(),
            shape: Shape::new(resource, parts),
        })
    }

    /// Whether one of these locks guards the resource.
    #[must_use]
    pub fn guard(&self, resource: &str) -> bool {
        self.resources.is_match(resource)
    }

    /// The resource's lock. `None` also if a lock service could refuse its name, or read it as another one.
    #[must_use]
    pub fn lock_of(&self, resource: &str) -> Option<String> {
        let mut lock = String::new();
        self.resources.captures(resource)?.expand(&self.lock, &mut lock);
        let is_odd =
            lock.split('/').any(|part| matches!(part, "." | "..")) || lock.contains(char::is_control);
        (!is_odd && lock.len() <= 1024).then_some(lock)
    }

    /// The text with which the names of all these resources begin.
    #[must_use]
    pub fn resource_prefix(&self) -> &str {
        self.shape.as_str().split('{').next().unwrap_or_default()
    }
}

impl PartialEq for LockNames {
    fn eq(&self, other: &Self) -> bool {
        (&self.shape, &self.lock) == (&other.shape, &other.lock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_of_the_resource_name_its_lock() {
        let names = LockNames::parse("db.{host}/{table}", "$locks/{table}@{host}").unwrap();
        assert_eq!(names.lock_of("db.a/b/c").as_deref(), Some("$locks/b/c@a"));
        assert!(!names.guard("dbxa/b"));
        assert_eq!((names.resource_prefix(), &*names.prefix), ("db.", "$locks/"));
    }

    #[test]
    fn a_name_that_leads_to_another_lock_is_guarded_but_has_no_lock() {
        let names = LockNames::parse("share/{share}", "locks/{share}").unwrap();
        for resource in ["share/../other", "share/a\nb"] {
            assert!(
                names.guard(resource) && names.lock_of(resource).is_none(),
                "{resource}"
            );
        }
    }
}
