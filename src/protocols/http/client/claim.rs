//! `Fencegate-Claim`: a HEAD by which a client claims a resource before it begins to work on it. The field
//! names the method of that work. The gate judges the request as if it had that method, and waits for older
//! writes. The request never reaches the store.

use http::StatusCode;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::Client;
use crate::decide::rules::{Mode, Rule, is_field_name};
use crate::protocols::http::answer::Reply;
use crate::protocols::http::request::Facts;
use crate::protocols::http::side::{ClientSide, Next};
use crate::wire::http1::RequestHead;

/// The method that a request claims a resource for; `None` if the request is no claim.
pub(super) fn method<'b>(head: &RequestHead<'_, 'b>) -> Result<Option<&'b str>, &'static str> {
    if head.method != "HEAD" {
        return Ok(None);
    }
    let mut claims = head
        .fields
        .iter()
        .filter(|field| field.name.eq_ignore_ascii_case(FIELD));
    let Some(claim) = claims.next() else {
        return Ok(None);
    };
    let method = std::str::from_utf8(claim.value.trim_ascii()).unwrap_or_default();
    if claims.next().is_some() || !is_field_name(method) || !head.framing.is_empty() {
        return Err(
            "a claim must be a HEAD request without a body, and Fencegate-Claim must name one method, as PUT",
        );
    }
    Ok(Some(method))
}

impl<S: ClientSide> Client<'_, S> {
    /// Answers that the claim holds, and names the resources: older writes on them have settled, and later
    /// ones are refused. If the write would go through without a fence, no resource is named. The answer also
    /// tells if the rule only observes.
    pub(super) async fn grant(&mut self, facts: Facts, rule: Option<&Rule>) -> Next {
        self.side.forget_head();
        let claims = self.space.scratch.claims();
        let names: Vec<String> = claims.map(|claim| encoded(claim.resource)).collect();
        let mut fields = Vec::new();
        if !names.is_empty() {
            fields.push(("Fencegate-Resource", names.join(", ")));
        }
        if rule.is_some_and(|rule| rule.mode == Mode::Observe) {
            fields.push(("Fencegate-Mode", "observe".to_owned()));
        }
        let reply = Reply {
            status: StatusCode::NO_CONTENT,
            fields,
            body: Vec::new(),
        };
        self.say(reply, Some(facts)).await
    }
}

/// The name of a resource or a lock as one element of a field's value.
pub(super) fn encoded(name: &str) -> String {
    const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b',');
    utf8_percent_encode(name, ENCODED).collect()
}

const FIELD: &str = "fencegate-claim";
