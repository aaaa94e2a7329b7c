//! Computes a resource's new name from its old name alone, after a reload has changed a rule's template. This is needed
//! for writes whose requests are no longer available, so that the new rules can't be applied to them.
//!
//! Here a *fence* is the part of a rule that names a resource with a template, such as `orders/{id}`.

use std::collections::HashMap;

use super::fold::folded;
use super::template_syntax::{TemplatePiece, split};
use super::{AnyRule, FenceSummary, IdType, NamePattern, ShapePart};
use crate::base::TokenFormat;

/// A fence of the earlier rules, and a fence of the current rules that may get some of its requests.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct FenceRename {
    pub(crate) from: FenceNames,
    pub(crate) to: FenceNames,
    /// Whether a placeholder stands for the same part of a request in both templates.
    has_same_captures: bool,
}

/// The names that a fence can give.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct FenceNames {
    pub(crate) pattern: NamePattern,
    pub(crate) format: TokenFormat,
    template: Box<str>,
    parts: Vec<ShapePart>,
    fold_case: bool,
    types: Vec<(Box<str>, IdType)>,
}

impl FenceRename {
    /// The renames between two rules that may match the same request. A fence that both rules have is left out.
    pub(super) fn between<R: AnyRule>(old: &R, new: &R) -> Vec<FenceRename> {
        let has_same_captures = old.captures_like(new);
        let names = |rule: &R| -> Vec<_> { rule.fences().map(|fence| FenceNames::of(&fence)).collect() };
        let before = names(old);
        let after = names(new);
        let changes = |names: &&FenceNames| {
            let means_the_same = has_same_captures || names.fixed_name().is_some();
            !(means_the_same && before.contains(names) && after.contains(names))
        };
        let mut renames = Vec::new();
        for from in before.iter().filter(changes) {
            renames.extend(after.iter().filter(changes).map(|to| FenceRename {
                from: from.clone(),
                to: to.clone(),
                has_same_captures,
            }));
        }
        renames
    }

    /// The new name for this old one. `None` if the old name is not enough to determine it.
    pub(crate) fn new_name(&self, old: &str) -> Option<String> {
        if let Some(name) = self.to.fixed_name() {
            return Some(name.to_owned());
        }
        let has_lost_case = self.from.fold_case && !self.to.fold_case;
        if !self.has_same_captures || has_lost_case {
            return None;
        }
        self.fill(&self.from.captures(old)?)
    }

    /// Whether the new fence gives some id a type, such as `int`, that the id didn't have in the old fence.
    pub(crate) fn adds_type(&self) -> bool {
        let is_new = |typed| !self.from.types.contains(typed);
        self.to.types.iter().any(is_new) && self.from.format.same_kind(self.to.format)
    }

    /// The new name for an old name whose id isn't in canonical form, such as `007` for `7`. Placeholders with the
    /// same name count as the same id.
    pub(crate) fn name_with_types(&self, old: &str) -> Option<String> {
        self.from.pattern.fits(old).then_some(())?;
        let spelled = self.from.captures(old)?;
        let mut ids = Vec::new();
        for (placeholder, id_type) in &self.to.types {
            let text = spelled.get(&**placeholder)?;
            ids.push((
                &**placeholder,
                id_type
                    .name_of_text(text)
                    .or_else(|| id_type.name_of_json(text))?,
            ));
        }
        let mut plain = spelled.clone();
        plain.extend(ids.iter().map(|(placeholder, id)| (*placeholder, &**id)));
        (plain != spelled).then(|| self.fill(&plain))?
    }

    /// The new name with these texts for its placeholders.
    fn fill(&self, captures: &HashMap<&str, &str>) -> Option<String> {
        let texts = split(&self.to.template)
            .ok()?
            .into_iter()
            .map(|piece| match piece {
                TemplatePiece::Text(text) => Some(text),
                TemplatePiece::Placeholder(placeholder) => captures.get(placeholder).copied(),
            });
        let mut name = texts.collect::<Option<String>>()?;
        if self.to.fold_case {
            name = folded(&name).collect();
        }
        self.to.pattern.fits(&name).then_some(name)
    }
}

impl FenceNames {
    fn of(fence: &FenceSummary) -> FenceNames {
        FenceNames {
            pattern: NamePattern::of_fence(fence),
            format: fence.format,
            template: fence.shape.as_str().into(),
            parts: fence.shape.parts(fence.fold_case).collect(),
            fold_case: fence.fold_case,
            types: fence.shape.types.clone(),
        }
    }

    /// The name, if there is only one.
    fn fixed_name(&self) -> Option<&str> {
        let is_text = |part: &ShapePart| matches!(part, ShapePart::Text(_));
        self.parts.iter().all(is_text).then(|| self.pattern.prefix())
    }

    /// What each placeholder stands for in this name. `None` if the name could be split in more than one way.
    fn captures<'n>(&self, mut name: &'n str) -> Option<HashMap<&str, &'n str>> {
        use ShapePart::{Segment, Text};
        let pieces = split(&self.template).ok()?;
        if pieces.len() != self.parts.len() {
            return None;
        }
        let mut captures = HashMap::new();
        for (at, piece) in pieces.into_iter().enumerate() {
            let len = match &self.parts[at..] {
                [Text(text), ..] => text.len(),
                [_] => name.len(),
                [_, Text(last)] => name.strip_suffix(&**last)?.len(),
                [Segment, Text(next), ..] if next.starts_with('/') => name.find('/')?,
                [_, Text(next), ..] if name.find(&**next) == name.rfind(&**next) => name.find(&**next)?,
                _ => return None,
            };
            let (value, rest) = name.split_at_checked(len)?;
            if let TemplatePiece::Placeholder(placeholder) = piece {
                captures.insert(placeholder, value);
            }
            name = rest;
        }
        Some(captures)
    }
}
