//! Reports a write with a token whose client has disconnected before the end of the store's response.
//!
//! The store may still be working on the write, so the gate keeps reading the response, and new lock holders wait. A
//! streaming response to a POST may never end. Only an operator can know that such a request changes nothing, so the
//! gate names it in the log and in the output of `fencegate fences show`.

use std::time::Instant;

use super::super::side::ClientSide;
use super::HttpExchange;
use crate::observe::paced;

impl<S: ClientSide> HttpExchange<'_, '_, S> {
    /// Whether new holders wait for this response, and its client was still connected at the last check.
    pub(super) fn may_be_abandoned(&self) -> bool {
        self.is_sent
            && self.abandoned.is_none()
            && self
                .flight
                .as_ref()
                .is_some_and(|flight| flight.is_fenced_write())
    }

    /// Names the write in the log and for `fences show`, if its client has left.
    #[cold]
    pub(super) fn report_if_abandoned(&mut self) {
        self.client_seen_at = Instant::now();
        if !self.client_gone && !self.side.has_ended() {
            return;
        }
        let about = &self.request;
        let listener = &*self.gate.listener.name;
        let method = about.log_info.method();
        let path = about.log_info.path();
        let hint = match self.gate.settings.keys.s3 {
            Some(_) => HINT_TO_END_REQUEST.to_owned(),
            None => format!(
                "{HINT_TO_END_REQUEST}. If it changes no data, a rule with action: pass spares holders the next one"
            ),
        };
        let claims = about.names.claims.enforced();
        let resources: Vec<String> = claims.map(|claim| claim.resource.to_owned()).collect();
        paced!(
            warn,
            listener,
            rule = about.rule.map(|rule| &*rule.name),
            resource = resources.first().map(String::as_str),
            method,
            path,
            "the client of a write has left, and new holders wait until its answer ends: {hint}"
        );
        let description = format!(
            "the answer to {} {} at the listener {listener}, whose client has left: {hint}",
            method.unwrap_or_default(),
            path.unwrap_or_default()
        );
        let keeper = self.gate.current_keeper.get();
        self.abandoned = Some(Box::new(keeper.abandoned.add(resources, description)));
    }
}

const HINT_TO_END_REQUEST: &str = "end that request at the store, or kill the gate and start it again";
