//! `FENCE REPORT`, by which `hold` and `verify` learn about their protection: see `wire/report.rs`.

use std::iter::once;

use super::Session;
use super::commands::{Decision, NotSent};
use crate::decide::rules::redis::{Act, Identity, Key, Notes};
use crate::gate::report::{PROOF_IS_OFF, fencing, proof_of};
use crate::protocols::redis::proof::try_rights;
use crate::report::{Proof, Report};
use crate::wire::report::{FENCING_PUSH, Fencing, PROOF};

impl<'a> Session<'a> {
    /// `arguments` are the words behind `FENCE REPORT`.
    pub(super) async fn report(&mut self, arguments: &[&[u8]]) -> Result<Decision<'a>, NotSent> {
        let answer = match arguments {
            [b"ON"] => {
                self.push_fencing(Fencing::Ok);
                "OK".into()
            }
            [b"WRITE", command, key] => self.report_on(&String::from_utf8_lossy(command), key).text(),
            [question] if question.eq_ignore_ascii_case(PROOF.as_bytes()) => {
                let proof = Some(self.try_proof().await?);
                Report {
                    proof,
                    ..self.report_on("set", b"")
                }
                .text()
            }
            _ => {
                return Err(NotSent::Error(
                    "ERR syntax error; FENCE REPORT is for fencegate hold and verify".into(),
                ));
            }
        };
        Ok(Decision::Answer(format!("+{answer}\r\n").into()))
    }

    /// The write that was judged last passes. A client that has asked learns of the first one without a fence.
    pub(super) fn report_write(&mut self) {
        match fencing(&self.notes.claims) {
            Fencing::Ok => {}
            gap => self.push_fencing(gap),
        }
    }

    fn push_fencing(&mut self, fencing: Fencing) {
        self.profile.wants_fencing = fencing == Fencing::Ok;
        self.pending.push_own(
            self.gate,
            format!("{FENCING_PUSH}{}\r\n", fencing.word()).into(),
            false,
        );
        self.give_own_answers();
    }

    fn report_on(&self, command: &str, name: &[u8]) -> Report {
        let (rules, mut notes) = (&self.gate.settings.rules, Notes::default());
        let act = Act {
            name: command,
            write: true,
            undeclared: false,
            identity: &Identity::default(),
            from: self.peer.sender(),
        };
        let key = Key { name, write: true };
        rules.extract(&act, once(key), &mut notes);
        self.gate
            .report_on(&notes.claims, || rules.miss(&act, once(key), &notes.claims))
    }

    async fn try_proof(&mut self) -> Result<Proof, NotSent> {
        let gate = self.gate;
        if !gate.settings.keys.upstream.proof {
            return Ok(Proof::Unused(PROOF_IS_OFF.into()));
        }
        self.reach().await?;
        self.identify().await?;
        self.check_login()?;
        let own = match self.record.identity() {
            Ok(own) => own.clone(),
            Err(why) => return Ok(Proof::Fails(why.into())),
        };
        let _shared = self.share_login();
        let finding = self
            .meanwhile(try_rights(&gate.listener.upstream, &gate.settings, own))
            .await?;
        Ok(proof_of(
            finding,
            "the gate knows who the job's connection is, and may send CLIENT KILL",
            "",
        ))
    }
}
