//! The rule of a raw TCP listener. A session names its resources and presents its tokens in its first line, which is
//! the *preface*, or in the type-length-value fields (TLVs) of its PROXY protocol header. The rule turns these into
//! *claims*: resources, each with its token.
//!
//! A session that names no resource is always refused. A newer token has to wait for the older sessions on its
//! resource, and the gate could not know whether this session is one of them.

use std::ops::Deref;
use std::{iter, slice};

use super::overlap::RulesComparison;
use super::raw_token::ParsedToken;
use super::raw_token::RawToken;
use super::verdict::{ExtractedClaim, FormerClaim, ObjectionKind, RequestClaims};
use super::{
    AnyRule, ClientIdentity, ClientLocks, FenceRename, FenceSummary, FormerRules, ListenerTerms,
    LockMappings, NameShape, NearMiss, RenameEffect, RuleList, RuleTerms, ShapePart, UnmatchedPolicy,
    changes_locks, overlap,
};
use crate::base::{Reason, TokenFormat, TokenLabels};

/// The rule that all sessions of a listener fall under.
#[derive(Debug)]
pub struct TcpRule {
    /// The settings that the rules of all protocols share.
    pub(crate) terms: RuleTerms,
    /// The fences: at least one.
    pub fences: Box<[TcpFence]>,
    /// The settings that the listeners of all protocols give their rules.
    pub(crate) listener: ListenerTerms,
    /// The rules of earlier configurations that named resources differently.
    pub(crate) former: FormerRules<TcpRule>,
}

/// One fence of the rule.
#[derive(Clone, Debug)]
pub struct TcpFence {
    /// Where the resource's name comes from.
    pub resource: TcpResource,
    /// Where the token comes from.
    pub token: TcpToken,
    /// How the tokens are written.
    pub(crate) format: TokenFormat,
    /// The largest step by which a token may raise the mark; `None` for no limit.
    pub max_step: Option<u64>,
}

/// Where the name of a resource comes from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TcpResource {
    /// The rule has this name for all sessions. What the client names is ignored.
    Fixed(Box<str>),
    /// A TLV of this kind in the PROXY header.
    Tlv(u8),
    /// The preface.
    Preface,
}

/// Where a token comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TcpToken {
    /// A TLV of this kind in the PROXY header.
    Tlv(u8),
    /// The preface.
    Preface,
}

/// What a client sends before the session itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SessionOpening<'a> {
    /// The kinds and values of the TLVs in the PROXY header, in order.
    pub(crate) tlvs: &'a [(u8, &'a [u8])],
    /// The resource in the preface, and the token, if there is one.
    pub(crate) preface: Option<(&'a str, Option<&'a str>)>,
}

impl Deref for TcpRule {
    type Target = RuleTerms;

    fn deref(&self) -> &RuleTerms {
        &self.terms
    }
}

impl AnyRule for TcpRule {
    fn fences(&self) -> impl Iterator<Item = FenceSummary> {
        let fences = self.fences.iter();
        fences.map(|fence| self.fence_summary(fence.resource.shape(), fence.format, fence.max_step))
    }

    fn covers(&self, _later: &TcpRule) -> bool {
        true
    }

    fn captures_like(&self, _other: &Self) -> bool {
        true
    }

    fn naming(&self) -> impl PartialEq {
        self.fences
            .iter()
            .map(|fence| &fence.resource)
            .collect::<Vec<_>>()
    }
}

impl RuleList for TcpRule {
    fn terms(&self) -> impl Iterator<Item = &RuleTerms> {
        iter::once(&self.terms)
    }

    fn matches_all(&self) -> bool {
        true
    }

    fn guards(&self) -> &LockMappings {
        &self.listener.guards
    }

    fn former(&self) -> &FormerRules<TcpRule> {
        &self.former
    }

    fn renaming(&self, before: &Self) -> RenameEffect {
        compare(self, before).renaming
    }

    fn renamed_fences(&self, before: &Self) -> Vec<FenceRename> {
        overlap::renamed_fences(slice::from_ref(self), slice::from_ref(before))
    }

    fn is_stricter_than(&self, before: &Self) -> bool {
        compare(self, before).is_stricter || changes_locks(self, before)
    }
}

fn compare(after: &TcpRule, before: &TcpRule) -> RulesComparison {
    let [after, before] = [after, before].map(|rule| (slice::from_ref(rule), UnmatchedPolicy::Deny));
    overlap::compare(after, before)
}

impl TcpRule {
    /// Whether the rule needs a preface.
    #[must_use]
    pub(crate) fn reads_preface(&self) -> bool {
        let reads = |f: &TcpFence| f.resource == TcpResource::Preface || f.token == TcpToken::Preface;
        self.fences.iter().any(reads)
    }

    /// Whether the rule needs a TLV.
    #[must_use]
    pub(crate) fn reads_tlvs(&self) -> bool {
        let reads =
            |f: &TcpFence| matches!(f.resource, TcpResource::Tlv(_)) || matches!(f.token, TcpToken::Tlv(_));
        self.fences.iter().any(reads)
    }

    /// Extracts the claims of a session. `labels` is what its preface says about the client's locks.
    pub(crate) fn extract(
        &self,
        opening: &SessionOpening<'_>,
        labels: &TokenLabels,
        from: &ClientIdentity<'_>,
        claims: &mut RequestClaims,
    ) {
        claims.clear();
        if !claims.record_match(self, true, from, "the rule denies this session") {
            return;
        }
        let locks = ClientLocks::of(labels, &self.listener.guards);
        for (index, fence) in self.fences.iter().enumerate() {
            let claim = ExtractedClaim {
                rule: self,
                fence: index,
                format: fence.format,
                max_step: fence.max_step,
                token: fence.read_token(opening, &locks),
                locks: &locks,
                write: true,
                from,
            };
            claims.claim(&claim, |names| {
                fence.resource.name(opening).map(|name| names.push_str(name))
            });
        }
        if claims.wants_former_names(self) {
            for earlier in self.former.iter() {
                claims.add_former(self, true, from, &earlier.readable_claims(opening, &locks));
            }
        }
    }

    /// For a session in which no fence has found a token: describes an unread TLV that looks like one. The PROXY
    /// protocol leaves the TLVs from 0xE0 on to applications.
    pub(crate) fn near_miss(&self, opening: &SessionOpening<'_>) -> Option<NearMiss> {
        let names_resource = |kind| {
            self.fences
                .iter()
                .any(|fence| fence.resource == TcpResource::Tlv(kind))
        };
        let mut unread = opening
            .tlvs
            .iter()
            .filter(|(kind, _)| *kind >= 0xE0 && !names_resource(*kind));
        let (kind, _) = unread.find(|(_, value)| RawToken::One((*value).into()).looks_like_token())?;
        Some(NearMiss::token_not_read(
            format!("a session with a token in the TLV {kind:#04X}"),
            self,
        ))
    }

    /// For a rule of an earlier configuration: the resources and tokens that it can read, even if it would refuse the
    /// session. If the client sends a list of tokens, only the current rule can choose among them.
    fn readable_claims(&self, opening: &SessionOpening<'_>, locks: &ClientLocks<'_>) -> Vec<FormerClaim> {
        let claim = |(index, fence): (usize, &TcpFence)| {
            Some(FormerClaim {
                resource: fence.resource.name(opening).ok()?.to_owned(),
                token: fence
                    .read_token(opening, locks)
                    .unwrap_or_default()
                    .filter(|_| !locks.has_list()),
                fence: index,
                format: fence.format,
                max_step: fence.max_step,
            })
        };
        self.fences.iter().enumerate().filter_map(claim).collect()
    }
}

impl TcpFence {
    fn read_token(&self, opening: &SessionOpening<'_>, locks: &ClientLocks<'_>) -> ParsedToken {
        let text = match self.token {
            TcpToken::Tlv(kind) => only(opening.tlvs, kind)?,
            TcpToken::Preface => match opening.preface {
                // The preface has a resource but no token. The rule doesn't take the resource from the preface, so
                // the client probably meant that word as the token.
                Some((_, None)) if self.resource != TcpResource::Preface => {
                    return Err(
                        "the first line is incomplete: it must have FENCE, the resource and the token",
                    );
                }
                Some((_, token)) => token.map(str::as_bytes),
                None => None,
            },
        };
        let sent = text.map_or(RawToken::Nothing, |text| RawToken::One(text.into()));
        locks.default_token(&sent, self.format)
    }
}

impl TcpResource {
    /// The names that a session can have.
    #[must_use]
    pub(crate) fn shape(&self) -> NameShape {
        match self {
            TcpResource::Fixed(name) => NameShape::new(name, [ShapePart::Text(name.clone())]),
            TcpResource::Tlv(kind) => NameShape::new(&format!("{{proxy_tlv {kind:#04x}}}"), [ShapePart::Any]),
            TcpResource::Preface => NameShape::new("{preface}", [ShapePart::Any]),
        }
    }

    fn name<'n>(&'n self, opening: &SessionOpening<'n>) -> Result<&'n str, ObjectionKind> {
        let bad = |detail| ObjectionKind::Unreadable(Reason::BadRequest, detail);
        let name = match self {
            TcpResource::Fixed(name) => Some(&**name),
            TcpResource::Preface => opening.preface.map(|(resource, _)| resource),
            TcpResource::Tlv(kind) => only(opening.tlvs, *kind)
                .map_err(bad)?
                .map(std::str::from_utf8)
                .transpose()
                .map_err(|_| bad("the resource's TLV is not UTF-8"))?,
        };
        match name {
            Some("") => Err(bad("the resource's TLV is empty")),
            Some(name) => Ok(name),
            None => Err(ObjectionKind::Unreadable(
                Reason::MissingToken,
                "the session names no resource",
            )),
        }
    }
}

/// The value of the only TLV of this kind, if there is one.
fn only<'a>(tlvs: &[(u8, &'a [u8])], kind: u8) -> Result<Option<&'a [u8]>, &'static str> {
    let mut found = tlvs.iter().filter(|(other, _)| *other == kind);
    let first = found.next().map(|(_, value)| *value);
    match found.next() {
        None => Ok(first),
        Some(_) => Err("a TLV that the rule reads appears twice in the PROXY header"),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::{SessionOpening, TcpFence, TcpResource, TcpRule, TcpToken};
    use crate::base::{Reason, TokenFormat, TokenLabels};
    use crate::decide::rules::verdict::RequestClaims;
    use crate::decide::rules::{
        ClientAllowlist, ClientIdentity, FormerRules, ListenerTerms, MissingTokenPolicy, RuleTerms,
    };

    fn fence(resource: TcpResource, token: TcpToken) -> TcpFence {
        TcpFence {
            resource,
            token,
            format: TokenFormat::Integer,
            max_step: None,
        }
    }

    fn rule(missing: MissingTokenPolicy, fences: &[TcpFence]) -> TcpRule {
        TcpRule {
            terms: RuleTerms {
                missing,
                ..RuleTerms::default()
            },
            fences: fences.into(),
            listener: ListenerTerms::default(),
            former: FormerRules::default(),
        }
    }

    fn by_tlv() -> TcpFence {
        fence(TcpResource::Tlv(0xe0), TcpToken::Tlv(0xe1))
    }

    /// `RESOURCE=TOKEN …`, or the reason.
    fn ask(rule: &TcpRule, tlvs: &[(u8, &[u8])], preface: Option<(&str, Option<&str>)>) -> String {
        let mut claims = RequestClaims::default();
        let from = ClientIdentity::at(Ipv4Addr::LOCALHOST.into());
        rule.extract(
            &SessionOpening { tlvs, preface },
            TokenLabels::NONE,
            &from,
            &mut claims,
        );
        match claims.objection() {
            None => claims
                .all()
                .map(|claim| {
                    let token = claim.token.map(|t| claim.format.show(t).to_string());
                    format!("{}={} ", claim.resource, token.as_deref().unwrap_or("none"))
                })
                .collect(),
            Some(objection) => objection.reason().as_str().into(),
        }
    }

    #[test]
    fn a_preface_does_not_count_if_the_rule_reads_the_proxy_header() {
        let deny = rule(MissingTokenPolicy::Deny, &[by_tlv()]);
        for (tlvs, told) in [
            (&[(0xe0, &b"a"[..]), (0xe1, b"7")][..], "a=7 "),
            (&[(0xe1, b" 7\t"), (4, b""), (0xe0, "ö".as_bytes())], "ö=7 "),
            (&[(0xe0, b"a")], "missing-token"),
            (&[(0xe1, b"7")], "missing-token"),
            (&[], "missing-token"),
            (&[(0xe0, b"a"), (0xe1, b"")], "malformed-token"),
            (&[(0xe0, b"a"), (0xe1, b"07")], "malformed-token"),
            (&[(0xe0, b"a"), (0xe1, b"7"), (0xe1, b"7")], "malformed-token"),
            (&[(0xe0, b"a"), (0xe0, b"a"), (0xe1, b"7")], "bad-request"),
            (&[(0xe0, b""), (0xe1, b"7")], "bad-request"),
            (&[(0xe0, b"\xff"), (0xe1, b"7")], "bad-request"),
        ] {
            assert_eq!(ask(&deny, tlvs, Some(("b", Some("9")))), told, "{tlvs:?}");
        }
    }

    #[test]
    fn a_fixed_resource_ignores_what_the_client_names() {
        let with = |token| {
            rule(
                MissingTokenPolicy::Pass,
                &[fence(TcpResource::Fixed("db".into()), token)],
            )
        };
        let fixed = with(TcpToken::Tlv(0xe1));
        assert_eq!(
            ask(&fixed, &[(0xe0, b"\xff"), (0xe0, b""), (0xe1, b"7")], None),
            "db=7 "
        );
        assert_eq!(ask(&fixed, &[], None), "db=none ");
        let lines = with(TcpToken::Preface);
        assert_eq!(ask(&lines, &[], Some(("other", Some("7")))), "db=7 ");
        assert_eq!(ask(&lines, &[], None), "db=none ");
        assert_eq!(
            ask(&lines, &[], Some(("7", None))),
            "malformed-token",
            "the client meant a token"
        );
    }

    #[test]
    fn a_session_without_a_token_must_still_name_its_resource() {
        let pass = rule(MissingTokenPolicy::Pass, &[by_tlv()]);
        assert_eq!(ask(&pass, &[(0xe0, b"a")], None), "a=none ");
        assert_eq!(ask(&pass, &[], None), "missing-token");
        let preface = rule(
            MissingTokenPolicy::Pass,
            &[fence(TcpResource::Preface, TcpToken::Preface)],
        );
        assert_eq!(ask(&preface, &[], Some(("a", None))), "a=none ");
        assert_eq!(ask(&preface, &[], Some(("a", Some("7")))), "a=7 ");
        assert_eq!(ask(&preface, &[], None), "missing-token");
    }

    #[test]
    fn two_claims_for_the_same_resource_need_the_same_token() {
        let other = fence(TcpResource::Tlv(0xe2), TcpToken::Tlv(0xe3));
        let two = rule(MissingTokenPolicy::Deny, &[by_tlv(), other]);
        let with = |name: &'static [u8], token: &'static [u8]| {
            ask(
                &two,
                &[(0xe0, b"a"), (0xe1, b"7"), (0xe2, name), (0xe3, token)],
                None,
            )
        };
        assert_eq!(with(b"b", b"8"), "a=7 b=8 ");
        assert_eq!(with(b"a", b"7"), "a=7 ");
        assert_eq!(with(b"a", b"8"), "bad-request");
    }

    #[test]
    fn tokens_of_other_clients_than_allowed_are_refused() {
        let mut rule = rule(MissingTokenPolicy::Pass, &[by_tlv()]);
        rule.terms.allow = Some(ClientAllowlist {
            cidr: ["10.0.0.0/8".parse().unwrap()].into(),
            client_cert: None,
        });
        assert_eq!(
            ask(&rule, &[(0xe0, b"a"), (0xe1, b"7")], None),
            Reason::NotAllowed.as_str()
        );
        assert_eq!(ask(&rule, &[(0xe0, b"a")], None), "a=none ");
    }
}
