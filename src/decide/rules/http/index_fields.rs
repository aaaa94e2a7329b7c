//! Connects HTTP rules to the rule index (`rules/index/`), which skips the rules that can't match a request. This file
//! gives the index the constraints of a rule, and the field values of a request.
//!
//! The index must also find a rule that would refuse the request as ambiguous. So a value that backends could read in
//! several ways is reported as [`IndexValue::Unclear`].

use super::host::{self, HostPort};
use super::path::PathSegments;
use super::request::RequestView;
use super::{HostPattern, HttpRule, query};
use crate::base::field::same_variable;
use crate::decide::rules::index::{IndexField, IndexValue, PatternSketch, RuleConstraints};

/// What a request must look like so that the rule can match it.
pub(super) fn of(rule: &HttpRule) -> RuleConstraints {
    let mut constraints = RuleConstraints::in_parts(&rule.path.sketch(), b'/');
    let hosts: Vec<PatternSketch> = rule.conditions.hosts.iter().map(sketch_host).collect();
    constraints.one_of(&IndexField::Host, &hosts);
    let mut demand = |field: IndexField, value: &str| {
        // An empty pattern matches every value.
        if !value.is_empty() {
            constraints.one_of(&field, &[PatternSketch::glob(value)]);
        }
    };
    for (name, value) in &rule.conditions.headers {
        demand(
            IndexField::Header(name.to_ascii_lowercase().into()),
            value.unquoted(),
        );
    }
    for (name, value) in &rule.conditions.query {
        demand(IndexField::Query(name.clone()), value.as_str());
    }
    constraints
}

fn sketch_host(pattern: &HostPattern) -> PatternSketch {
    let (start, name) = match pattern.as_str().strip_prefix("*.") {
        Some(name) => (PatternSketch::default().any().text("."), name),
        None => (PatternSketch::default(), pattern.as_str()),
    };
    match HostPort::read(name) {
        Some(host) => start.text(&host.name()),
        None => start.any(),
    }
}

/// The request's value for one field of the index.
pub(super) fn field_value<'a>(
    view: &RequestView<'a>,
    segments: &'a PathSegments,
    field: &IndexField,
) -> IndexValue<'a> {
    match field {
        IndexField::Part(index) if *index < segments.count() => segment(segments.at(*index)),
        IndexField::Part(_) if segments.tail.is_none() => IndexValue::Absent,
        IndexField::Whole if segments.tail.is_none() && segments.count() > 0 => segment(segments.from(0)),
        IndexField::Part(_) | IndexField::Whole | IndexField::User => IndexValue::Unclear,
        IndexField::Host => host_value(view),
        IndexField::Header(name) => header_value(view, name),
        IndexField::Query(name) => match query::find(view.query.unwrap_or(""), name) {
            query::QueryField::Absent => IndexValue::Absent,
            query::QueryField::Once(text) if !text.contains('+') => {
                match query::decode(text, query::PlusMeaning::Itself) {
                    Some(text) if is_unambiguous(&text) => IndexValue::folded(text),
                    Some(_) | None => IndexValue::Unclear,
                }
            }
            query::QueryField::Once(_) | query::QueryField::Unclear => IndexValue::Unclear,
        },
    }
}

/// The value of a path segment. It is unclear if it has a `;`, because some backends cut off the text from there on.
fn segment(text: &str) -> IndexValue<'_> {
    match text.contains(';') {
        true => IndexValue::Unclear,
        false => IndexValue::folded(text),
    }
}

fn host_value<'a>(view: &RequestView<'a>) -> IndexValue<'a> {
    let agree = |host: &HostPort<'_>| {
        host::others(view.request.fields).all(|other| other.is_some_and(|other| other.same_name(host)))
    };
    let host = HostPort::read(view.request.host).filter(agree);
    host.map_or(IndexValue::Unclear, |host| IndexValue::of(host.name()))
}

fn header_value<'a>(view: &RequestView<'a>, name: &str) -> IndexValue<'a> {
    let fields = view.request.fields.iter();
    let mut found = fields.filter(|field| same_variable(field.name, name));
    match (found.next(), found.next()) {
        (None, _) => IndexValue::Absent,
        (Some(field), None) if field.name.eq_ignore_ascii_case(name) => {
            let text = std::str::from_utf8(field.value.trim_ascii()).ok();
            text.filter(|text| is_unambiguous(text))
                .map_or(IndexValue::Unclear, IndexValue::folded)
        }
        (Some(_), _) => IndexValue::Unclear,
    }
}

/// Whether no backend splits the value, or drops something at its ends.
fn is_unambiguous(value: &str) -> bool {
    value == value.trim() && !value.contains(|c: char| c.is_control() || matches!(c, ',' | ';' | '"' | '\''))
}
