//! The settings of an HTTP rule for which the public [`HttpRule`] has no field: the rule's own `safe_methods`, and what it
//! reads in a request's body. Other crates build that struct with a literal, so a new field would break them.

use super::body_condition::BodyCondition;
use super::capture::NamedCapture;
use super::request::RequestView;
use super::{HttpRule, HttpRules};
use crate::decide::rules::HttpRuleOptions;
use crate::wire::body::BodyFormat;

/// The settings that [`HttpRule`] has no field for. They are stored in the rule's [`super::PathPattern`].
#[derive(Clone, Debug)]
pub(crate) struct ExtraRuleTerms {
    /// The methods that only read under this rule. They replace the listener's list.
    safe_methods: Option<Box<[Box<str>]>>,
    conditions: Box<[BodyCondition]>,
    /// The formats in which the conditions and the captures read a body.
    formats: Box<[BodyFormat]>,
}

impl ExtraRuleTerms {
    /// `None` if the rule uses none of these keys.
    pub(crate) fn new(
        safe_methods: Option<Box<[Box<str>]>>,
        conditions: Vec<BodyCondition>,
        captures: &[NamedCapture],
    ) -> Option<ExtraRuleTerms> {
        let of_conditions = conditions.iter().map(|condition| condition.selector.format());
        let used: Vec<_> = of_conditions
            .chain(captures.iter().flat_map(NamedCapture::formats))
            .collect();
        let all = [BodyFormat::Json, BodyFormat::Xml, BodyFormat::Form].into_iter();
        (safe_methods.is_some() || !used.is_empty()).then(|| ExtraRuleTerms {
            safe_methods,
            conditions: conditions.into(),
            formats: all.filter(|format| used.contains(format)).collect(),
        })
    }
}

impl HttpRuleOptions {
    pub(crate) fn of(rules: &[HttpRule]) -> HttpRuleOptions {
        HttpRuleOptions {
            reads_bodies: rules
                .iter()
                .any(|rule| rule.reads_body() || rule.treats_post_as_read()),
            reads_forms: rules
                .iter()
                .any(|rule| rule.reads_form() || rule.treats_post_as_read()),
            has_own_methods: rules.iter().any(|rule| rule.own_safe_methods().is_some()),
            ..HttpRuleOptions::default()
        }
    }
}

impl HttpRule {
    /// Whether this request is a write under this rule.
    #[inline]
    pub(super) fn writes(&self, view: &RequestView<'_>) -> bool {
        match self.own_safe_methods() {
            Some(safe) => !safe.iter().any(|method| **method == *view.request.method),
            None => view.is_listeners_write,
        }
    }

    #[inline]
    pub(crate) fn own_safe_methods(&self) -> Option<&[Box<str>]> {
        self.path.extra.as_ref()?.safe_methods.as_deref()
    }

    /// Whether this method only reads under this rule. `at_listener` decides if the rule has no list of its own.
    pub(crate) fn is_safe(&self, method: &str, at_listener: impl Fn(&str) -> bool) -> bool {
        match self.own_safe_methods() {
            Some(safe) => safe.iter().any(|known| **known == *method),
            None => at_listener(method),
        }
    }

    pub(super) fn body_conditions(&self) -> &[BodyCondition] {
        self.path.extra.as_ref().map_or(&[], |added| &added.conditions)
    }

    pub(super) fn body_formats(&self) -> &[BodyFormat] {
        self.path.extra.as_ref().map_or(&[], |added| &added.formats)
    }

    pub(crate) fn reads_body(&self) -> bool {
        !self.body_formats().is_empty()
    }

    pub(super) fn reads_form(&self) -> bool {
        self.body_formats().contains(&BodyFormat::Form)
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
        self.former.http.reads_bodies || self.former.iter().any(|earlier| earlier.former.http.reads_bodies)
    }

    /// Whether a request with this method is a write for the listener, or for any rule.
    #[inline]
    pub(crate) fn may_write(&self, method: &str) -> bool {
        let is_write = |rule: &HttpRule| !rule.is_safe(method, |_| true);
        !self.is_safe(method) || self.former.http.has_own_methods && self.rules.iter().any(is_write)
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
            (head, rule.body_conditions(), rule.own_safe_methods())
        }
        !self.former.http.has_own_methods && !before.former.http.has_own_methods
            || self
                .rules
                .iter()
                .map(match_key)
                .eq(before.rules.iter().map(match_key))
    }
}
