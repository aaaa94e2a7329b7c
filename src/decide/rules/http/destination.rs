//! Checks the *second path* of an HTTP write, such as the target of a copy or a move. It is in a header field such as
//! WebDAV's `Destination`, or in the query.
//!
//! A write's tokens count only for the resources that it *claims*, which are those that its rule names. So the write
//! passes only if its second path belongs to one of these resources, or is not fenced. Otherwise a client could write
//! to a resource without that resource's token.

use std::collections::BTreeSet;

use super::claims::deny;
use super::host::HostPort;
use super::ids::CapturedIds;
use super::path_from::{DESTINATION, PathFrom, read_query};
use super::request::{HttpRuleInput, RequestView, split_target};
use super::{HttpRule, HttpRules};
use crate::base::Reason;
use crate::base::field::same_variable;
use crate::decide::rules::verdict::{ObjectionKind, RuleObjection};
use crate::decide::rules::{RuleScratch, UnmatchedPolicy};

impl HttpRules {
    /// The fields other than `Destination` in which some rule reads a second path. They are checked in every write,
    /// because the store obeys them whichever rule matches.
    #[inline]
    pub(super) fn path_fields(&self) -> &[PathFrom] {
        self.path_fields.get_or_init(|| {
            let fences = self
                .rules
                .iter()
                .filter(|rule| self.listener.would_enforce(rule))
                .flat_map(|rule| &rule.fences);
            let mut fields: Vec<_> = fences.filter_map(|fence| fence.path_from.clone()).collect();
            fields.retain(|field| !field.is_same_field(&DESTINATION));
            fields.sort();
            fields.dedup();
            fields
        })
    }

    /// Claims the resources of the second paths that the write's rule (`found`) reads. Then checks every second path:
    /// those of this rule, those in fields that other rules read, and `Destination` if `is_destination` is true.
    /// `scratch` must already have the claims for the request's main path.
    pub(super) fn check_second_paths(
        &self,
        view: &RequestView<'_>,
        found: Option<&HttpRule>,
        is_destination: bool,
        scratch: &mut RuleScratch,
    ) {
        let fences = found.iter().flat_map(|rule| &rule.fences).enumerate();
        let fields = fences.filter_map(|(index, fence)| Some((index, fence.path_from.as_ref()?)));
        if let Some(rule) = found {
            for (index, field) in fields.clone() {
                if let Err(objection) = self.claim_second_path(view, rule, index, field, scratch) {
                    scratch.claims.add_objection(objection);
                }
            }
        }
        let own = fields
            .map(|(_, field)| field)
            .filter(|field| !field.is_same_field(&DESTINATION));
        let is_own = |field: &PathFrom| own.clone().any(|own| own.is_same_field(field));
        let others = self.path_fields().iter().filter(|field| !is_own(field));
        for field in own
            .clone()
            .chain(others)
            .chain(is_destination.then(|| &*DESTINATION))
        {
            if let Err(objection) = self.check_second_path(view, found, field, scratch) {
                scratch.claims.add_objection(objection);
            }
        }
    }

    /// Claims the resource that a fence names by the path in a field.
    fn claim_second_path(
        &self,
        view: &RequestView<'_>,
        rule: &HttpRule,
        index: usize,
        field: &PathFrom,
        scratch: &mut RuleScratch,
    ) -> Result<(), RuleObjection> {
        let Some(second) = self.read_second_path(view, field, scratch)? else {
            let detail = match field {
                PathFrom::Header(_) => {
                    "the rule takes a second path from a header field, and that field is missing"
                }
                PathFrom::Query { .. } => {
                    "the rule takes a second path from a query field, and that field is missing"
                }
            };
            return Err(deny(Reason::BadRequest, detail, Some(rule)));
        };
        match self.rule_of(&second, scratch)? {
            Some(other) if std::ptr::eq(rule, other) => {}
            Some(_) => return Err(deny(Reason::UnmatchedWrite, other_rule_message(field), None)),
            None => return Err(deny(Reason::UnmatchedWrite, no_rule_message(field), None)),
        }
        rule.claim(
            index,
            (&second, &scratch.destination),
            Some(NO_RESOURCE_NAME),
            &mut scratch.claims,
        );
        Ok(())
    }

    /// Checks that the path in a field belongs to a claimed resource, or has no fence.
    fn check_second_path(
        &self,
        view: &RequestView<'_>,
        found: Option<&HttpRule>,
        field: &PathFrom,
        scratch: &mut RuleScratch,
    ) -> Result<(), RuleObjection> {
        let Some(second) = self.read_second_path(view, field, scratch)? else {
            return Ok(());
        };
        match (found, self.rule_of(&second, scratch)?) {
            (_, None) if self.unmatched.writes == UnmatchedPolicy::Pass => Ok(()),
            (_, None) => Err(deny(Reason::UnmatchedWrite, no_rule_message(field), None)),
            (Some(rule), Some(other)) if std::ptr::eq(rule, other) => rule.ensure_claimed(&second, scratch),
            (_, Some(_)) => Err(deny(Reason::UnmatchedWrite, other_rule_message(field), None)),
        }
    }

    /// Reads the path in a field into `scratch.destination`, and returns the request as if it were for that path.
    /// `None` if the request doesn't have the field.
    pub(super) fn read_second_path<'a>(
        &self,
        view: &RequestView<'a>,
        field: &PathFrom,
        scratch: &mut RuleScratch,
    ) -> Result<Option<RequestView<'a>>, RuleObjection> {
        let ambiguous = |detail| deny(Reason::AmbiguousPath, detail, None);
        let header = match field {
            PathFrom::Header(name) => name,
            PathFrom::Query { prefix, name } => {
                let query = view.query.unwrap_or_default();
                let is_there = read_query(query, (prefix, name), self.paths, &mut scratch.destination);
                return Ok(is_there.map_err(ambiguous)?.then_some(*view));
            }
        };
        let Some(target) = read(&view.request, header).map_err(ambiguous)? else {
            return Ok(None);
        };
        let (path, query) = split_target(target);
        // In a field, two slashes begin the name of another host.
        let names_host = path.starts_with("//") || path.starts_with("/\\");
        if names_host || self.read_path(path, &mut scratch.destination).is_err() {
            return Err(ambiguous("the Destination's path can be read in two ways"));
        }
        Ok(Some(RequestView { query, ..*view }))
    }

    /// The rule that matches the second path in `scratch.destination`.
    fn rule_of(
        &self,
        second: &RequestView<'_>,
        scratch: &RuleScratch,
    ) -> Result<Option<&HttpRule>, RuleObjection> {
        let detail = "stores could differ on whether a rule matches the Destination";
        let found = self.find(second, &scratch.destination);
        found.map_err(|detailed| match detailed.objection.kind {
            ObjectionKind::NeedsBody => detailed.objection,
            _ => deny(Reason::AmbiguousPath, detail, None),
        })
    }
}

impl HttpRule {
    /// Checks that the resources which the rule names for this path are claimed already.
    fn ensure_claimed(&self, second: &RequestView<'_>, scratch: &RuleScratch) -> Result<(), RuleObjection> {
        let own = self.fences.iter().filter(|fence| fence.path_from.is_none());
        let claimed: BTreeSet<&str> = scratch.claims.all().map(|claim| claim.resource).collect();
        for fence in own {
            let template = &fence.resource;
            let ids = CapturedIds::of(template.captures(), second)
                .map_err(|_| deny(Reason::BadRequest, NO_RESOURCE_NAME, Some(self)))?;
            let names = template.names(&ids, second, &scratch.destination, self.fold_case);
            let names = names.map_err(|(reason, _)| deny(reason, NO_RESOURCE_NAME, Some(self)))?;
            if !names.iter().all(|name| claimed.contains(&**name)) {
                let detail = "the Destination names a resource that the request has no token for";
                return Err(deny(Reason::UnmatchedWrite, detail, Some(self)));
            }
        }
        Ok(())
    }
}

/// The target in a field, `path[?query]`; `None` if there is no such field.
fn read<'a>(request: &HttpRuleInput<'a>, field: &str) -> Result<Option<&'a str>, &'static str> {
    let mut found = request.fields.iter().filter(|f| same_variable(f.name, field));
    let Some(first) = found.next() else {
        return Ok(None);
    };
    if found.next().is_some() || !first.name.eq_ignore_ascii_case(field) {
        return Err("the Destination was sent twice, or under a name that some stores confuse with it");
    }
    let text = std::str::from_utf8(first.value).map_err(|_| "the Destination is not UTF-8")?;
    let text = text.trim_matches([' ', '\t']);
    let Some(rest) = without_scheme(text) else {
        return Ok(Some(text));
    };
    let at = rest.find('/').ok_or("the Destination has no path")?;
    let (authority, target) = rest.split_at(at);
    match (HostPort::read(authority), HostPort::read(request.host)) {
        (Some(there), Some(here)) if there.same_authority(&here) => Ok(Some(target)),
        _ => Err("the Destination is on another host"),
    }
}

fn without_scheme(text: &str) -> Option<&str> {
    ["http://", "https://"].into_iter().find_map(|scheme| {
        let head = text.get(..scheme.len())?;
        head.eq_ignore_ascii_case(scheme).then(|| &text[scheme.len()..])
    })
}

fn no_rule_message(field: &PathFrom) -> &'static str {
    match field {
        PathFrom::Header(_) => "no rule matches the Destination",
        PathFrom::Query { .. } => {
            "no rule matches the second path in the query; if the store leaves out the start of the path there, set path_from.prefix"
        }
    }
}

fn other_rule_message(field: &PathFrom) -> &'static str {
    match field {
        PathFrom::Header(_) => "the Destination falls under another rule",
        PathFrom::Query { .. } => {
            "the second path in the query falls under another rule; one rule must match both paths"
        }
    }
}

const NO_RESOURCE_NAME: &str = "the rule can't name a resource for the Destination";
