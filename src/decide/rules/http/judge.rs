//! Finds the rule of an HTTP request, and extracts its claims for the verdict.
//!
//! [`RuleSet::extract`] runs for every request. Once its [`Scratch`] is warm it allocates only for ambiguous
//! paths and for names beyond ASCII whose letter case is folded.

use httparse::Header;

use super::claims::deny;
use super::path::{self, Segments, Tail};
use super::query::Plus;
use super::request::{Asked, Request, Tried, split_target};
use super::special_fields::SpecialFields;
use super::{Rule, RuleSet, demands};
use crate::base::Reason;
use crate::decide::rules::index::Field;
use crate::decide::rules::verdict::{Claims, Fault, Objection, Verdict};
use crate::decide::rules::{AnyRule, Locks, Policy, Scratch, Sent};

/// The result of [`RuleSet::judge`].
#[derive(Clone, Debug)]
pub enum Judgement<'r> {
    /// The request goes through without a comparison.
    Pass {
        /// The rule that takes the request, if any: it compares nothing for this request.
        rule: Option<&'r Rule>,
        /// Whether the request is a write. Only a rule with `action: pass` can take it then.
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
    binds: bool,
}

impl Denial<'_> {
    /// Whether the request is refused even if the rule only observes. If the rule is uncertain, the request
    /// could belong to another rule, which enforces.
    #[must_use]
    pub fn binds(&self) -> bool {
        self.binds
    }
}

impl RuleSet {
    /// Finds the rule, the resources and the tokens of a request.
    pub fn judge<'r>(&'r self, request: &Request<'_>, scratch: &mut Scratch) -> Judgement<'r> {
        let (rule, write) = (self.extract(request, scratch), !self.is_safe(request.method));
        match (scratch.claims.objection(), rule) {
            (Some(objection), _) => Judgement::Refused(Denial {
                reason: objection.reason(),
                detail: objection.detail(),
                rule,
                claim: objection.claim,
                binds: objection.observer().is_none(),
            }),
            (None, Some(rule)) if scratch.claims.verdict() != Verdict::Pass => {
                Judgement::Fenced { rule, write }
            }
            (None, _) => Judgement::Pass { rule, write },
        }
    }

    /// Puts the claims of a request into the scratch. Returns the rule that the verdict belongs to.
    pub(crate) fn extract(&self, request: &Request<'_>, scratch: &mut Scratch) -> Option<&Rule> {
        scratch.claims.clear();
        let found = self.try_extract(request, scratch);
        self.conclude(found, scratch)
    }

    /// Notes the objection that has ended the extraction. Returns the rule that the verdict belongs to.
    #[inline]
    pub(super) fn conclude<'r>(
        &'r self,
        found: Result<Option<&'r Rule>, Objection>,
        scratch: &mut Scratch,
    ) -> Option<&'r Rule> {
        let found = found.unwrap_or_else(|objection| {
            scratch.claims.object(objection);
            None
        });
        match scratch.claims.verdict() {
            Verdict::Refuse(objection) => objection.rule.map(|index| &self.rules[index]),
            Verdict::Pass | Verdict::Observe | Verdict::Compare => found,
        }
    }

    /// The error is an objection that refuses the request in every mode. After any other objection the
    /// checks go on: a rule that only observes must not hide a `Destination` under a rule that enforces.
    fn try_extract(&self, request: &Request<'_>, scratch: &mut Scratch) -> Result<Option<&Rule>, Objection> {
        let special = SpecialFields::of(request.fields);
        let (path, asked) = self.ask(request, &special);
        let write = asked.write;
        let claims = &mut scratch.claims;
        if request.target == "*" && !write {
            // `OPTIONS *` asks about the server as a whole, so it has no path that a rule could match.
            refuse_override(&special, None, true)?;
            self.meet_no_rule(write, claims);
            return Ok(None);
        }
        if let Err(detail) = self.read_path(path, &mut scratch.segments) {
            self.check_ambiguous(&asked, &special, path, detail)?;
            self.meet_no_rule(write, claims);
            return Ok(None);
        }
        let found = self.find(&asked, &scratch.segments)?;
        self.take(found, &asked, &special, scratch).map(|()| found)
    }

    /// Claims what the rule `found` names for the path in the scratch, or applies `unmatched`.
    #[inline]
    pub(super) fn take(
        &self,
        found: Option<&Rule>,
        asked: &Asked<'_>,
        special: &SpecialFields<'_>,
        scratch: &mut Scratch,
    ) -> Result<(), Objection> {
        let (write, claims) = (asked.write, &mut scratch.claims);
        let wants_claims = match found {
            Some(rule) if rule.passes() => {
                rule.let_pass(asked, &scratch.segments, claims);
                false
            }
            Some(rule) => claims.meet(rule, write, &asked.request.from, DENIED),
            None => false,
        };
        self.check_fields(asked, special, found, claims)?;
        if matches!(claims.verdict(), Verdict::Refuse(_)) {
            return Ok(());
        }
        let may_have_second_path = write && (special.destination || !self.path_fields().is_empty());
        let Some(rule) = found else {
            if may_have_second_path && self.unmatched.writes == Policy::Pass {
                self.check_second_paths(asked, None, special.destination, scratch);
            }
            if write && std::mem::take(&mut scratch.wants_miss) {
                scratch.miss = Some(Box::new(self.miss_of_path(asked, &scratch.segments)));
            }
            self.meet_no_rule(write, &mut scratch.claims);
            return Ok(());
        };
        for (index, fence) in rule.fences.iter().enumerate() {
            if wants_claims && fence.path_from.is_none() {
                rule.claim(index, (asked, &scratch.segments), None, claims);
            }
        }
        if may_have_second_path || write && rule.has_second_path() {
            self.check_second_paths(asked, found, special.destination, scratch);
        }
        if write && rule.may_pass_without_token() && !rule.passes() {
            rule.refuse_unread_token(&asked.request, &mut scratch.claims);
        }
        if !self.former.is_empty() && scratch.claims.wants_former_names(rule) {
            self.add_former_names(rule, asked, scratch)?;
        }
        Ok(())
    }

    /// Refuses fields by which the backend would get another request than the one that is judged.
    #[inline]
    pub(super) fn check_fields(
        &self,
        asked: &Asked<'_>,
        special: &SpecialFields<'_>,
        found: Option<&Rule>,
        claims: &mut Claims,
    ) -> Result<(), Objection> {
        let bound = asked.write || found.is_some() || self.has_token(asked);
        refuse_override(special, found, bound)?;
        if special.connection && bound && self.loses_a_field(asked.request.fields, found) {
            claims.object(deny(Reason::BadRequest, HOP_BY_HOP, found));
        }
        Ok(())
    }

    /// How each rule and a request fit together, in order; empty if the path is ambiguous. For explanations.
    pub fn trace(&self, request: &Request<'_>, scratch: &mut Scratch) -> Vec<(&Rule, Tried)> {
        let (path, asked) = self.ask(request, &SpecialFields::default());
        if self.read_path(path, &mut scratch.segments).is_err() {
            return Vec::new();
        }
        let segments = &scratch.segments;
        self.rules
            .iter()
            .map(|rule| (rule, rule.try_on(&asked, segments)))
            .collect()
    }

    pub(super) fn ask<'a>(
        &'a self,
        request: &Request<'a>,
        special: &SpecialFields<'a>,
    ) -> (&'a str, Asked<'a>) {
        let (path, query) = split_target(request.target);
        let asked = Asked {
            request: *request,
            write: !self.is_safe(request.method),
            query,
            plus: Plus::Space,
            locks: Locks {
                guards: &self.former.guards,
                name: special.lock,
                list: special.tokens,
            },
        };
        (path, asked)
    }

    /// The first rule that takes the request. Refuses the request if backends could differ on that.
    pub(super) fn find<'r>(
        &'r self,
        asked: &Asked<'_>,
        segments: &Segments,
    ) -> Result<Option<&'r Rule>, Objection> {
        let see = |field: &Field| demands::see(asked, segments, field);
        let found = self.former.shortcuts.first(&self.rules, see, |rule| {
            let tried = rule.try_on(asked, segments);
            (!tried.is_ruled_out()).then_some((rule, tried))
        });
        let Some((rule, tried)) = found else {
            return Ok(None);
        };
        let (reason, detail) = match tried {
            Tried::Matches => return Ok(Some(rule)),
            Tried::Parameters => (Reason::AmbiguousPath, PARAMETERS),
            Tried::Shifted => (Reason::AmbiguousPath, SHIFTED),
            Tried::Unclear(detail) => (Reason::BadRequest, detail),
            _ => (Reason::BadRequest, METHOD_CASE),
        };
        Err(Objection::new(Fault::Uncertain(reason, detail), Some(rule)))
    }

    /// Checks a request with an ambiguous path. Only a read without a token can pass, if no rule fits any
    /// reading of the path.
    fn check_ambiguous(
        &self,
        asked: &Asked<'_>,
        special: &SpecialFields<'_>,
        path: &str,
        detail: &'static str,
    ) -> Result<(), Objection> {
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
        if asked.write || self.has_token(asked) || self.rules.iter().any(could_match) {
            return Err(deny(Reason::AmbiguousPath, detail, None));
        }
        refuse_override(special, None, false)
    }

    /// Whether the request carries the token of some rule.
    fn has_token(&self, asked: &Asked<'_>) -> bool {
        let mut fences = self.samples().flat_map(|rule| &rule.fences);
        asked.locks.has_list() || fences.any(|fence| fence.token.look(&asked.request) != Sent::Nothing)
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
                    || self.samples().any(|rule| rule.conditions.reads_header(name))
            })
    }

    fn meet_no_rule(&self, write: bool, claims: &mut Claims) {
        let detail = match write {
            true => "no rule matches this write",
            false => "no rule matches this read",
        };
        claims.meet_no_rule(self.unmatched, write, detail);
    }
}

impl Rule {
    pub(super) fn try_on(&self, asked: &Asked<'_>, segments: &Segments) -> Tried {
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
        let checks = [method, path, conditions];
        checks
            .into_iter()
            .find(|tried| *tried != Tried::Matches)
            .unwrap_or(Tried::Matches)
    }

    pub(super) fn takes_method(&self, asked: &Asked<'_>) -> Tried {
        if !asked.write && !self.passes() {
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
fn refuse_override(special: &SpecialFields<'_>, rule: Option<&Rule>, bound: bool) -> Result<(), Objection> {
    if special.method_override {
        return Err(deny(Reason::MethodOverride, OVERRIDE, rule));
    }
    if special.path_override && bound {
        return Err(deny(Reason::AmbiguousPath, OTHER_PATH, rule));
    }
    Ok(())
}

const METHOD_CASE: &str =
    "methods are case-sensitive, and this one differs from a method of the rule only in letter case";
const PARAMETERS: &str = "a segment has a ; and the rule would match the path without the text after it";
const OVERRIDE: &str = "a header field asks the store for another method";
const OTHER_PATH: &str = "a header field asks the store for another path";
const HOP_BY_HOP: &str = "Connection names a field that the rule reads";
const SHIFTED: &str =
    "whether a rule matches depends on how the store reads an empty segment or an encoded slash";
const DENIED: &str = "the rule denies this write";
