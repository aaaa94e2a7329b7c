//! The checks of `fencegate verify` that use its two tokens. The main one is `late-write`: it creates a temporary
//! (*scratch*) file, key or table with the newer token, and the gate must then refuse a write with the older token.

use std::time::Duration;

use super::findings::{TargetFindings, VerifyCheck};
use crate::base::Reason;
use crate::clients::{ClientError, with_step_timeout, within};
use crate::hold::HolderTokens;
use crate::setup::outcome::CheckOutcome;
use crate::setup::stores::{self, FirstWrite, ScratchObject};
use crate::setup::target::{TargetGate, VerifyTarget};

pub(super) struct WriteChecks<'w> {
    target: &'w VerifyTarget,
    old: &'w HolderTokens,
    new: &'w HolderTokens,
    scratch: Box<dyn ScratchObject + 'w>,
    /// Whether the scratch object may exist at the store, so that it has to be removed.
    may_exist: bool,
    /// Whether requests that only the gate judges have replaced the writes.
    is_by_claims: bool,
}

impl<'w> WriteChecks<'w> {
    pub(crate) fn new(target: &'w VerifyTarget, [old, new]: &'w [HolderTokens; 2]) -> WriteChecks<'w> {
        WriteChecks {
            target,
            old,
            new,
            scratch: stores::driver_for(target.url()).scratch(target),
            may_exist: false,
            is_by_claims: false,
        }
    }

    /// Runs the checks, and removes the scratch object. If this is cancelled, the object stays until
    /// [`WriteChecks::clean_up`].
    pub(crate) async fn check(&mut self, findings: &mut TargetFindings<'_>) {
        findings.record(VerifyCheck::LateWrite, self.late_write().await);
        findings.is_by_claims = self.is_by_claims;
        if findings.has_passed(VerifyCheck::LateWrite) {
            findings.record(VerifyCheck::Spellings, self.spellings().await);
            findings.record(VerifyCheck::OtherGates, self.other_gates().await);
            findings.record(
                VerifyCheck::CutUpload,
                self.scratch.check_cut_upload(self.new).await.into(),
            );
            if findings.needs_guards() {
                findings.record(VerifyCheck::Guard, self.scratch.check_guards(self.new).await);
            }
        }
        self.clean_up().await;
    }

    pub(crate) async fn clean_up(&mut self) {
        if self.may_exist {
            self.may_exist = with_step_timeout(self.scratch.remove(self.new)).await.is_err();
        }
    }

    /// A description of the scratch object, unless the object is known to be gone.
    pub(crate) fn leftover(&self) -> Option<String> {
        self.target.object.clone().filter(|_| self.may_exist)
    }

    async fn late_write(&mut self) -> CheckOutcome {
        let old = self.old.shown();
        let new = self.new.shown();
        let created = match self.create().await {
            Ok(created) => created,
            Err(error) => return failed_creation_outcome(new, &error),
        };
        for _ in 0..LATE_WRITES {
            match self.write_with_old_token(&self.target.gates[0]).await {
                Err(error) if error.reason() == Some(Reason::StaleToken) => {}
                Err(error) => {
                    return CheckOutcome::Unknown(format!(
                        "token {old} has failed for another reason: {error}"
                    ));
                }
                Ok(()) => {
                    return CheckOutcome::failure(format!(
                        "token {old} passed after token {new}. The rule reads the token in another place: correct its token, or \
                         give --header. Or the address leads to several gates with a folder each: {SHARED_MARKS_HINT}"
                    ));
                }
            }
        }
        let seen = format!("token {new} passed, then token {old} was refused");
        match created {
            FirstWrite::Object => self.confirm_data_unchanged(seen).await,
            FirstWrite::Nothing(why) => CheckOutcome::Shown(format!("{seen}. {why}")),
            FirstWrite::Claim(None) => {
                self.is_by_claims = true;
                CheckOutcome::Shown(format!(
                    "by claims, {seen}. The path may have real data, so nothing was written"
                ))
            }
            FirstWrite::Claim(Some(status)) => {
                self.is_by_claims = true;
                CheckOutcome::Shown(format!(
                    "by claims, {seen}. The store answers the scratch PUT with {status}, so nothing shows that the job may \
                     write there"
                ))
            }
        }
    }

    /// Completes the outcome of `late-write` with a read, which must show the object unchanged.
    async fn confirm_data_unchanged(&mut self, seen: String) -> CheckOutcome {
        let new = self.new.shown();
        match with_step_timeout(self.scratch.is_unchanged(self.new)).await {
            Ok(true) => CheckOutcome::Shown(format!("{seen}, and the data is unchanged")),
            Ok(false) => CheckOutcome::failure(format!(
                "{seen}, but a read doesn't give the data of token {new}; let upstream.url name the store itself, and no cache or replica"
            )),
            Err(error) => CheckOutcome::Unknown(format!("{seen}, but the data can't be read: {error}")),
        }
    }

    async fn create(&mut self) -> Result<FirstWrite, ClientError> {
        // Set this before the write, because a signal can end the wait for the response.
        self.may_exist = true;
        let created = within(WRITE_TIMEOUT, self.scratch.create(self.new)).await;
        self.may_exist = match &created {
            Ok(created) => *created == FirstWrite::Object,
            Err(error) => error.may_be_applied(),
        };
        created
    }

    async fn write_with_old_token(&mut self, gate: &TargetGate) -> Result<(), ClientError> {
        within(WRITE_TIMEOUT, self.scratch.change(gate, self.old)).await
    }

    async fn spellings(&mut self) -> CheckOutcome {
        match self.scratch.gap_in_spellings().await {
            Some(hint) => CheckOutcome::failure(hint.into()),
            None => self.scratch.check_spellings(self.new).await.into(),
        }
    }

    async fn other_gates(&mut self) -> CheckOutcome {
        if self.target.gates.len() == 1 {
            return CheckOutcome::Unknown(
                "only one gate is named. Name any other with a --via of its own".into(),
            );
        }
        let mut tries = Vec::new();
        for gate in &self.target.gates[1..] {
            tries.push(self.other_gate(gate).await);
        }
        CheckOutcome::worst(tries)
    }

    async fn other_gate(&mut self, gate: &TargetGate) -> CheckOutcome {
        let address = gate.url.address();
        let old = self.old.shown();
        match self.write_with_old_token(gate).await {
            Err(error) if matches!(error.reason(), Some(Reason::StaleToken | Reason::NotOwner)) => {
                CheckOutcome::Shown(format!("each refuses token {old} too, or is a standby"))
            }
            Err(error) => CheckOutcome::failure(format!(
                "{address} doesn't refuse token {old} as stale: {error}. Mend that, and {SHARED_MARKS_HINT}"
            )),
            Ok(()) => CheckOutcome::failure(format!(
                "{address} lets token {old} pass, so the gates don't share their marks; {SHARED_MARKS_HINT}"
            )),
        }
    }
}

fn failed_creation_outcome(token: &str, error: &ClientError) -> CheckOutcome {
    let hint = match error.reason() {
        Some(Reason::Draining | Reason::Overloaded | Reason::NotOwner) => {
            return CheckOutcome::Unknown(format!("{error}. Try again later"));
        }
        Some(Reason::StaleToken) => {
            ". Is this the job's own lock? If its tokens have begun anew, see `fencegate fences --help`"
        }
        Some(Reason::MissingToken | Reason::MalformedToken) => {
            ". Correct the rule's token and its format, or give --header"
        }
        _ => "",
    };
    CheckOutcome::failure(format!("the second token, {token}, can't write: {error}{hint}"))
}

/// How often the late write is tried. Each try has its own connection, which a load balancer may give to another
/// gate.
const LATE_WRITES: usize = 8;
/// The timeout of a write. It is long because the gate may wait for older writes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
const SHARED_MARKS_HINT: &str =
    "give all gates the same rules and the same store: { kind: etcd }, or run only one";
