//! Keeps what a raw TCP session has presented when it opened: its TLVs, its preface, its address and its certificate.
//!
//! A session is judged only once, at its start. After a reload, the gate applies the new rule to this copy, to decide whether
//! the session may go on.

use std::net::IpAddr;

use crate::base::{ClientCert, TokenLabels};
use crate::decide::fence::Claim;
use crate::decide::rules::verdict::{RequestClaims, Verdict};
use crate::decide::rules::{ClientIdentity, SessionOpening, TcpRule};
use crate::gate::admission::resource_claim;

/// The opening of a session, and the fences that it is under.
pub(crate) struct AdmittedOpening {
    tlvs: Vec<(u8, Vec<u8>)>,
    preface: Option<(String, Option<String>)>,
    labels: TokenLabels,
    ip: IpAddr,
    cert: Option<ClientCert>,
    fences: Vec<(String, Claim)>,
}

impl AdmittedOpening {
    /// `claims` are those that the session's own rule has found in this opening.
    pub(crate) fn new(
        opening: &SessionOpening<'_>,
        labels: TokenLabels,
        from: &ClientIdentity<'_>,
        claims: &RequestClaims,
    ) -> AdmittedOpening {
        let resource_claims = claims.enforced().map(resource_claim);
        AdmittedOpening {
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
            fences: resource_claims
                .map(|resource_claim| (resource_claim.name.to_owned(), resource_claim.claim))
                .collect(),
        }
    }

    /// Whether this rule would take the session, and put it under no other fence than it is under already.
    pub(crate) fn is_allowed_by(&self, rule: &TcpRule) -> bool {
        let tlvs: Vec<(u8, &[u8])> = self
            .tlvs
            .iter()
            .map(|(kind, value)| (*kind, &value[..]))
            .collect();
        let preface = self.preface.as_ref();
        let preface = preface.map(|(resource, token)| (&**resource, token.as_deref()));
        let from = ClientIdentity {
            ip: self.ip,
            cert: self.cert.as_ref(),
        };
        let mut claims = RequestClaims::default();
        rule.extract(
            &SessionOpening { tlvs: &tlvs, preface },
            &self.labels,
            &from,
            &mut claims,
        );
        match claims.verdict() {
            Verdict::Pass | Verdict::Observe => true,
            Verdict::Compare => claims.enforced().map(resource_claim).all(|resource_claim| {
                let mut fences = self.fences.iter();
                fences.any(|(name, claim)| (&**name, *claim) == (resource_claim.name, resource_claim.claim))
            }),
            Verdict::Refuse(_) => false,
        }
    }
}
