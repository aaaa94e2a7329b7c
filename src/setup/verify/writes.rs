//! The checks that write the scratch object with the two tokens.

use std::time::Duration;

use super::findings::{Check, Findings};
use crate::base::Reason;
use crate::clients::{ClientError, in_time, within};
use crate::hold::Token;
use crate::setup::outcome::Outcome;
use crate::setup::place::{Gate, Place};
use crate::setup::stores::{self, Created, Scratch};

pub(super) struct Writes<'w> {
    place: &'w Place,
    old: &'w Token,
    new: &'w Token,
    scratch: Box<dyn Scratch + 'w>,
    may_exist: bool,
    is_by_claims: bool,
}

impl<'w> Writes<'w> {
    pub fn new(place: &'w Place, [old, new]: &'w [Token; 2]) -> Writes<'w> {
        Writes {
            place,
            old,
            new,
            scratch: stores::of(place.url()).scratch(place),
            may_exist: false,
            is_by_claims: false,
        }
    }

    /// If this is cancelled, the object stays until [`Writes::clean_up`].
    pub async fn check(&mut self, findings: &mut Findings<'_>) {
        findings.note(Check::LateWrite, self.late_write().await);
        findings.is_by_claims = self.is_by_claims;
        if findings.is_shown(Check::LateWrite) {
            findings.note(Check::Spellings, self.spellings().await);
            findings.note(Check::OtherGates, self.other_gates().await);
            findings.note(
                Check::CutUpload,
                self.scratch.check_cut_upload(self.new).await.into(),
            );
            if findings.needs_guards() {
                findings.note(Check::Guard, self.scratch.check_guards(self.new).await);
            }
        }
        self.clean_up().await;
    }

    pub async fn clean_up(&mut self) {
        if self.may_exist {
            self.may_exist = in_time(self.scratch.remove(self.new)).await.is_err();
        }
    }

    /// The object, unless it is known to be gone.
    pub fn left(&self) -> Option<String> {
        self.place.object.clone().filter(|_| self.may_exist)
    }

    async fn late_write(&mut self) -> Outcome {
        let old = self.old.shown();
        let new = self.new.shown();
        let created = match self.create().await {
            Ok(created) => created,
            Err(error) => return not_created(new, &error),
        };
        for _ in 0..LATE_WRITES {
            match self.write_late(&self.place.gates[0]).await {
                Err(error) if error.reason() == Some(Reason::StaleToken) => {}
                Err(error) => {
                    return Outcome::Unknown(format!("token {old} has failed for another reason: {error}"));
                }
                Ok(()) => {
                    return Outcome::failure(format!(
                        "token {old} passed after token {new}. The rule reads the token in another place: correct its token, or \
                         give --header. Or the address leads to several gates with a folder each: {SHARE}"
                    ));
                }
            }
        }
        let seen = format!("token {new} passed, then token {old} was refused");
        match created {
            Created::Object => self.with_data(seen).await,
            Created::Nothing(why) => Outcome::Shown(format!("{seen}. {why}")),
            Created::Claim(None) => {
                self.is_by_claims = true;
                Outcome::Shown(format!(
                    "by claims, {seen}. The path may have real data, so nothing was written"
                ))
            }
            Created::Claim(Some(status)) => {
                self.is_by_claims = true;
                Outcome::Shown(format!(
                    "by claims, {seen}. The store answers the scratch PUT with {status}, so nothing shows that the job may \
                     write there"
                ))
            }
        }
    }

    /// Adds what a read of the object shows.
    async fn with_data(&mut self, seen: String) -> Outcome {
        let new = self.new.shown();
        match in_time(self.scratch.is_unchanged(self.new)).await {
            Ok(true) => Outcome::Shown(format!("{seen}, and the data is unchanged")),
            Ok(false) => Outcome::failure(format!(
                "{seen}, but a read doesn't give the data of token {new}; let upstream.url name the store itself, and no cache or replica"
            )),
            Err(error) => Outcome::Unknown(format!("{seen}, but the data can't be read: {error}")),
        }
    }

    async fn create(&mut self) -> Result<Created, ClientError> {
        // Before the write, because a signal can end the wait for its answer.
        self.may_exist = true;
        let created = within(WRITE_MAX, self.scratch.create(self.new)).await;
        self.may_exist = match &created {
            Ok(created) => *created == Created::Object,
            Err(error) => error.may_be_applied(),
        };
        created
    }

    async fn write_late(&mut self, gate: &Gate) -> Result<(), ClientError> {
        within(WRITE_MAX, self.scratch.change(gate, self.old)).await
    }

    async fn spellings(&mut self) -> Outcome {
        match self.scratch.gap_in_spellings().await {
            Some(cure) => Outcome::failure(cure.into()),
            None => self.scratch.check_spellings(self.new).await.into(),
        }
    }

    async fn other_gates(&mut self) -> Outcome {
        if self.place.gates.len() == 1 {
            return Outcome::Unknown("only one gate is named. Name any other with a --via of its own".into());
        }
        let mut tries = Vec::new();
        for gate in &self.place.gates[1..] {
            tries.push(self.other_gate(gate).await);
        }
        Outcome::worst(tries)
    }

    async fn other_gate(&mut self, gate: &Gate) -> Outcome {
        let address = gate.url.address();
        let old = self.old.shown();
        match self.write_late(gate).await {
            Err(error) if matches!(error.reason(), Some(Reason::StaleToken | Reason::NotOwner)) => {
                Outcome::Shown(format!("each refuses token {old} too, or is a standby"))
            }
            Err(error) => Outcome::failure(format!(
                "{address} doesn't refuse token {old} as stale: {error}. Mend that, and {SHARE}"
            )),
            Ok(()) => Outcome::failure(format!(
                "{address} lets token {old} pass, so the gates don't share their marks; {SHARE}"
            )),
        }
    }
}

fn not_created(token: &str, error: &ClientError) -> Outcome {
    let cure = match error.reason() {
        Some(Reason::Draining | Reason::Overloaded | Reason::NotOwner) => {
            return Outcome::Unknown(format!("{error}. Try again later"));
        }
        Some(Reason::StaleToken) => {
            ". Is this the job's own lock? If its tokens have begun anew, see `fencegate fences --help`"
        }
        Some(Reason::MissingToken | Reason::MalformedToken) => {
            ". Correct the rule's token and its format, or give --header"
        }
        _ => "",
    };
    Outcome::failure(format!("the second token, {token}, can't write: {error}{cure}"))
}

/// Each has a connection of its own, which a load balancer may give to another gate.
const LATE_WRITES: usize = 8;
/// The gate may wait for older writes.
const WRITE_MAX: Duration = Duration::from_secs(60);
const SHARE: &str = "give all gates the same rules and the same store: { kind: etcd }, or run only one";
