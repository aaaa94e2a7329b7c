//! Matches one HTTP rule against one request, in three steps: the head (path, method and conditions), then the types
//! of the ids in the path, then the body. `find.rs` runs this for the rules in order.

use super::HttpRule;
use super::body_condition::{BodyCondition, BodyMatch};
use super::content::RequestContent;
use super::path::PathSegments;
use super::pattern::PathCapture;
use super::request::{HeadMatch, RequestView};
use super::select::{InvalidValueError, check_readable};

/// The result of matching one rule against one request.
#[derive(Clone, Debug)]
pub(super) enum RuleMatch<'r> {
    /// The result depends only on the head, or all further checks have passed.
    Head(HeadMatch),
    /// The rule would exempt the request from fencing, but the path percent-encodes a part of the rule's fixed text.
    OtherSpelling,
    /// This capture of the path has a value of another type.
    OtherType(&'r PathCapture),
    /// This condition doesn't hold.
    OtherBody(&'r BodyCondition),
    /// The head matches, and the rule has to see the body.
    NeedsBody,
    /// The head matches, and the rule refuses the body.
    BadBody(InvalidValueError),
}

impl RuleMatch<'_> {
    const MATCHES: RuleMatch<'static> = RuleMatch::Head(HeadMatch::Matches);

    /// Whether the rule surely doesn't apply, so that later rules may match the request.
    #[inline]
    pub(super) fn is_ruled_out(&self) -> bool {
        match self {
            RuleMatch::Head(head_match) => head_match.is_ruled_out(),
            RuleMatch::OtherSpelling | RuleMatch::OtherBody(_) => true,
            RuleMatch::OtherType(_) | RuleMatch::NeedsBody | RuleMatch::BadBody(_) => false,
        }
    }
}

impl HttpRule {
    pub(super) fn fit(&self, view: &RequestView<'_>, segments: &PathSegments) -> RuleMatch<'_> {
        match self.match_head(view, segments) {
            HeadMatch::Matches => self.match_after_head(view, segments),
            head_match => RuleMatch::Head(head_match),
        }
    }

    /// Whether a match needs more checks than [`HttpRule::match_head`] makes.
    #[inline]
    pub(super) fn needs_more_checks(&self) -> bool {
        self.safe_methods.is_some() || self.reads_body() || self.path.has_types() || self.fences.is_empty()
    }

    /// The checks after the head has matched: the spelling of the path, the types of its ids, and the body.
    fn match_after_head(&self, view: &RequestView<'_>, segments: &PathSegments) -> RuleMatch<'_> {
        if self.exempts(view) && !self.path.is_spelled_plainly(segments, self.fold_case) {
            return RuleMatch::OtherSpelling;
        }
        if let Some(capture) = self.path.type_mismatch(segments, self.fold_case) {
            return RuleMatch::OtherType(capture);
        }
        if !self.reads_body() {
            return RuleMatch::MATCHES;
        }
        let readable = match view.content {
            RequestContent::Whole(body) => check_readable(body, &self.body.formats),
            RequestContent::Keys(_) | RequestContent::InQuery => Ok(()),
            RequestContent::Unread => return RuleMatch::NeedsBody,
            RequestContent::OverLimit => Err(InvalidValueError(OVER_LIMIT.into())),
        };
        let fit = readable.and_then(|()| self.match_body_conditions(view));
        fit.unwrap_or_else(RuleMatch::BadBody)
    }

    /// Whether this rule's `action` or `safe_methods` exempts a request from fencing.
    pub(super) fn exempts(&self, view: &RequestView<'_>) -> bool {
        self.passes() || view.is_listeners_write && !self.writes(view)
    }

    fn match_body_conditions(&self, view: &RequestView<'_>) -> Result<RuleMatch<'_>, InvalidValueError> {
        let mut unclear = None;
        for condition in &self.body.conditions {
            match condition.evaluate(view, self.fold_case)? {
                BodyMatch::All => {}
                BodyMatch::Partly if self.writes(view) && !self.passes() => {
                    unclear = unclear.or(Some(condition))
                }
                BodyMatch::Partly | BodyMatch::Nothing => return Ok(RuleMatch::OtherBody(condition)),
            }
        }
        unclear.map_or(Ok(RuleMatch::MATCHES), |condition| {
            Err(InvalidValueError(format!(
                "the rule asks for {}, and only some values fit, or one fits only in another spelling; send each kind \
                 of call in its own request",
                condition.description()
            )))
        })
    }

    /// Matches only the request's head: path, method, host, header fields and query.
    pub(super) fn match_head(&self, view: &RequestView<'_>, segments: &PathSegments) -> HeadMatch {
        let path = self.path.fit(segments, self.fold_case);
        if path == HeadMatch::OtherPath {
            return path;
        }
        let method = self.match_method(view);
        if method == HeadMatch::OtherMethod {
            return method;
        }
        let conditions = self.conditions.evaluate(view, self.fold_case);
        if conditions.is_ruled_out() {
            return conditions;
        }
        let checks = [method, path, conditions];
        checks
            .into_iter()
            .find(|head_match| *head_match != HeadMatch::Matches)
            .unwrap_or(HeadMatch::Matches)
    }

    pub(super) fn match_method(&self, view: &RequestView<'_>) -> HeadMatch {
        if !self.writes(view) && !self.passes() {
            return match self.matches_reads() {
                true => HeadMatch::Matches,
                false => HeadMatch::OtherMethod,
            };
        }
        let Some(methods) = &self.methods else {
            return HeadMatch::Matches;
        };
        let method = view.request.method;
        if methods.iter().any(|m| **m == *method) {
            HeadMatch::Matches
        } else if methods.iter().any(|m| m.eq_ignore_ascii_case(method)) {
            HeadMatch::MethodCase
        } else {
            HeadMatch::OtherMethod
        }
    }
}

pub(super) const OVER_LIMIT: &str = "the rule reads the body, and the body is over a limit of the gate";
