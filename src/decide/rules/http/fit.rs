//! Compares one rule with one request: first the head, then the types in the path, then the body.

use super::Rule;
use super::body_condition::{BodyCondition, Fitting};
use super::content::Content;
use super::path::Segments;
use super::pattern::Capture;
use super::request::{Asked, Tried};
use super::select::{InvalidValue, check_readable};
use crate::decide::rules::AnyRule;

/// How a rule and a request fit together.
#[derive(Clone, Debug)]
pub(super) enum Fit<'r> {
    /// The head has decided.
    Head(Tried),
    /// The rule would spare the request a fence, and the path has its fixed text in percent-encoding.
    OtherSpelling,
    /// This capture of the path has a value of another type.
    OtherType(&'r Capture),
    /// This condition doesn't hold.
    OtherBody(&'r BodyCondition),
    /// The head fits, and the rule has to see the body.
    NeedsBody,
    /// The head fits, and the rule refuses the body.
    BadBody(InvalidValue),
}

impl Fit<'_> {
    const TAKES: Fit<'static> = Fit::Head(Tried::Matches);

    /// Whether later rules may take the request as if this rule weren't there.
    #[inline]
    pub(super) fn is_ruled_out(&self) -> bool {
        match self {
            Fit::Head(tried) => tried.is_ruled_out(),
            Fit::OtherSpelling | Fit::OtherBody(_) => true,
            Fit::OtherType(_) | Fit::NeedsBody | Fit::BadBody(_) => false,
        }
    }
}

impl Rule {
    pub(super) fn fit(&self, asked: &Asked<'_>, segments: &Segments) -> Fit<'_> {
        match self.try_on(asked, segments) {
            Tried::Matches => self.fit_further(asked, segments),
            tried => Fit::Head(tried),
        }
    }

    /// False if [`Rule::try_on`] says all that there is to say.
    #[inline]
    pub(super) fn looks_further(&self) -> bool {
        self.path.added.is_some() || self.path.has_types() || self.fences.is_empty()
    }

    fn fit_further(&self, asked: &Asked<'_>, segments: &Segments) -> Fit<'_> {
        if self.spares(asked) && !self.path.is_spelled_plainly(segments, self.fold_case) {
            return Fit::OtherSpelling;
        }
        if let Some(capture) = self.path.misfit(segments, self.fold_case) {
            return Fit::OtherType(capture);
        }
        if !self.reads_body() {
            return Fit::TAKES;
        }
        let readable = match asked.content {
            Content::Whole(body) => check_readable(body, self.body_formats()),
            Content::Keys(_) | Content::InQuery => Ok(()),
            Content::Unread => return Fit::NeedsBody,
            Content::OverLimit => Err(InvalidValue(OVER_LIMIT.into())),
        };
        let fit = readable.and_then(|()| self.fit_conditions(asked));
        fit.unwrap_or_else(Fit::BadBody)
    }

    /// Whether the request would be a fenced write, but for this rule's `action` or `safe_methods`.
    pub(super) fn spares(&self, asked: &Asked<'_>) -> bool {
        self.passes() || asked.is_listeners_write && !self.writes(asked)
    }

    fn fit_conditions(&self, asked: &Asked<'_>) -> Result<Fit<'_>, InvalidValue> {
        let mut unclear = None;
        for condition in self.body_conditions() {
            match condition.ask(asked, self.fold_case)? {
                Fitting::All => {}
                Fitting::Partly if self.writes(asked) && !self.passes() => {
                    unclear = unclear.or(Some(condition))
                }
                Fitting::Partly | Fitting::Nothing => return Ok(Fit::OtherBody(condition)),
            }
        }
        unclear.map_or(Ok(Fit::TAKES), |condition| {
            Err(InvalidValue(format!(
                "the rule asks for {}, and only some values fit, or one fits only in another spelling; send each kind \
                 of call in its own request",
                condition.description()
            )))
        })
    }

    /// Compares the head alone.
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
        if !self.writes(asked) && !self.passes() {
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

pub(super) const OVER_LIMIT: &str = "the rule reads the body, and the body is over a limit of the gate";
