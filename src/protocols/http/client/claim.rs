//! Handles two kinds of HEAD request that the gate answers itself. Neither reaches the store.
//!
//! - With `Fencegate-Claim: METHOD`, a client *claims* a resource: it presents its token before it begins to work,
//!   which shuts out older lock holders. The gate judges the request as if it had that method, and waits for older
//!   writes.
//! - With `Fencegate-Question: METHOD`, a client only asks for a report on what the gate would do with such a request.
//!   No token is compared. See `wire/report.rs`.
//!
//! If a rule reads bodies, the request carries the write's body, or its query names the values that the rule would
//! find there.

use std::collections::BTreeSet;

use http::StatusCode;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::RequestHandler;
use crate::decide::rules::{
    HttpRule, HttpRuleInput, HttpRules, RequestContent, RuleMode, RuleScratch, SAFE_METHODS, is_field_name,
};
use crate::protocols::http::HttpGate;
use crate::protocols::http::gate_response::GateResponse;
use crate::protocols::http::request::RequestFacts;
use crate::protocols::http::side::{AfterRequest, ClientSide};
use crate::report::{GateReport, WritingRead};
use crate::wire::http1::RequestHead;
use crate::wire::report::{FENCING_FIELD, QUESTION_FIELD, REPORT_FIELD};

/// The method in `Fencegate-Claim` or `Fencegate-Question`. `None` for an ordinary request.
pub(super) fn method<'b>(
    head: &RequestHead<'_, 'b>,
    rules: &HttpRules,
) -> Result<Option<&'b str>, &'static str> {
    if head.method != "HEAD" {
        return Ok(None);
    }
    let mut claims = head.fields.iter().filter(|field| {
        field.name.eq_ignore_ascii_case(CLAIM_FIELD) || field.name.eq_ignore_ascii_case(QUESTION_FIELD)
    });
    let Some(claim) = claims.next() else {
        return Ok(None);
    };
    let method = std::str::from_utf8(claim.value.trim_ascii()).unwrap_or_default();
    if claims.next().is_some() || !is_field_name(method) || !head.framing.is_empty() && !rules.reads_bodies()
    {
        return Err(
            "a claim must be a HEAD request without a body, and Fencegate-Claim must name one method, as PUT",
        );
    }
    Ok(Some(method))
}

/// Whether the request only asks for a report, and claims nothing.
pub(super) fn is_report_query(request: &HttpRuleInput<'_>) -> bool {
    request
        .fields
        .iter()
        .any(|field| field.name.eq_ignore_ascii_case(QUESTION_FIELD))
}

/// Builds the report on what the gate would do with this request. `scratch` holds the resources and tokens that the
/// rules have found in it.
#[cold]
pub(super) fn report(
    gate: &HttpGate,
    (request, content): (&HttpRuleInput<'_>, RequestContent<'_>),
    scratch: &RuleScratch,
    is_logged_in: bool,
) -> Box<GateReport> {
    let settings = &gate.settings;
    let miss = || {
        settings
            .rules
            .near_miss(request, |scratch| _ = settings.extract(request, content, scratch))
    };
    let mut report = Box::new(GateReport {
        knows_s3: settings.keys.s3.is_some(),
        has_copied_user: settings.has_copied_user(),
        writing_reads: writing_reads(&settings.rules),
        cuts_uploads: !gate.commits_at_first_byte(),
        ..gate.report_on(&scratch.claims, miss)
    });
    if !is_logged_in && gate.listener.access.checks_logins() {
        report.hide_marks();
    }
    report
}

/// The methods and path prefixes for which the rules treat a usually safe method, such as GET, as a write.
fn writing_reads(rules: &HttpRules) -> Vec<WritingRead> {
    let mut all = Vec::new();
    for method in SAFE_METHODS {
        let writing = rules.rules.iter().filter(|rule| !rule.is_safe(method, |_| true));
        let mut starts: BTreeSet<_> = writing.map(|rule| rule.path.fixed_start()).collect();
        if !rules.is_safe(method) || starts.len() > PATH_STARTS_MAX {
            starts = ["/".to_owned()].into();
        }
        all.extend(starts.into_iter().map(|path_start| WritingRead {
            method: method.into(),
            path_start,
        }));
    }
    all
}

impl<S: ClientSide> RequestHandler<'_, S> {
    pub(super) async fn answer_report_query(
        &mut self,
        facts: RequestFacts,
        report: &GateReport,
    ) -> AfterRequest {
        let fields = vec![
            (REPORT_FIELD, report.text()),
            ("Cache-Control", "no-store".into()),
        ];
        self.answer_with(fields, facts).await
    }

    /// Answers that the claim has succeeded, and names the resources. Writes with older tokens on these resources have
    /// ended, and further such writes are refused. If the gate would not check the write, no resource is named. If the
    /// rule only observes, the response says so.
    pub(super) async fn answer_claim(
        &mut self,
        facts: RequestFacts,
        rule: Option<&HttpRule>,
    ) -> AfterRequest {
        let claims = self.space.scratch.claims.all();
        let names: Vec<String> = claims.map(|claim| encoded(claim.resource)).collect();
        let mut fields = Vec::new();
        if !names.is_empty() {
            fields.push(("Fencegate-Resource", names.join(", ")));
        }
        if rule.map_or(self.gate.listener.mode, |rule| rule.mode) == RuleMode::Observe {
            fields.push(("Fencegate-Mode", "observe".to_owned()));
        }
        self.answer_with(fields, facts).await
    }

    async fn answer_with(
        &mut self,
        mut fields: Vec<(&'static str, String)>,
        facts: RequestFacts,
    ) -> AfterRequest {
        // A body that no rule has read may still be coming.
        let whole = self.side.skip(&facts, self.gate).then_some(facts);
        fields.extend(
            facts
                .fencing
                .map(|fencing| (FENCING_FIELD, fencing.word().into())),
        );
        let reply = GateResponse {
            status: StatusCode::NO_CONTENT,
            fields,
            body: Vec::new(),
        };
        self.send_gate_response(reply, whole).await
    }
}

/// The name of a resource or a lock as one element of a field's value.
pub(super) fn encoded(name: &str) -> String {
    const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b',');
    utf8_percent_encode(name, ENCODED).collect()
}

const CLAIM_FIELD: &str = "fencegate-claim";
/// The most path prefixes that a report lists for one method. A report has to fit into a header field.
const PATH_STARTS_MAX: usize = 4;
