//! Which HTTP requests count as reads under a rule, and what the rules read in a request's body.

use super::body_condition::BodyCondition;
use super::capture::NamedCapture;
use super::request::RequestView;
use super::{HttpRule, HttpRules};
use crate::wire::body::BodyFormat;

/// What a rule reads in a request's body. The default reads nothing.
#[derive(Clone, Debug, Default)]
pub struct BodyTerms {
    pub(super) conditions: Box<[BodyCondition]>,
    /// The formats in which the conditions and the captures read a body.
    pub(super) formats: Box<[BodyFormat]>,
}

impl BodyTerms {
    pub(crate) fn new(conditions: Vec<BodyCondition>, captures: &[NamedCapture]) -> BodyTerms {
        let of_conditions = conditions.iter().map(|condition| condition.selector.format());
        let used: Vec<_> = of_conditions
            .chain(captures.iter().flat_map(NamedCapture::formats))
            .collect();
        let all = [BodyFormat::Json, BodyFormat::Xml, BodyFormat::Form].into_iter();
        BodyTerms {
            conditions: conditions.into(),
            formats: all.filter(|format| used.contains(format)).collect(),
        }
    }
}

/// What at least one rule of a list needs. It is computed once, so that a request need not ask each rule.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RulesNeeds {
    /// Some rule may need a request's body.
    reads_bodies: bool,
    /// Some rule reads a form, or treats POST as a read and so must check the form for a method override.
    pub(super) reads_forms: bool,
    /// Some rule has its own `safe_methods`.
    pub(super) has_own_methods: bool,
}

impl RulesNeeds {
    pub(super) fn of(rules: &[HttpRule]) -> RulesNeeds {
        RulesNeeds {
            reads_bodies: rules
                .iter()
                .any(|rule| rule.reads_body() || rule.treats_post_as_read()),
            reads_forms: rules
                .iter()
                .any(|rule| rule.reads_form() || rule.treats_post_as_read()),
            has_own_methods: rules.iter().any(|rule| rule.safe_methods.is_some()),
        }
    }
}

impl HttpRule {
    /// Whether this request is a write under this rule.
    #[inline]
    pub(super) fn writes(&self, view: &RequestView<'_>) -> bool {
        match &self.safe_methods {
            Some(safe) => !safe.iter().any(|method| **method == *view.request.method),
            None => view.is_listeners_write,
        }
    }

    /// Whether this method only reads under this rule. `at_listener` decides if the rule has no list of its own.
    pub(crate) fn is_safe(&self, method: &str, at_listener: impl Fn(&str) -> bool) -> bool {
        match &self.safe_methods {
            Some(safe) => safe.iter().any(|known| **known == *method),
            None => at_listener(method),
        }
    }

    pub(crate) fn reads_body(&self) -> bool {
        !self.body.formats.is_empty()
    }

    pub(super) fn reads_form(&self) -> bool {
        self.body.formats.contains(&BodyFormat::Form)
    }

    /// Whether POST counts as a read. Such a request needs no token, so the gate has to check its form for a `_method`
    /// field that would turn it into a write.
    pub(super) fn treats_post_as_read(&self) -> bool {
        self.is_safe("POST", |_| false)
    }

    /// Whether some id of the rule has a type.
    pub(crate) fn has_typed_ids(&self) -> bool {
        self.path.has_types() || self.captures().any(|capture| capture.id_type.is_some())
    }

    pub(crate) fn captures(&self) -> impl Iterator<Item = &NamedCapture> {
        self.fences.iter().flat_map(|fence| fence.resource.captures())
    }
}

impl HttpRules {
    /// Whether some rule reads bodies. Rules of earlier configurations count while their names are still fenced.
    #[inline]
    pub(crate) fn reads_bodies(&self) -> bool {
        self.needs.reads_bodies || self.former.iter().any(|earlier| earlier.needs.reads_bodies)
    }

    /// Whether a request with this method is a write for the listener, or for any rule.
    #[inline]
    pub(crate) fn may_write(&self, method: &str) -> bool {
        let is_write = |rule: &HttpRule| !rule.is_safe(method, |_| true);
        !self.is_safe(method) || self.needs.has_own_methods && self.rules.iter().any(is_write)
    }

    /// Whether every read under the rules `before` is surely still a read. A rule's own `safe_methods` can change that.
    pub(super) fn keeps_reads_of(&self, before: &HttpRules) -> bool {
        fn match_key(rule: &HttpRule) -> impl PartialEq {
            let head = (
                rule.path.as_str(),
                &rule.methods,
                &rule.conditions,
                rule.fold_case,
            );
            (head, &rule.body.conditions, &rule.safe_methods)
        }
        !self.needs.has_own_methods && !before.needs.has_own_methods
            || self
                .rules
                .iter()
                .map(match_key)
                .eq(before.rules.iter().map(match_key))
    }
}
