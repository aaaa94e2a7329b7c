//! What HTTP rules demand, and what a request has, in the terms of the index. A rule that would refuse a request
//! as unclear must be found too. So a value that backends could read in several ways is [`Seen::Unclear`].

use super::host::{self, Host};
use super::path::Segments;
use super::request::Asked;
use super::{HostPattern, Rule, query};
use crate::base::field::same_variable;
use crate::decide::rules::index::{Demands, Field, Seen, Sketch};

pub(super) fn of(rule: &Rule) -> Demands {
    let mut demands = Demands::in_parts(&rule.path.sketch(), b'/');
    let hosts: Vec<Sketch> = rule.conditions.hosts.iter().map(sketch_host).collect();
    demands.one_of(&Field::Host, &hosts);
    let mut demand = |field: Field, value: &str| {
        // An empty pattern takes every value.
        if !value.is_empty() {
            demands.one_of(&field, &[Sketch::glob(value)]);
        }
    };
    for (name, value) in &rule.conditions.headers {
        demand(Field::Header(name.to_ascii_lowercase().into()), value.unquoted());
    }
    for (name, value) in &rule.conditions.query {
        demand(Field::Query(name.clone()), value.as_str());
    }
    demands
}

fn sketch_host(pattern: &HostPattern) -> Sketch {
    let (start, name) = match pattern.as_str().strip_prefix("*.") {
        Some(name) => (Sketch::default().any().text("."), name),
        None => (Sketch::default(), pattern.as_str()),
    };
    match Host::read(name) {
        Some(host) => start.text(&host.name()),
        None => start.any(),
    }
}

pub(super) fn see<'a>(asked: &Asked<'a>, segments: &'a Segments, field: &Field) -> Seen<'a> {
    match field {
        Field::Part(index) if *index < segments.count() => segment(segments.at(*index)),
        Field::Part(_) if segments.tail.is_none() => Seen::Absent,
        Field::Whole if segments.tail.is_none() && segments.count() > 0 => segment(segments.from(0)),
        Field::Part(_) | Field::Whole | Field::User => Seen::Unclear,
        Field::Host => see_host(asked),
        Field::Header(name) => see_header(asked, name),
        Field::Query(name) => match query::find(asked.query.unwrap_or(""), name) {
            query::Field::Absent => Seen::Absent,
            query::Field::Once(text) if !text.contains('+') => match query::decode(text, query::Plus::Itself)
            {
                Some(text) if is_plain(&text) => Seen::folded(text),
                Some(_) | None => Seen::Unclear,
            },
            query::Field::Once(_) | query::Field::Unclear => Seen::Unclear,
        },
    }
}

/// Some backends cut off a `;` and what follows it.
fn segment(text: &str) -> Seen<'_> {
    match text.contains(';') {
        true => Seen::Unclear,
        false => Seen::folded(text),
    }
}

fn see_host<'a>(asked: &Asked<'a>) -> Seen<'a> {
    let agree = |host: &Host<'_>| {
        host::others(asked.request.fields).all(|other| other.is_some_and(|other| other.same_name(host)))
    };
    let host = Host::read(asked.request.host).filter(agree);
    host.map_or(Seen::Unclear, |host| Seen::of(host.name()))
}

fn see_header<'a>(asked: &Asked<'a>, name: &str) -> Seen<'a> {
    let fields = asked.request.fields.iter();
    let mut found = fields.filter(|field| same_variable(field.name, name));
    match (found.next(), found.next()) {
        (None, _) => Seen::Absent,
        (Some(field), None) if field.name.eq_ignore_ascii_case(name) => {
            let text = std::str::from_utf8(field.value.trim_ascii()).ok();
            text.filter(|text| is_plain(text))
                .map_or(Seen::Unclear, Seen::folded)
        }
        (Some(_), _) => Seen::Unclear,
    }
}

/// Whether no backend splits the value, or drops something at its ends.
fn is_plain(value: &str) -> bool {
    value == value.trim() && !value.contains(|c: char| c.is_control() || matches!(c, ',' | ';' | '"' | '\''))
}
