//! Maps a resource to the lock that guards it, as the entries of `locks` in the configuration say. For example, the
//! resource `share/{share}` is guarded by the lock `locks/{share}`.
//!
//! The tokens of different locks can't be compared. So the gate needs this mapping when a client names its lock.

use regex::Regex;
use smallvec::SmallVec;

use super::template_syntax::{TemplatePiece, split};
use super::{NameShape, ShapePart};

/// One entry of `locks`, which maps resource names to lock names. Several resources may have the same lock.
#[derive(Clone, Debug)]
pub(crate) struct LockNames {
    resources: ResourceMatcher,
    lock: Box<[LockNamePart]>,
    /// The text with which the names of all these locks begin.
    pub(crate) prefix: String,
    /// The names of the resources.
    pub(crate) shape: NameShape,
    /// The entry has `required: true`, so a write must name its lock.
    pub(crate) is_required: bool,
}

/// Matches a resource's name against the entry's template, and captures the texts of its placeholders.
#[derive(Clone, Debug)]
enum ResourceMatcher {
    /// The fixed texts before, between and after the placeholders. Each placeholder but the last ends at a slash.
    Between(Box<[String]>),
    /// A regular expression for all other templates. It is slower.
    Expression(Regex),
}

/// A part of a lock's name.
#[derive(Clone, PartialEq, Eq, Debug)]
enum LockNamePart {
    Text(Box<str>),
    /// The text that the placeholder with this index has captured in the resource's name.
    Captured(usize),
}

/// All entries of `locks`. No two of them guard the same resource.
#[derive(PartialEq, Debug, Default)]
pub struct LockMappings(Vec<LockNames>);

/// The lock of one resource.
#[derive(Debug)]
pub(super) struct ResourceLock<'a> {
    lock: &'a [LockNamePart],
    captures: ResourceParts<'a>,
}

type ResourceParts<'a> = SmallVec<&'a str, 4>;

impl LockMappings {
    pub(super) const NONE: &'static LockMappings = &LockMappings(Vec::new());

    pub(crate) fn new(entries: impl IntoIterator<Item = LockNames>) -> LockMappings {
        LockMappings(entries.into_iter().collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether some entry has `required: true`.
    pub(crate) fn requires_lock_names(&self) -> bool {
        self.required().next().is_some()
    }

    pub(crate) fn required(&self) -> impl Iterator<Item = &LockNames> {
        self.0.iter().filter(|names| names.is_required)
    }

    pub(crate) fn is_required_for(&self, resource: &str) -> bool {
        self.required().any(|names| names.guard(resource))
    }

    /// The name of the resource's lock, if an entry covers it.
    pub(crate) fn name_of(&self, resource: &str) -> Option<String> {
        self.of(resource).map(|guard| guard.name())
    }

    #[inline]
    pub(super) fn of<'a>(&'a self, resource: &'a str) -> Option<ResourceLock<'a>> {
        self.0.iter().find_map(|names| names.of(resource))
    }
}

impl ResourceLock<'_> {
    /// The texts that make up the lock's name.
    pub(super) fn parts(&self) -> impl Iterator<Item = &str> {
        self.lock.iter().map(|part| match part {
            LockNamePart::Text(text) => &**text,
            LockNamePart::Captured(index) => self.captures[*index],
        })
    }

    pub(super) fn name(&self) -> String {
        self.parts().collect()
    }

    #[inline]
    /// Whether the lock has this name.
    pub(super) fn is(&self, name: &[u8]) -> bool {
        let rest = self
            .parts()
            .try_fold(name, |rest, part| rest.strip_prefix(part.as_bytes()));
        rest.is_some_and(<[u8]>::is_empty)
    }
}

impl ResourceMatcher {
    fn new(texts: Vec<String>) -> Result<ResourceMatcher, String> {
        let between = texts.get(1..texts.len() - 1).unwrap_or_default();
        if between.iter().all(|text| text.starts_with('/')) {
            return Ok(ResourceMatcher::Between(texts.into()));
        }
        let escaped: Vec<String> = texts.iter().map(|text| regex::escape(text)).collect();
        let front = escaped[..texts.len() - 1].join("([^/]+)");
        let last = &escaped[texts.len() - 1];
        let expression = Regex::new(&format!("(?s)^{front}(.+){last}$"));
        Ok(ResourceMatcher::Expression(
            expression.map_err(|error| error.to_string())?,
        ))
    }

    #[inline]
    fn capture<'r>(&self, resource: &'r str) -> Option<ResourceParts<'r>> {
        let texts = match self {
            ResourceMatcher::Between(texts) => texts,
            ResourceMatcher::Expression(expression) => {
                let found = expression.captures(resource)?;
                return found.iter().skip(1).map(|part| Some(part?.as_str())).collect();
            }
        };
        let mut rest = resource.strip_prefix(&texts[0])?;
        let mut captures = ResourceParts::new();
        let Some((last, between)) = texts[1..].split_last() else {
            return rest.is_empty().then_some(captures);
        };
        for text in between {
            let (part, after) = rest.split_at(rest.find('/').filter(|at| *at > 0)?);
            captures.push(part);
            rest = after.strip_prefix(text)?;
        }
        captures.push(rest.strip_suffix(last).filter(|part| !part.is_empty())?);
        Some(captures)
    }
}

impl LockNames {
    /// Reads the two templates. In `resource`, only the last `{name}` may stand for a text with slashes.
    ///
    /// # Errors
    /// The text says what is wrong, and how to write the templates.
    pub(crate) fn parse(resource: &str, lock: &str) -> Result<LockNames, String> {
        let mut names = Vec::new();
        let mut parts = Vec::new();
        let mut texts = vec![String::new()];
        for piece in split(resource)? {
            parts.push(match piece {
                TemplatePiece::Text(text) => {
                    texts[names.len()] += text;
                    ShapePart::Text(text.into())
                }
                TemplatePiece::Placeholder(name) => {
                    names.push(name.trim_start_matches('*'));
                    texts.push(String::new());
                    match names.len() == resource.matches('{').count() {
                        true => ShapePart::Any,
                        false => ShapePart::Segment,
                    }
                }
            });
        }
        let filled = split(lock)?.into_iter().map(|piece| match piece {
            TemplatePiece::Text(text) => Ok(LockNamePart::Text(text.into())),
            TemplatePiece::Placeholder(name) => match names.iter().position(|known| *known == name.trim_start_matches('*')) {
                Some(at) => Ok(LockNamePart::Captured(at)),
                None => Err(format!("{{{name}}} must also be in the resource {resource:?}, because a resource has only one lock")),
            },
        });
        Ok(LockNames {
            resources: ResourceMatcher::new(texts)?,
            lock: filled.collect::<Result<_, _>>()?,
            prefix: lock.split('{').next().unwrap_or_default().to_owned(),
            shape: NameShape::new(resource, parts),
            is_required: false,
        })
    }

    /// Whether one of these locks guards the resource.
    #[must_use]
    pub(crate) fn guard(&self, resource: &str) -> bool {
        self.of(resource).is_some()
    }

    /// The name of the resource's lock. `None` if this entry doesn't cover the resource, or if a lock service could
    /// refuse the name or read it as another one.
    #[must_use]
    pub(crate) fn lock_of(&self, resource: &str) -> Option<String> {
        let lock = self.of(resource)?.name();
        let is_odd =
            lock.split('/').any(|part| matches!(part, "." | "..")) || lock.contains(char::is_control);
        (!is_odd && lock.len() <= NAME_BYTES_MAX).then_some(lock)
    }

    #[inline]
    fn of<'a>(&'a self, resource: &'a str) -> Option<ResourceLock<'a>> {
        Some(ResourceLock {
            lock: &self.lock,
            captures: self.resources.capture(resource)?,
        })
    }

    /// Whether all resources have the same lock. `prefix` is then its whole name.
    pub(crate) fn is_one_lock(&self) -> bool {
        self.lock.iter().all(|part| matches!(part, LockNamePart::Text(_)))
    }

    /// The text with which the names of all these resources begin.
    #[must_use]
    pub(crate) fn resource_prefix(&self) -> &str {
        self.shape.as_str().split('{').next().unwrap_or_default()
    }
}

impl PartialEq for LockNames {
    fn eq(&self, other: &Self) -> bool {
        (&self.shape, &self.lock, self.is_required) == (&other.shape, &other.lock, other.is_required)
    }
}

/// The longest name of a lock.
pub(crate) const NAME_BYTES_MAX: usize = 1024;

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
    fn only_the_last_part_can_have_slashes() {
        for (template, resource, lock) in [
            ("t/{a}/x/{b}.y", "t/1/x/2/3.y.y", Some("2/3.y@1")),
            ("t/{a}/x/{b}.y", "t/1/1/x/2.y", None),
            ("t/{a}/x/{b}.y", "t//x/2.y", None),
            ("t/{a}/x/{b}.y", "t/1/x/.y", None),
            ("{a}/{b}", "1/2/3", Some("2/3@1")),
            ("{a}-{b}", "1-2-3/4", Some("3/4@1-2")),
            ("{a}-{b}", "1/2-3", None),
        ] {
            let names = LockNames::parse(template, "{b}@{a}").unwrap();
            assert_eq!(names.lock_of(resource).as_deref(), lock, "{template} {resource}");
        }
        let fixed = LockNames::parse("one", "lock").unwrap();
        assert!(fixed.guard("one") && !fixed.guard("one/two"));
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
