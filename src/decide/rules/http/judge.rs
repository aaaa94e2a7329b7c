//! Finds the rule of an HTTP request, and extracts its claims for the verdict.
//!
//! [`RuleSet::extract`] runs for every request. Once its [`Scratch`] is warm it allocates only for ambiguous
//! paths and for names beyond ASCII whose letter case is folded.

use httparse::Header;

use super::claims::deny;
use super::content::Content;
use super::find::Taken;
use super::overrides::refuse_header;
use super::path::{self, Tail};
use super::request::{Asked, Request, Tried, split_target};
use super::special_fields::SpecialFields;
use super::{Rule, RuleSet};
use crate::base::Reason;
use crate::decide::rules::verdict::{Claims, Objection, Verdict};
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
    /// Finds the rule, the resources and the tokens of a request. It sees no body, so a rule that reads one refuses the
    /// request.
    pub fn judge<'r>(&'r self, request: &Request<'_>, scratch: &mut Scratch) -> Judgement<'r> {
        let Taken { rule, write } = self.extract(request, Content::Unread, scratch);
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

    /// Puts the claims of a request into the scratch.
    pub(crate) fn extract(
        &self,
        request: &Request<'_>,
        content: Content<'_>,
        scratch: &mut Scratch,
    ) -> Taken<'_> {
        scratch.claims.clear();
        let taken = self.try_extract(request, content, scratch);
        Taken {
            write: taken.map_or_else(|_| self.could_write(request), |taken| taken.write),
            rule: self.conclude(taken.map(|taken| taken.rule), scratch),
        }
    }

    /// For a request whose rule is not known.
    #[cold]
    fn could_write(&self, request: &Request<'_>) -> bool {
        self.may_write(request.method) || SpecialFields::of(request.fields).method_override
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
    fn try_extract(
        &self,
        request: &Request<'_>,
        content: Content<'_>,
        scratch: &mut Scratch,
    ) -> Result<Taken<'_>, Objection> {
        let special = SpecialFields::of(request.fields);
        let (path, asked) = self.ask(request, &special, content);
        let write = asked.write;
        let claims = &mut scratch.claims;
        if request.target == "*" && !write {
            // `OPTIONS *` asks about the server as a whole, so it has no path that a rule could match.
            refuse_override(&special, true)?;
            self.meet_no_rule(write, claims);
            return Ok(Taken { rule: None, write });
        }
        if let Err(detail) = self.read_path(path, &mut scratch.segments) {
            self.check_ambiguous(&asked, &special, path, detail)?;
            self.meet_no_rule(write, claims);
            return Ok(Taken { rule: None, write });
        }
        let taken = self.find_and_take(&asked, &special, scratch)?;
        match self.may_be_overridden(taken.rule) {
            true => self.take_overrides(taken, &asked, &special, scratch),
            false => Ok(taken),
        }
    }

    /// Judges the path in the scratch under one method.
    #[inline(always)] // the request's usual way calls it only once
    pub(super) fn find_and_take(
        &self,
        asked: &Asked<'_>,
        special: &SpecialFields<'_>,
        scratch: &mut Scratch,
    ) -> Result<Taken<'_>, Objection> {
        let (rule, write) = match self.find(asked, &scratch.segments) {
            Ok(found) => (found, found.map_or(asked.write, |rule| rule.writes(asked))),
            Err(worded) => {
                let objection = scratch.claims.note_words(*worded);
                let observer = objection.observer().ok_or(objection)?;
                scratch.claims.object(objection);
                // The rule may not be meant for this request, so it can't make it a read.
                let rule = &self.rules[observer];
                (Some(rule), asked.write || rule.writes(asked))
            }
        };
        let under_rule;
        let asked = if write == asked.write {
            asked
        } else {
            under_rule = Asked { write, ..*asked };
            &under_rule
        };
        self.take(rule, asked, special, scratch)?;
        Ok(Taken { rule, write })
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
        if special.method_override && !self.former.http.allows_override {
            return Err(refuse_header(found));
        }
        refuse_other_path(special, found, bound)?;
        if special.connection && bound && self.loses_a_field(asked.request.fields, found) {
            claims.object(deny(Reason::BadRequest, HOP_BY_HOP, found));
        }
        Ok(())
    }

    /// How each rule and the head of a request fit together, in order; empty if the path is ambiguous. For explanations.
    pub fn trace(&self, request: &Request<'_>, scratch: &mut Scratch) -> Vec<(&Rule, Tried)> {
        let (path, asked) = self.ask(request, &SpecialFields::default(), Content::Unread);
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
        content: Content<'a>,
    ) -> (&'a str, Asked<'a>) {
        let (path, query) = split_target(request.target);
        let write = !self.is_safe(request.method);
        let asked = Asked {
            request: *request,
            is_listeners_write: write,
            write,
            content,
            query,
            locks: Locks {
                guards: &self.former.guards,
                name: special.lock,
                list: special.tokens,
            },
        };
        (path, asked)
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
            (rule.takes_reads() || rule.writes(asked))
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
        refuse_override(special, false)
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

/// For a request that no rule can take. Refuses it if a field asks the backend for another method, because a read could
/// then write.
fn refuse_override(special: &SpecialFields<'_>, bound: bool) -> Result<(), Objection> {
    match special.method_override {
        true => Err(deny(Reason::MethodOverride, OTHER_METHOD, None)),
        false => refuse_other_path(special, None, bound),
    }
}

/// Refuses a request that asks the backend for another path, if it is `bound`: it writes, carries a token, or a rule takes it.
fn refuse_other_path(special: &SpecialFields<'_>, rule: Option<&Rule>, bound: bool) -> Result<(), Objection> {
    match special.path_override && bound {
        true => Err(deny(Reason::AmbiguousPath, OTHER_PATH, rule)),
        false => Ok(()),
    }
}

const OTHER_METHOD: &str = "a header field asks the store for another method, and no rule can read this path";
const OTHER_PATH: &str = "a header field asks the store for another path";
const HOP_BY_HOP: &str = "Connection names a field that the rule reads";
const DENIED: &str = "the rule denies this write";
