//! Traces an HTTP request through the rules, for the command `explain`. It says in words why each rule matches or not,
//! and where the ids in the resource's name come from.

use super::content::RequestContent;
use super::fit::RuleMatch;
use super::path::PathSegments;
use super::request::{HeadMatch, HttpRuleInput, RequestView};
use super::special_fields::SpecialFields;
use super::why::explain_match;
use super::{HttpRule, HttpRules};

/// What one rule says about a request.
pub(crate) struct TraceStep<'r> {
    pub(crate) rule: &'r HttpRule,
    pub(crate) explanation: String,
    /// The rule is for other paths.
    is_other_path: bool,
    /// The search ends at this rule.
    pub(crate) is_last: bool,
}

impl HttpRules {
    /// The rules up to the one that matches or refuses the request. Empty if the path is ambiguous.
    pub(crate) fn steps(
        &self,
        request: &HttpRuleInput<'_>,
        content: RequestContent<'_>,
    ) -> Vec<TraceStep<'_>> {
        let mut steps = Vec::new();
        let Some((view, path)) = self.read_for_trace(request, content) else {
            return steps;
        };
        for rule in &self.rules {
            let fit = rule.fit(&view, &path);
            let is_last = !fit.is_ruled_out() && !matches!(fit, RuleMatch::OtherType(_));
            steps.push(TraceStep {
                rule,
                explanation: rule.describe_match(&fit, &view, &path),
                is_other_path: matches!(fit, RuleMatch::Head(HeadMatch::OtherPath)),
                is_last,
            });
            if is_last {
                break;
            }
        }
        steps
    }

    /// The first rule for the request's path, and why it doesn't match the request.
    pub(crate) fn describe_nearest_rule(
        &self,
        request: &HttpRuleInput<'_>,
        content: RequestContent<'_>,
    ) -> Option<String> {
        let step = self
            .steps(request, content)
            .into_iter()
            .find(|step| !step.is_other_path)?;
        Some(format!("rule {} {}", step.rule.name, step.explanation))
    }

    /// Describes each id that the rule finds in a typed or a named capture, with its source: `7, from json $.id`.
    pub(crate) fn describe_ids(
        &self,
        rule: &HttpRule,
        request: &HttpRuleInput<'_>,
        content: RequestContent<'_>,
    ) -> Vec<String> {
        let read = self.read_for_trace(request, content);
        let fitting =
            read.filter(|(view, path)| matches!(rule.fit(view, path), RuleMatch::Head(HeadMatch::Matches)));
        fitting.map_or_else(Vec::new, |(view, path)| rule.describe_ids(&view, &path))
    }

    fn read_for_trace<'a>(
        &'a self,
        request: &HttpRuleInput<'a>,
        content: RequestContent<'a>,
    ) -> Option<(RequestView<'a>, PathSegments)> {
        let (path, view) = self.request_view(request, &SpecialFields::default(), content);
        let mut segments = PathSegments::default();
        self.read_path(path, &mut segments).ok()?;
        Some((view, segments))
    }
}

impl HttpRule {
    pub(super) fn describe_match(
        &self,
        fit: &RuleMatch<'_>,
        view: &RequestView<'_>,
        segments: &PathSegments,
    ) -> String {
        let path = self.path.as_str();
        match fit {
            RuleMatch::Head(head_match) => {
                explain_match(self, *head_match, &view.request) + &self.head_remark(*head_match, view)
            }
            RuleMatch::OtherSpelling => format!(
                "does not match: it spares requests a fence, so it takes the fixed text of {path} only without percent-encoding"
            ),
            RuleMatch::OtherType(capture) => {
                format!(
                    "does not match: {}",
                    self.path.type_mismatch_error(capture, segments, self.fold_case)
                )
            }
            RuleMatch::OtherBody(condition) => {
                let hint = match view.content {
                    RequestContent::InQuery => format!(
                        "; without a body, name it in the URL, as ?{}=VALUE",
                        condition.selector.as_str()
                    ),
                    _ => String::new(),
                };
                format!(
                    "does not match: the path is {path}, and the request doesn't have only {}{hint}",
                    condition.description()
                )
            }
            RuleMatch::NeedsBody => format!("may match: the path is {path}, and the rule reads the body"),
            RuleMatch::BadBody(invalid) => format!("refuses it: {invalid}"),
        }
    }

    /// Details that the public [`explain_match`] can't know: the body conditions that hold, or the name of an ambiguous field.
    fn head_remark(&self, head_match: HeadMatch, view: &RequestView<'_>) -> String {
        if head_match == HeadMatch::Matches {
            let conditions = self.body.conditions.iter();
            return conditions
                .map(|condition| format!(", {}", condition.description()))
                .collect();
        }
        let field = self
            .conditions
            .field_with_result(head_match, view, self.fold_case);
        let unclear = field.filter(|_| !head_match.is_ruled_out());
        unclear.map(|field| format!(": {field}")).unwrap_or_default()
    }

    fn describe_ids(&self, view: &RequestView<'_>, path: &PathSegments) -> Vec<String> {
        let in_path = self.path.typed.iter().filter_map(|capture| {
            let id = capture.id_in(path.at(capture.segment), self.fold_case)?;
            Some(format!("{id}, from the path's {{{}}}", capture.name))
        });
        let mut lines: Vec<String> = in_path.collect();
        let mut captures: Vec<_> = self.captures().collect();
        captures.sort_by_key(|capture| &capture.name);
        captures.dedup();
        for capture in captures {
            for source in &capture.sources {
                let ids = capture.valid_ids(source, view);
                lines.extend(
                    ids.iter()
                        .map(|id| format!("{id}, from {}", source.description())),
                );
            }
        }
        lines
    }
}
