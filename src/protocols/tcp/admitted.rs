//! What a session has presented, kept for the rules of later reloads.

use std::net::IpAddr;

use crate::base::{ClientCert, Labels};
use crate::decide::fence::Claim;
use crate::decide::rules::verdict::{Claims, Verdict};
use crate::decide::rules::{Opening, Sender, TcpRule};
use crate::gate::admission::ask;

/// The opening of a session, and the fences that it is under.
pub struct Admitted {
    tlvs: Vec<(u8, Vec<u8>)>,
    preface: Option<(String, Option<String>)>,
    labels: Labels,
    ip: IpAddr,
    cert: Option<ClientCert>,
    fences: Vec<(String, Claim)>,
}

impl Admitted {
    /// `claims` are those that the session's own rule has found in this opening.
    pub fn new(opening: &Opening<'_>, labels: Labels, from: &Sender<'_>, claims: &Claims) -> Admitted {
        let asks = claims.enforced().map(ask);
        Admitted {
            tlvs: opening
                .tlvs
                .iter()
                .map(|(kind, value)| (*kind, value.to_vec()))
                .collect(),
            preface: opening
                .preface
                .map(|(resource, token)| (resource.to_owned(), token.map(str::to_owned))),
            labels,
            ip: from.ip,
            cert: from.cert.cloned(),
            fences: asks.map(|ask| (ask.name.to_owned(), ask.claim)).collect(),
        }
    }

    /// Whether this rule would take the session, and put it under no other fence than it is under already.
    pub fn obeys(&self, rule: &TcpRule) -> bool {
        let tlvs: Vec<(u8, &[u8])> = self
            .tlvs
            .iter()
            .map(|(kind, value)| (*kind, &value[..]))
            .collect();
        let preface = self.preface.as_ref();
        let preface = preface.map(|(resource, token)| (&**resource, token.as_deref()));
        let from = Sender {
            ip: self.ip,
            cert: self.cert.as_ref(),
        };
        let mut claims = Claims::default();
        rule.extract(
            &Opening { tlvs: &tlvs, preface },
            &self.labels,
            &from,
            &mut claims,
        );
        match claims.verdict() {
            Verdict::Pass | Verdict::Observe => true,
            Verdict::Compare => claims.enforced().map(ask).all(|ask| {
                let mut fences = self.fences.iter();
                fences.any(|(name, claim)| (&**name, *claim) == (ask.name, ask.claim))
            }),
            Verdict::Refuse(_) => false,
        }
    }
}
