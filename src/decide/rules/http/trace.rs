//! Follows a request through the rules for `explain`: why each rule takes it or not, and where its ids stand.

use super::content::Content;
use super::fit::Fit;
use super::path::Segments;
use super::request::{Asked, Request, Tried};
use super::special_fields::SpecialFields;
use super::why::why;
use super::{Rule, RuleSet};

/// What one rule says about a request.
pub(crate) struct Step<'r> {
    pub(crate) rule: &'r Rule,
    pub(crate) words: String,
    /// The rule is for other paths.
    is_far: bool,
    /// Later rules are not asked.
    pub(crate) is_last: bool,
}

impl RuleSet {
    /// The rules up to the one that takes or refuses the request. Empty if the path is ambiguous.
    pub(crate) fn steps(&self, request: &Request<'_>, content: Content<'_>) -> Vec<Step<'_>> {
        let mut steps = Vec::new();
        let Some((asked, path)) = self.read_for_trace(request, content) else {
            return steps;
        };
        for rule in &self.rules {
            let fit = rule.fit(&asked, &path);
            let is_last = !fit.is_ruled_out() && !matches!(fit, Fit::OtherType(_));
            steps.push(Step {
                rule,
                words: rule.fit_in_words(&fit, &asked, &path),
                is_far: matches!(fit, Fit::Head(Tried::OtherPath)),
                is_last,
            });
            if is_last {
                break;
            }
        }
        steps
    }

    /// The first rule for the request's path, and why it doesn't take the request.
    pub(crate) fn nearest(&self, request: &Request<'_>, content: Content<'_>) -> Option<String> {
        let step = self
            .steps(request, content)
            .into_iter()
            .find(|step| !step.is_far)?;
        Some(format!("rule {} {}", step.rule.name, step.words))
    }

    /// Each id with a type or a named capture that the rule finds, and its place: `7, from json $.id`.
    pub(crate) fn ids_in_words(
        &self,
        rule: &Rule,
        request: &Request<'_>,
        content: Content<'_>,
    ) -> Vec<String> {
        let read = self.read_for_trace(request, content);
        let fitting = read.filter(|(asked, path)| matches!(rule.fit(asked, path), Fit::Head(Tried::Matches)));
        fitting.map_or_else(Vec::new, |(asked, path)| rule.ids_in_words(&asked, &path))
    }

    fn read_for_trace<'a>(
        &'a self,
        request: &Request<'a>,
        content: Content<'a>,
    ) -> Option<(Asked<'a>, Segments)> {
        let (path, asked) = self.ask(request, &SpecialFields::default(), content);
        let mut segments = Segments::default();
        self.read_path(path, &mut segments).ok()?;
        Some((asked, segments))
    }
}

impl Rule {
    pub(super) fn fit_in_words(&self, fit: &Fit<'_>, asked: &Asked<'_>, segments: &Segments) -> String {
        let path = self.path.as_str();
        match fit {
            Fit::Head(tried) => why(self, *tried, &asked.request) + &self.head_remark(*tried, asked),
            Fit::OtherSpelling => format!(
                "does not match: it spares requests a fence, so it takes the fixed text of {path} only without percent-encoding"
            ),
            Fit::OtherType(capture) => {
                format!(
                    "does not match: {}",
                    self.path.misfit_in_words(capture, segments, self.fold_case)
                )
            }
            Fit::OtherBody(condition) => {
                let hint = match asked.content {
                    Content::InQuery => format!(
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
            Fit::NeedsBody => format!("may match: the path is {path}, and the rule reads the body"),
            Fit::BadBody(invalid) => format!("refuses it: {invalid}"),
        }
    }

    /// What the released [`why`] can't know: the conditions on the body that hold, or the field that is unclear.
    fn head_remark(&self, tried: Tried, asked: &Asked<'_>) -> String {
        if tried == Tried::Matches {
            let conditions = self.body_conditions().iter();
            return conditions
                .map(|condition| format!(", {}", condition.description()))
                .collect();
        }
        let field = self.conditions.field_that_gives(tried, asked, self.fold_case);
        let unclear = field.filter(|_| !tried.is_ruled_out());
        unclear.map(|field| format!(": {field}")).unwrap_or_default()
    }

    fn ids_in_words(&self, asked: &Asked<'_>, path: &Segments) -> Vec<String> {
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
                let ids = capture.valid_ids(source, asked);
                lines.extend(
                    ids.iter()
                        .map(|id| format!("{id}, from {}", source.description())),
                );
            }
        }
        lines
    }
}
