//! Decides when `fencegate hold` warns that the gate has refused a login of the job (the user's command).
//!
//! A refusal can be a normal authentication challenge. git, for example, first tries an empty password, and sends the
//! right one only after a refusal. So there is a warning only if the same request is not accepted later.

use std::time::Duration;

use super::cause::JobWarning;
use super::request::{JobRequest, WriteFingerprint};
use crate::base::Moment;

/// The requests whose login one gate has refused, the oldest first.
#[derive(Default)]
pub(super) struct RefusedLogins {
    refused: Vec<RefusedLogin>,
    has_warned: bool,
}

struct RefusedLogin {
    request: WriteFingerprint,
    detail: String,
    at: Moment,
}

impl RefusedLogins {
    /// Records a refused login. If refusals go on for a while, it returns the warning now, because a service may
    /// never exit.
    pub(super) fn record_refused(
        &mut self,
        request: &JobRequest,
        detail: &str,
        now: Moment,
    ) -> Option<JobWarning> {
        if self.refused.len() < REFUSED_MAX {
            self.refused.push(RefusedLogin {
                request: identify(request),
                detail: detail.to_owned(),
                at: now,
            });
        }
        let has_lasted = now.since(self.refused[0].at) >= CHALLENGE_MAX;
        has_lasted.then(|| self.take_warning())?
    }

    pub(super) fn record_accepted(&mut self, request: &JobRequest) {
        self.refused.retain(|login| login.request != identify(request));
    }

    /// The warning about the oldest refused login. It is returned at most once.
    pub(super) fn take_warning(&mut self) -> Option<JobWarning> {
        let first = self.refused.first().filter(|_| !self.has_warned)?;
        self.has_warned = true;
        Some(JobWarning::refused_login(&first.detail))
    }
}

/// Identifies a request across tries. The target includes the query string, because only that tells git's push from its
/// fetch.
fn identify(request: &JobRequest) -> WriteFingerprint {
    WriteFingerprint::of((&request.what, &request.target))
}

/// A client answers a challenge within this time.
const CHALLENGE_MAX: Duration = Duration::from_secs(5);
const REFUSED_MAX: usize = 100;
