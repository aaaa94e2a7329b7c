//! Judges a request before any mark is looked at: finds its rule, its resources and its tokens, or the reason
//! to refuse it.
//!
//! [`RuleSet::judge`] runs for every request. Once its [`Scratch`] is warm it allocates only for ambiguous
//! paths and for names beyond ASCII whose letter case is folded.

use httparse::Header;

use super::path::{self, Segments, Tail};
use super::request::{Asked, Request, Tried, split_target};
use super::special_fields::SpecialFields;
use super::{Rule, RuleSet};
use crate::base::Reason;
use crate::rules::allow::EXCLUDED;
use crate::rules::{Action, Mode, Policy, Scratch, Sent};

/// The result of [`RuleSet::judge`].
#[derive(Clone, Debug)]
pub enum Judgement<'r> {
    /// The request goes through without a comparison.
    Pass {
        /// The rule that takes the request, if any: it compares nothing for this read.
        rule: Option<&'r Rule>,
        /// Whether the request is a write. No rule takes it then.
        write: bool,
    },
    /// The request's tokens must be compared with the marks. The claims are in the scratch.
    Fenced {
        /// The rule that takes the request.
        rule: &'r Rule,
        /// Whether the request is a write. Reads are never flights.
        write: bool,
    },
    /// The request must not reach the backend.
    Refused(Denial<'r>),
}

/// Why a request must not reach the backend, whatever the marks are.
#[derive(Clone, Debug)]
pub struct Denial<'r> {
    /// The reason that the client gets.
    pub reason: Reason,
    /// The reason in words.
    pub detail: &'static str,
    /// The rule that takes the request, if that is known.
    pub rule: Option<&'r Rule>,
    /// The index of the claim that is wrong, if it is about one.
    pub claim: Option<usize>,
    /// Whether `rule` is uncertain: the backend could read the request in a way that fits another rule.
    pub(super) unsure: bool,
}

impl Denial<'_> {
    /// Whether the request is refused even if the rule only observes. If the rule is uncertain, the request
    /// could belong to another rule, which enforces.
    #[must_use]
    pub fn binds(&self) -> bool {
        match self.reason {
            Reason::AmbiguousPath | Reason::MethodOverride => true,
            Reason::NotAllowed if self.detail == EXCLUDED => true,
            _ => self.unsure || self.rule.is_none_or(|r| r.mode == Mode::Enforce),
        }
    }
}

impl RuleSet {
    /// Finds the rule, the resources and the tokens of a request.
    pub fn judge<'r>(&'r self, request: &Request<'_>, scratch: &mut Scratch) -> Judgement<'r> {
        self.try_judge(request, scratch)
            .unwrap_or_else(Judgement::Refused)
    }

    fn try_judge<'r>(
        &'r self,
        request: &Request<'_>,
        scratch: &mut Scratch,
    ) -> Result<Judgement<'r>, Denial<'r>> {
        scratch.clear();
        let (path, asked) = self.ask(request);
        let write = asked.write;
        let special = SpecialFields::of(request.fields);
        if request.target == "*" && !write {
            // `OPTIONS *` asks about the server as a whole, so it has no path that a rule could match.
            refuse_override(&special, None, true)?;
            return self.unmatched(write);
        }
        if let Err(detail) = path::read(path, self.paths, &mut scratch.segments) {
            return self.judge_ambiguous(&asked, &special, path, detail);
        }
        let found = self.find(&asked, &scratch.segments)?;
        // Before the other checks, because a rule that only observes lets their refusals through.
        if found.is_some_and(|rule| rule.excludes(&request.from)) {
            return Err(deny(Reason::NotAllowed, EXCLUDED, found));
        }
        let bound = write || found.is_some() || self.has_token(request);
        refuse_override(&special, found, bound)?;
        if special.connection && bound && self.loses_a_field(request.fields, found) {
            return Err(deny(Reason::BadRequest, HOP_BY_HOP, found));
        }
        let Some(rule) = found else {
            if write && special.destination && self.unmatched.writes == Policy::Pass {
                self.check_second_paths(&asked, None, true, scratch)?;
            }
            return self.unmatched(write);
        };
        if rule.action == Action::Deny {
            return Err(deny(Reason::NotAllowed, DENIED, found));
        }
        if !write && rule.ignores_read(request) {
            return Ok(Judgement::Pass { rule: found, write });
        }
        rule.name_resources(&asked, scratch)?;
        if write && (special.destination || rule.has_second_path()) {
            self.check_second_paths(&asked, found, special.destination, scratch)?;
        }
        rule.read_tokens(&asked, scratch).map_err(|unfit| Denial {
            claim: unfit.claim,
            ..deny(unfit.reason, unfit.detail, found)
        })?;
        if !self.former.is_empty() && rule.enforces() {
            self.add_former_names(rule, &asked, scratch)?;
        }
        Ok(Judgement::Fenced { rule, write })
    }

    /// How each rule and a request fit together, in order; empty if the path is ambiguous. For explanations.
    pub fn trace(&self, request: &Request<'_>, scratch: &mut Scratch) -> Vec<(&Rule, Tried)> {
        let (path, asked) = self.ask(request);
        if path::read(path, self.paths, &mut scratch.segments).is_err() {
            return Vec::new();
        }
        let segments = &scratch.segments;
        self.rules
            .iter()
            .map(|rule| (rule, rule.try_on(&asked, segments)))
            .collect()
    }

    fn ask<'a>(&self, request: &Request<'a>) -> (&'a str, Asked<'a>) {
        let (path, query) = split_target(request.target);
        let asked = Asked {
            request: *request,
            write: !self.is_safe(request.method),
            query,
        };
        (path, asked)
    }

    /// The first rule that takes the request. Refuses the request if backends could differ on that.
    pub(super) fn find<'r>(
        &'r self,
        asked: &Asked<'_>,
        segments: &Segments,
    ) -> Result<Option<&'r Rule>, Denial<'r>> {
        for rule in &self.rules {
            let (reason, detail) = match rule.try_on(asked, segments) {
                Tried::Matches => return Ok(Some(rule)),
                tried if tried.is_ruled_out() => continue,
                Tried::Parameters => (Reason::AmbiguousPath, PARAMETERS),
                Tried::Shifted => (Reason::AmbiguousPath, SHIFTED),
                Tried::Unclear(detail) => (Reason::BadRequest, detail),
                _ => (Reason::BadRequest, METHOD_CASE),
            };
            return Err(Denial {
                unsure: true,
                ..deny(reason, detail, Some(rule))
            });
        }
        Ok(None)
    }

    /// Judges a request with an ambiguous path. Only a read without a token can pass, if no rule fits any
    /// reading of the path.
    fn judge_ambiguous(
        &self,
        asked: &Asked<'_>,
        special: &SpecialFields,
        path: &str,
        detail: &'static str,
    ) -> Result<Judgement<'_>, Denial<'_>> {
        let readings = path::readings(path);
        let could_match = |rule: &Rule| {
            rule.takes_reads()
                && !rule.conditions.ask(asked, rule.fold_case).is_ruled_out()
                && readings.iter().any(|reading| {
                    let segment = |i: usize| &*reading[i];
                    let fit = rule
                        .path
                        .fit_segments(reading.len(), Tail::default(), segment, rule.fold_case);
                    !fit.is_ruled_out()
                })
        };
        if asked.write || self.has_token(&asked.request) || self.rules.iter().any(could_match) {
            return Err(deny(Reason::AmbiguousPath, detail, None));
        }
        refuse_override(special, None, false)?;
        self.unmatched(false)
    }

    /// Whether the request carries the token of some rule.
    fn has_token(&self, request: &Request<'_>) -> bool {
        let mut fences = self.rules.iter().flat_map(|rule| &rule.fences);
        fences.any(|fence| fence.token.look(request) != Sent::Nothing)
    }

    /// Whether `Connection` names a field that some rule matches by, or that the rule `found` reads. The
    /// backend would not get that field.
    fn loses_a_field(&self, fields: &[Header<'_>], found: Option<&Rule>) -> bool {
        fields
            .iter()
            .filter(|f| f.name.eq_ignore_ascii_case("connection"))
            .flat_map(|f| f.value.split(|b| *b == b','))
            .filter_map(|name| std::str::from_utf8(name.trim_ascii()).ok())
            .any(|name| {
                found.is_some_and(|rule| rule.reads_header(name))
                    || self.rules.iter().any(|rule| rule.conditions.reads_header(name))
            })
    }

    fn unmatched(&self, write: bool) -> Result<Judgement<'_>, Denial<'_>> {
        let (policy, reason, detail) = match write {
            true => (
                self.unmatched.writes,
                Reason::UnmatchedWrite,
                "no rule matches this write",
            ),
            false => (
                self.unmatched.reads,
                Reason::NotAllowed,
                "no rule matches this read",
            ),
        };
        match policy {
            Policy::Pass => Ok(Judgement::Pass { rule: None, write }),
            Policy::Deny => Err(deny(reason, detail, None)),
        }
    }
}

impl Rule {
    fn try_on(&self, asked: &Asked<'_>, segments: &Segments) -> Tried {
        let path = self.path.fit(segments, self.fold_case);
        if path == Tried::OtherPath {
            return path;
        }
        let method = self.takes_method(asked);
        if method == Tried::OtherMethod {
            return method;
        }
        let conditions = self.conditions.ask(asked, self.fold_case);
        if conditions.is_ruled_out() {
            return conditions;
        }
        let doubts = [method, path, conditions];
        doubts
            .into_iter()
            .find(|tried| *tried != Tried::Matches)
            .unwrap_or(Tried::Matches)
    }

    fn takes_method(&self, asked: &Asked<'_>) -> Tried {
        if !asked.write {
            return match self.takes_reads() {
                true => Tried::Matches,
                false => Tried::OtherMethod,
            };
        }
        let Some(methods) = &self.methods else {
            return Tried::Matches;
        };
        let method = asked.request.method;
        if methods.iter().any(|m| **m == *method) {
            Tried::Matches
        } else if methods.iter().any(|m| m.eq_ignore_ascii_case(method)) {
            Tried::MethodCase
        } else {
            Tried::OtherMethod
        }
    }
}

/// Refuses a request with a field that asks the backend for another method, because a read could then write.
/// Refuses one that asks for another path only if the request is `bound`: it writes, carries a token, or a
/// rule takes it.
fn refuse_override<'r>(
    special: &SpecialFields,
    rule: Option<&'r Rule>,
    bound: bool,
) -> Result<(), Denial<'r>> {
    if special.method_override {
        return Err(deny(Reason::MethodOverride, OVERRIDE, rule));
    }
    if special.path_override && bound {
        return Err(deny(Reason::AmbiguousPath, OTHER_PATH, rule));
    }
    Ok(())
}

pub(super) fn deny<'r>(reason: Reason, detail: &'static str, rule: Option<&'r Rule>) -> Denial<'r> {
    Denial {
        reason,
        detail,
        rule,
        claim: None,
        unsure: false,
    }
}

const METHOD_CASE: &str =
    "methods are case-sensitive, and this one differs from a method of the rule only in letter case";
const PARAMETERS: &str = "a segment has a ; and the rule would match the path without the text after it";
const OVERRIDE: &str = "a header field asks the backend for another method";
const OTHER_PATH: &str = "a header field asks the backend for another path";
const HOP_BY_HOP: &str = "Connection names a field that the rule reads";
const SHIFTED: &str =
    "whether a rule matches depends on how the backend reads an empty segment or an encoded slash";
const DENIED: &str = "the rule denies this write";
